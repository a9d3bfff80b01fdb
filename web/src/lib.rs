//! The REST API of a node. Read-only requests are served from the coordinator's last published
//! status, whose claims expire, and never wait for PostgreSQL, the DCS or the coordinator. Requests
//! that change state are validated here and sent to the responsible actor.
//!
//! - Routing: `routes`, `query`, `response`, `headers`, `options`.
//! - Reading: `reading`, `health`, `probes`, `status`, `summary`, `explain`, `survey`, `metrics`,
//!   `config`, `targets`, `events`, `openapi`, `page`.
//! - Changes: `operations`, `requester`, `requests`, `cluster_operation`, `upgrade_bundle`,
//!   `backup`, `store`.
//! - Access control: `auth`, `addressee`, `origin`, `plain_http`, `host_header`.
//! - Sockets and TLS: `api_server`, `listener`, `connection`, `worker`, `refused_handshakes`.
//! - Without a database or without an agent: `witness`, `stand_in`.

mod addressee;
pub mod api_server;
pub mod auth;
mod backup;
mod cluster_operation;
mod config;
pub mod connection;
pub mod events;
pub mod explain;
pub mod headers;
pub mod health;
mod host_header;
mod listener;
pub mod metrics;
pub mod openapi;
pub mod operations;
mod options;
mod origin;
pub mod page;
mod plain_http;
pub mod probes;
pub mod query;
pub mod reading;
mod refused_handshakes;
mod requester;
pub mod requests;
pub mod response;
pub mod routes;
mod stand_in;
pub mod status;
mod store;
pub mod summary;
mod survey;
mod targets;
mod upgrade_bundle;
mod witness;
pub mod worker;

pub use api_server::{ApiServer, ChangeAccess, ChangeHeaders, ChangeTls, StopServing};
pub use auth::{AccessOptions, BasicLogin};
pub use connection::ListenerTls;
pub use listener::try_to_listen;
pub use options::ApiOptions;
pub use requests::{Requests, SharedRequests};
pub use stand_in::StandInState;
pub use worker::is_http_worker;

use arc_swap::ArcSwap;
use pgherd_types::node_status::NodeStatus;
use std::sync::Arc;

/// The last published status. The coordinator stores it, the HTTP threads read it.
pub type PublishedStatus = Arc<ArcSwap<NodeStatus>>;
