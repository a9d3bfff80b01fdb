//! PgBouncer integration: a client for the admin console, the generated databases file, and a small
//! process that resumes the poolers if the agent fails during a pause.
//!
//! Reading order: `options`, `console`, `databases_file`, `watcher`.

mod console;
mod databases_file;
mod options;
mod watcher;

pub use console::{Console, Database, Server, has_ended};
pub use databases_file::{content, is_valid_name, why_unusable, write};
pub use options::{NAME_BYTES_MAX, PgbouncerOptions, Pooler, WILDCARD};
pub use watcher::{Watcher, is_wanted, run};
