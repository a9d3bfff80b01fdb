//! Reports a password over plain HTTP on a port that also serves HTTPS. It is not accepted there, but
//! has already crossed the network.

use crate::connection::Client;
use actix_web::HttpRequest;
use actix_web::http::header;
use pgherd_types::log_warning;
use std::sync::Once;

/// Logs only the first such request, so that a script cannot flood the log.
pub fn warn_about_password(request: &HttpRequest) {
    static WARNING: Once = Once::new();
    if Client::of(request).is_exposed()
        && request.headers().contains_key(header::AUTHORIZATION)
        && let Some(peer) = request.peer_addr()
    {
        WARNING.call_once(|| {
            log_warning!(
                "REST API: {} sent a password over plain HTTP; further such requests are not \
                 reported",
                peer.ip().to_canonical(),
                hint = "use https on the same port, with the CA of pgherd tls ca"
            );
        });
    }
}
