//! Discovers etcd endpoints through SRV records (RFC 2782), using the same names as etcd's own
//! tools. The known endpoints stay in use while DNS is unavailable.
//!
//! The first of these services that exists is used, each looked up as
//! `_service[-srv_suffix]._tcp.DOMAIN`: `_etcd-client-ssl`, `_etcd-client`, `_etcd-ssl`, `_etcd`,
//! `_etcd-server-ssl`, `_etcd-server`. A name with `-ssl` implies HTTPS. Hosts found through
//! `_etcd-server` are queried for their client URLs. The lookup is repeated every minute, or when
//! the records expire if that is later, but at least every 10 minutes.

use super::client::Client;
use super::options::{Srv, advertised};
use super::wire::MemberInfo;
use crate::http::endpoint::Endpoint;
use crate::http::srv::records;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{Instant, Result, err};
use std::time::Duration;

/// The timeout of one request to one etcd member.
const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a lookup if endpoints are already known.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBERS_LIMIT_BYTES: usize = 1 << 20;

/// The records are tried in this order. The first that exists is used.
const SERVICES: [Service; 6] = [
    Service {
        name: "_etcd-client-ssl",
        scheme: "https",
        lists_peers: false,
    },
    Service {
        name: "_etcd-client",
        scheme: "http",
        lists_peers: false,
    },
    Service {
        name: "_etcd-ssl",
        scheme: "https",
        lists_peers: false,
    },
    Service {
        name: "_etcd",
        scheme: "http",
        lists_peers: false,
    },
    Service {
        name: "_etcd-server-ssl",
        scheme: "https",
        lists_peers: true,
    },
    Service {
        name: "_etcd-server",
        scheme: "http",
        lists_peers: true,
    },
];

struct Service {
    name: &'static str,
    scheme: &'static str,
    /// The record lists peer URLs, at which the members can be queried for their client URLs.
    lists_peers: bool,
}

impl Client {
    /// Looks up the endpoints in DNS if a domain is configured. The resolver caches the response.
    pub async fn look_up(&self, deadline: Instant) -> Result<()> {
        let settings = self.settings();
        let Some(srv) = &settings.srv else {
            return Ok(());
        };
        let response = tokio::time::timeout(left_until(deadline), self.resolve(srv)).await;
        let found = response
            .unwrap_or_else(|_| Err(err!("the lookup timed out")))
            .map_err(|cause| {
                // The name servers may have changed.
                self.resolver.reset();
                err!("could not discover etcd through DNS", source = cause)
            })?;
        if self.transport.endpoints.set_from_dns(&found) {
            log::info!(
                "discovered etcd endpoints through DNS for {}: {}",
                srv.domain,
                self.transport.endpoints.names()
            );
        }
        Ok(())
    }

    /// Repeats the lookup. A failure is harmless, because the known endpoints stay in use.
    pub async fn refresh_from_dns(&self, deadline: Instant) {
        if let Err(cause) = self
            .look_up(boottime() + LOOKUP_TIMEOUT.min(left_until(deadline) / 2))
            .await
        {
            log::debug!(
                "{cause}; continuing with {}",
                self.transport.endpoints.names()
            );
        }
    }

    async fn resolve(&self, srv: &Srv) -> Result<Vec<Endpoint>> {
        let resolver = self.resolver.get(srv.name_server)?;
        let mut failures = Vec::new();
        for service in &SERVICES {
            let name = srv.name(service.name);
            let scheme = if srv.always_tls {
                "https"
            } else {
                service.scheme
            };
            let found = match records(&resolver, &name, scheme).await {
                Ok(found) if service.lists_peers => self.client_endpoints_of(&found).await,
                Ok(found) => found,
                Err(cause) => {
                    failures.push(cause);
                    continue;
                }
            };
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Err(match failures.first() {
            Some(cause) => cause.clone(),
            None => err!(
                "{} has no etcd SRV record (tried {} to {})",
                srv.domain,
                SERVICES[0].name,
                SERVICES[5].name
            ),
        })
    }

    /// Uses the response of the first member that lists its cluster.
    async fn client_endpoints_of(&self, peers: &[Endpoint]) -> Vec<Endpoint> {
        for peer in peers {
            let url = format!("{peer}/members");
            let request = self.transport.pools.borrow().http.get(&url);
            let response = async {
                request
                    .send()
                    .await
                    .ok()?
                    .body()
                    .limit(MEMBERS_LIMIT_BYTES)
                    .await
                    .ok()
            };
            let body = tokio::time::timeout(MEMBER_REQUEST_TIMEOUT, response)
                .await
                .ok()
                .flatten()
                .unwrap_or_default();
            match serde_json::from_slice::<Vec<MemberInfo>>(&body) {
                Ok(members) => {
                    let urls = members.iter().flat_map(|member| &member.client_urls);
                    return urls.filter_map(|url| advertised(url)).collect();
                }
                Err(cause) => log::debug!("{url} does not list etcd's members: {cause}"),
            }
        }
        Vec::new()
    }
}
