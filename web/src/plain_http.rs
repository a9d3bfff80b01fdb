//! Passwords over plain HTTP on a port that also serves HTTPS. Scripts may send them, but a browser
//! is never prompted for one.

use crate::auth::Denied;
use crate::connection::Client;
use actix_web::HttpRequest;
use actix_web::http::header;
use pgherd_types::log_warning;
use std::sync::Once;

/// Whether the request crossed the network unencrypted although HTTPS is available.
fn is_exposed(request: &HttpRequest) -> bool {
    let client = Client::of(request);
    client.could_encrypt && !client.local
}

/// Logs only the first such request, so that a script cannot flood the log.
pub fn warn_about_password(request: &HttpRequest) {
    static WARNING: Once = Once::new();
    if is_exposed(request)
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

/// Other clients still get the challenge, because wget and Ansible send credentials only after it.
pub fn without_prompt(denied: Denied, request: &HttpRequest) -> Denied {
    let headers = request.headers();
    let agent = headers.get(header::USER_AGENT);
    // PowerShell has the same prefix, but names no language.
    let is_browser = agent.is_some_and(|it| it.as_bytes().starts_with(b"Mozilla/"))
        && headers.contains_key(header::ACCEPT_LANGUAGE);
    match denied {
        Denied::NoCredentials | Denied::WrongCredentials if is_browser && is_exposed(request) => {
            Denied::PlainHttp
        }
        denied => denied,
    }
}
