//! The documents of the REST API. The server serializes these types, its clients parse them, and
//! the OpenAPI schemas are derived from them, including their doc comments.
//!
//! Fields are serialized in the order of their declaration. Names, order, and the difference between
//! a null and an absent field are part of the API; `web/tests/documents` has the snapshots.
//!
//! The other side may be Patroni or another release of pgherd, so documents are parsed leniently:
//! see [`Lenient`], and `document.rs` for the syntax of their declarations.
//!
//! - State: `status`, `probe`, `cluster`, `summary`, `explain`, `events`.
//! - Changes: `requests`, `operations`, `cluster_operation`, `backup`.
//! - Between members: `early`.
//! - Parsing: `document`, `lenient`, `field`, `text`, `verbatim`.
//! - Shared by all documents: `schemas`, `headers`, `python_json`.

#[macro_use]
mod document;

pub mod backup;
pub mod cluster;
pub mod cluster_operation;

pub mod early;
pub mod events;
pub mod explain;
mod field;
pub mod headers;
mod lenient;
pub mod operations;
pub mod probe;
pub mod python_json;
pub mod requests;
pub mod schemas;
pub mod status;
pub mod summary;
mod text;
mod verbatim;

pub use field::Field;
pub use lenient::Lenient;
pub use text::Text;
pub use verbatim::Verbatim;
