//! Resolves the host names of servers, and remembers their addresses. A name that stops resolving
//! says nothing about the server, so the last known addresses are used until it resolves again.

use parking_lot::Mutex;
use pgherd_types::{Instant, Result, bail};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::Duration;
use tokio::sync::watch;

/// Addresses of this age are still considered current while the next lookup runs.
const CURRENT_FOR: Duration = Duration::from_secs(5);
/// How often the name of a member is resolved while no connection to it is opened.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// What is known about the addresses of a host.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Resolution {
    Current,
    /// The last lookup has failed or hangs, so the host may have moved.
    Remembered,
    /// No lookup has succeeded yet.
    Unknown,
}

#[derive(Clone, Default)]
struct Entry {
    addresses: Vec<IpAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    started_at: Option<Instant>,
    resolved_at: Instant,
    is_running: bool,
}

type Lookup = fn(&str) -> io::Result<Vec<IpAddr>>;

pub struct Resolver {
    lookup: Lookup,
    hosts: Mutex<BTreeMap<String, watch::Sender<Entry>>>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self::with(|host| Ok((host, 0).to_socket_addrs()?.map(|it| it.ip()).collect()))
    }
}

impl Resolver {
    pub fn with(lookup: Lookup) -> Self {
        let hosts = Mutex::default();
        Self { lookup, hosts }
    }

    /// Resolves the name in the background, so that its addresses are known before a DNS outage.
    pub fn prefetch(&self, host: &str) {
        if literal(host).is_none() {
            self.refresh(host, REFRESH_INTERVAL);
        }
    }

    /// Waits at most `grace` if an address is known. Otherwise the caller must set a timeout.
    pub async fn addresses(&self, host: &str, grace: Duration) -> Result<Vec<IpAddr>> {
        if let Some(address) = literal(host) {
            return Ok(vec![address]);
        }
        let mut entry = self.refresh(host, Duration::ZERO);
        let is_known = !entry.borrow().addresses.is_empty();
        let finished = async { drop(entry.wait_for(|it| !it.is_running).await) };
        if is_known {
            let _ = tokio::time::timeout(grace, finished).await;
        } else {
            finished.await;
        }
        let Entry {
            addresses, error, ..
        } = entry.borrow().clone();
        if addresses.is_empty() {
            let cause = error.as_deref().unwrap_or("the name has no address");
            bail!("could not resolve {host}: {cause}");
        }
        Ok(addresses)
    }

    pub fn resolution(&self, host: &str) -> Resolution {
        if literal(host).is_some() {
            return Resolution::Current;
        }
        let now = pgherd_clock::boottime();
        let hangs = |entry: &Entry| entry.is_running && entry.resolved_at + CURRENT_FOR < now;
        match &*self.entry(host).borrow() {
            entry if entry.addresses.is_empty() => Resolution::Unknown,
            entry if hangs(entry) || entry.error.is_some() => Resolution::Remembered,
            _ => Resolution::Current,
        }
    }

    /// Why the last lookup failed.
    pub fn failure(&self, host: &str) -> Option<String> {
        let error = self.entry(host).borrow().error.clone()?;
        Some(format!("could not resolve {host}: {error}"))
    }

    fn entry(&self, host: &str) -> watch::Sender<Entry> {
        let mut hosts = self.hosts.lock();
        hosts.entry(host.to_owned()).or_default().clone()
    }

    /// Starts a lookup unless one is running or began within `max_age`. It has a thread of its own,
    /// because it can neither be cancelled nor be given a timeout.
    fn refresh(&self, host: &str, max_age: Duration) -> watch::Receiver<Entry> {
        let (entry, now) = (self.entry(host), pgherd_clock::boottime());
        let is_due = entry.send_if_modified(|entry| {
            let is_due = !entry.is_running && entry.started_at.is_none_or(|at| at + max_age <= now);
            if is_due {
                (entry.is_running, entry.started_at) = (true, Some(now));
            }
            is_due
        });
        if is_due {
            let (lookup, name, shared) = (self.lookup, host.to_owned(), entry.clone());
            let thread = std::thread::Builder::new().name("resolver".to_owned());
            if let Err(error) = thread.spawn(move || finish(&shared, lookup(&name))) {
                finish(&entry, Err(error));
            }
        }
        entry.subscribe()
    }
}

fn finish(entry: &watch::Sender<Entry>, result: io::Result<Vec<IpAddr>>) {
    entry.send_modify(|entry| {
        entry.is_running = false;
        entry.error = result.as_ref().err().map(ToString::to_string);
        if let Ok(addresses) = &result {
            entry.addresses.clone_from(addresses);
            entry.resolved_at = pgherd_clock::boottime();
        }
    });
}

/// The host of a URL has brackets around an IPv6 address.
fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicU8, Ordering};

    #[actix_rt::test]
    async fn the_last_known_address_is_used_while_lookups_fail_or_hang() {
        static LOOKUPS: AtomicU8 = AtomicU8::new(0);
        let resolver = Resolver::with(|_| match LOOKUPS.fetch_add(1, Ordering::SeqCst) {
            0 | 2 => Err(io::Error::other("no such host")),
            1 => Ok(vec![Ipv4Addr::LOCALHOST.into()]),
            _ => loop {
                std::thread::park();
            },
        });
        let known = Ok(vec![IpAddr::from(Ipv4Addr::LOCALHOST)]);
        let unknown = Err("could not resolve pg1: no such host".into());
        assert_eq!(
            resolver.addresses("pg1", Duration::from_millis(100)).await,
            unknown
        );
        assert_eq!(resolver.resolution("pg1"), Resolution::Unknown);
        assert_eq!(
            resolver.addresses("pg1", Duration::from_millis(100)).await,
            known
        );
        assert_eq!(resolver.resolution("pg1"), Resolution::Current);
        for _ in 0..4 {
            assert_eq!(
                resolver.addresses("pg1", Duration::from_millis(100)).await,
                known
            );
            assert_eq!(resolver.resolution("pg1"), Resolution::Remembered);
        }
        assert!(LOOKUPS.load(Ordering::SeqCst) <= 4, "one lookup at a time");
    }
}
