//! Rules for any role while PostgreSQL is down, starting, busy or not managed automatically.

pub mod adopt;
pub mod busy;
pub mod crash_loop;
pub mod maintenance;
pub mod recover;
pub mod shutdown;
pub mod trouble;
