//! Rate-limited logging of failed TLS handshakes, so that a retrying client cannot flood the log.

use parking_lot::Mutex;
use pgherd_types::log_warning;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Each address is logged at most once per interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Beyond this many addresses per interval, failures are logged only at DEBUG level.
const ADDRESSES_MAX: usize = 1000;

static LOGGED: LazyLock<Mutex<HashMap<IpAddr, Instant>>> = LazyLock::new(Mutex::default);

/// Logs that the handshake with this client failed.
pub fn report(client: Option<IpAddr>, error: &io::Error) {
    let address = client.map(|ip| ip.to_canonical());
    let peer = address.map_or_else(|| "an unknown address".to_owned(), |ip| ip.to_string());
    let mut logged = LOGGED.lock();
    // Load balancers open and close connections to see whether the port is open.
    let is_port_check = error.kind() == io::ErrorKind::UnexpectedEof;
    if !is_port_check && address.is_some_and(|ip| should_log(&mut logged, ip, Instant::now())) {
        log_warning!(
            "REST API: TLS handshake with {peer} failed: {error}",
            hint = "check that the client uses TLS, trusts the server's CA and presents a valid \
                    certificate"
        );
    } else {
        log::debug!("REST API: TLS handshake with {peer} failed: {error}");
    }
}

fn should_log(logged: &mut HashMap<IpAddr, Instant>, address: IpAddr, now: Instant) -> bool {
    logged.retain(|_, at| now < *at + LOG_INTERVAL);
    if logged.contains_key(&address) || logged.len() >= ADDRESSES_MAX {
        return false;
    }
    logged.insert(address, now);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_logged_once_a_minute() {
        let (mut logged, begun) = (HashMap::new(), Instant::now());
        let mut first = |last, seconds| {
            should_log(
                &mut logged,
                IpAddr::from([10, 0, 0, last]),
                begun + Duration::from_secs(seconds),
            )
        };
        assert_eq!(
            [
                first(1, 0),
                first(1, 30),
                first(2, 30),
                first(1, 59),
                first(1, 60)
            ],
            [true, false, true, false, true]
        );
    }
}
