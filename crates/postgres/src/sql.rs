//! Every statement that pgherd sends to PostgreSQL, except those that create roles.

pub(crate) mod consumer_positions;
pub(crate) mod kept_changes;
pub(crate) mod pending_restart;
pub mod queries;
pub(crate) mod recovery_conflicts;
pub(crate) mod recovery_parameters;
pub(crate) mod refusal;
pub(crate) mod replication;
pub(crate) mod server_facts;
pub(crate) mod slot_queries;
