//! Turns SRV records (RFC 2782) into endpoints.

use super::dns::Resolver;
use super::endpoint::Endpoint;
use pgherd_types::Result;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

/// Keeps the resolver, and with it the cached responses, between lookups.
#[derive(Default)]
pub(crate) struct SrvResolver(RefCell<Option<Rc<Resolver>>>);

impl SrvResolver {
    /// `name_server` replaces the name servers from /etc/resolv.conf.
    pub fn get(&self, name_server: Option<SocketAddr>) -> Result<Rc<Resolver>> {
        if let Some(resolver) = &*self.0.borrow() {
            return Ok(resolver.clone());
        }
        let resolver = Rc::new(match name_server {
            Some(address) => Resolver::new(vec![address]),
            None => Resolver::of_machine()?,
        });
        self.0.replace(Some(resolver.clone()));
        Ok(resolver)
    }

    /// The next lookup reads /etc/resolv.conf again.
    pub fn reset(&self) {
        self.0.take();
    }
}

/// Sorted by priority. Empty if there is no such record.
pub(crate) async fn records(
    resolver: &Resolver,
    name: &str,
    scheme: &str,
) -> Result<Vec<Endpoint>> {
    let mut records = resolver.srv(name).await?;
    records.sort_by_key(|record| record.priority);
    // The root domain as the target means that the service does not exist (RFC 2782).
    let named = records
        .iter()
        .map(|record| (record.target.to_utf8(), record.port))
        .map(|(host, port)| (host.trim_end_matches('.').to_owned(), port))
        .filter(|(host, _)| !host.is_empty());
    Ok(named
        .filter_map(|(host, port)| {
            Endpoint::parse(&format!("{scheme}://{host}:{port}"), name, port).ok()
        })
        .collect())
}
