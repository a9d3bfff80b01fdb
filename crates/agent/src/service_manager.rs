//! systemd notifications (`Type=notify`): readiness once the REST API is serving and PostgreSQL's
//! state has been observed, watchdog keepalives while the coordinator makes progress, and shutdown.
//!
//! The protocol is a single datagram to the socket in `NOTIFY_SOCKET`. It is implemented here
//! rather than with a library because it must never block: a service manager that does not read the
//! socket must not delay the agent.

use pgherd_types::NodeStatus;
use pgherd_web::PublishedStatus;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const READY: &str = "READY=1";
const ALIVE: &str = "WATCHDOG=1";
const STOPPING: &str = "STOPPING=1";
/// How often to check whether the node is ready.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between attempts to report readiness.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Keepalives sent per watchdog interval. systemd kills an agent that misses a whole interval.
const KEEPALIVES_PER_INTERVAL: u32 = 3;

/// Reports readiness, then sends keepalives if the systemd watchdog is enabled. The REST API must
/// already be serving.
pub async fn notify_systemd(status: PublishedStatus) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    while status.load().postgres.is_none() {
        tokio::time::sleep(READY_CHECK_INTERVAL).await;
    }
    while let Err(e) = send(&socket, READY) {
        log::warn!("could not notify systemd of readiness: {e}; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let variable = |name| std::env::var(name).ok();
    let Some(watchdog_interval) = watchdog_interval(
        variable("WATCHDOG_USEC"),
        variable("WATCHDOG_PID"),
        std::process::id(),
    ) else {
        return;
    };
    loop {
        if is_working(&status.load()) {
            notify(&socket, ALIVE);
        }
        tokio::time::sleep(watchdog_interval / KEEPALIVES_PER_INTERVAL).await;
    }
}

/// Reports readiness for a witness, which sends no keepalives.
pub fn ready() {
    announce(READY);
}

pub fn stopping() {
    announce(STOPPING);
}

fn announce(message: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET") {
        notify(&socket, message);
    }
}

/// The systemd watchdog interval, or `None` if the watchdog is not enabled for this process.
fn watchdog_interval(
    microseconds: Option<String>,
    watchdog_pid: Option<String>,
    me: u32,
) -> Option<Duration> {
    let ours = watchdog_pid.is_none_or(|pid| pid.parse() == Ok(me));
    let microseconds = microseconds?.parse().ok().filter(|us| ours && *us > 0)?;
    Some(Duration::from_micros(microseconds))
}

/// True if the coordinator has made a decision within the last ttl. It makes one at least every
/// `loop_wait`.
fn is_working(status: &NodeStatus) -> bool {
    pgherd_clock::boottime().since(status.turned_at) <= status.settings.ttl
}

fn notify(socket: &OsString, message: &str) {
    if let Err(e) = send(socket, message) {
        log::warn!("could not send {message} to systemd: {e}");
    }
}

/// Never blocks; fails if the receiver's queue is full.
fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        path => SocketAddr::from_pathname(OsStr::from_bytes(path))?,
    };
    let datagrams = UnixDatagram::unbound()?;
    datagrams.set_nonblocking(true)?;
    datagrams
        .send_to_addr(message.as_bytes(), &address)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_coordinator_stops_keepalives() {
        let now = pgherd_clock::boottime();
        let mut status = NodeStatus {
            turned_at: now,
            ..NodeStatus::default()
        };
        assert!(is_working(&status));
        status.settings.ttl = Duration::ZERO;
        status.turned_at = now.minus(Duration::from_secs(5));
        assert!(!is_working(&status));
    }

    #[test]
    fn watchdog_interval_applies_only_to_the_named_process() {
        let watchdog_interval = |us: Option<&str>, pid: Option<&str>| {
            watchdog_interval(us.map(str::to_owned), pid.map(str::to_owned), 7)
        };
        let half = Some(Duration::from_millis(500));
        assert_eq!(watchdog_interval(Some("500000"), None), half);
        assert_eq!(watchdog_interval(Some("500000"), Some("7")), half);
        for (us, pid) in [
            (Some("500000"), Some("8")),
            (Some("0"), None),
            (Some("x"), None),
            (None, Some("7")),
        ] {
            assert_eq!(watchdog_interval(us, pid), None, "{us:?} {pid:?}");
        }
    }

    #[test]
    fn send_does_not_block_on_a_full_socket() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("file");
        let abstract_name = format!("pgherd-notify-{}", std::process::id());
        let named = UnixDatagram::bind(&path).unwrap();
        let address = SocketAddr::from_abstract_name(&abstract_name).unwrap();
        let unnamed = UnixDatagram::bind_addr(&address).unwrap();
        for (receiver, socket) in [
            (named, path.clone().into_os_string()),
            (unnamed, format!("@{abstract_name}").into()),
        ] {
            send(&socket, READY).unwrap();
            let full = std::iter::repeat_with(|| send(&socket, ALIVE))
                .take(100_000)
                .find_map(Result::err)
                .unwrap();
            assert_eq!(full.kind(), io::ErrorKind::WouldBlock);
            let mut bytes = [0; 100];
            let len = receiver.recv(&mut bytes).unwrap();
            assert_eq!(&bytes[..len], b"READY=1");
        }
    }
}
