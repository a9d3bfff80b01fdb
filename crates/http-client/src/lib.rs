//! Builds every HTTP client: for the DCS, the members' REST APIs and webhooks.

pub mod resolver;
pub mod small_segments;

use actix_rt::net::TcpStream;
use actix_service::Service;
use actix_tls::connect::{ConnectError, ConnectInfo, Connection};
use awc::http::Uri;
use awc::{ClientBuilder, Connector};
use pgherd_tls::ClientConfig;
use std::sync::Arc;

/// Combines the caller's connection limits with its TLS configuration. The client never follows a
/// redirect, which could send credentials to another server.
pub fn builder<S>(connector: Connector<S>, tls: Option<Arc<ClientConfig>>) -> ClientBuilder<S>
where
    S: Service<ConnectInfo<Uri>, Response = Connection<Uri, TcpStream>, Error = ConnectError>
        + Clone
        + 'static,
{
    let connector = match tls {
        Some(config) => connector.rustls_0_23(config),
        None => connector,
    };
    awc::Client::builder()
        .connector(connector)
        .disable_redirects()
}
