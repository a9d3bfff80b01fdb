//! Builds the REST API's documents from a published status. The summary is made from them, so the
//! simulator needs them too.

pub mod cluster;
pub mod server_time;
pub(crate) mod slots;
pub mod status;
pub mod upgrade;
