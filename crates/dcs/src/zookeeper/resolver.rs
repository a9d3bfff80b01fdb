//! Remembers the IP addresses of the servers. Every renewal opens a connection, and must not fail
//! because DNS is slow or down.

use pgherd_types::HostPort;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::sync::watch;

/// How long a new lookup is awaited if an earlier one has succeeded.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Resolver(RefCell<BTreeMap<String, watch::Sender<Lookups>>>);

#[derive(Default)]
struct Lookups {
    /// The result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    last_error: Option<String>,
    is_pending: bool,
}

impl Resolver {
    /// Returns at least one address. A lookup continues after the timeout, for later calls.
    pub async fn resolve(&self, of: &HostPort, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = of.host.parse() {
            return Ok(vec![SocketAddr::new(address, of.port)]);
        }
        let name = (of.host.clone(), of.port);
        let lookup = async { Ok(lookup_host(name).await?.collect()) };
        self.resolve_with(of, lookup, timeout).await
    }

    async fn resolve_with(
        &self,
        of: &HostPort,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
        timeout: Duration,
    ) -> io::Result<Vec<SocketAddr>> {
        let state = self
            .0
            .borrow_mut()
            .entry(of.to_string())
            .or_default()
            .clone();
        let was_pending = state.borrow().is_pending;
        let timeout = match state.borrow().addresses.is_empty() {
            true => timeout,
            false if was_pending => Duration::ZERO,
            false => timeout.min(REFRESH_TIMEOUT),
        };
        if !was_pending {
            state.send_modify(|it| it.is_pending = true);
            let state = state.clone();
            tokio::spawn(async move {
                let result = lookup.await;
                state.send_modify(|it| it.record(result));
            });
        }
        let mut changes = state.subscribe();
        let _ = tokio::time::timeout(timeout, changes.wait_for(|it| !it.is_pending)).await;
        state.borrow().result()
    }
}

impl Lookups {
    fn record(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_pending = false;
        match result {
            Ok(addresses) if addresses.is_empty() => {}
            Ok(addresses) => {
                self.addresses = addresses;
                self.addresses.sort_unstable();
            }
            Err(error) => self.last_error = Some(error.to_string()),
        }
    }

    fn result(&self) -> io::Result<Vec<SocketAddr>> {
        if !self.addresses.is_empty() {
            return Ok(self.addresses.clone());
        }
        if self.is_pending {
            let cause = "the DNS lookup timed out";
            return Err(io::Error::new(io::ErrorKind::TimedOut, cause));
        }
        let cause = self.last_error.as_deref().unwrap_or("no address");
        Err(io::Error::other(format!("the DNS lookup failed: {cause}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[actix_rt::test]
    async fn the_last_addresses_are_used_while_dns_fails_or_hangs() {
        let (resolver, timeout) = (Resolver::default(), Duration::from_secs(60));
        let name = HostPort {
            host: "zk1".to_owned(),
            port: 2181,
        };
        let found = |last| vec![SocketAddr::from(([192, 0, 2, last], 2181))];
        let resolve = |result| resolver.resolve_with(&name, ready(result), timeout);
        let error = resolve(Err(io::Error::other("unknown"))).await.unwrap_err();
        assert_eq!(error.to_string(), "the DNS lookup failed: unknown");
        for last in [1, 2] {
            assert_eq!(resolve(Ok(found(last))).await.unwrap(), found(last));
        }
        let failed = resolve(Err(io::Error::other("unknown"))).await;
        assert_eq!(failed.unwrap(), found(2));
        let hung = resolver.resolve_with(&name, pending(), timeout).await;
        assert_eq!(hung.unwrap(), found(2));
    }
}
