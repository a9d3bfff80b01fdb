//! `bypass_api_service`: connects to the API servers directly instead of through their Service. The
//! Service remains the last resort, because all addresses may change at once.

use super::Kubernetes;
use super::api::{Api, Collection};
use super::error::{FORBIDDEN, Failure};
use super::options::endpoint;
use crate::conditions::DCS_FEATURE_UNAVAILABLE;
use crate::http::endpoint::Endpoint;
use crate::http::pools::Pools;
use pgherd_clock::boottime;
use pgherd_types::{DcsError, DcsResult, Instant, err};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const TASK: &str = "bypass the Service of the Kubernetes API";
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);

impl Kubernetes {
    pub(super) fn discover_api_servers_soon(self: &Rc<Self>) {
        let is_enabled = self.api.settings().bypass_api_service && !self.is_command();
        let now = boottime();
        if !is_enabled {
            self.api.findings.clear(&DCS_FEATURE_UNAVAILABLE, TASK);
        } else if self.api.discover_at.get().is_some_and(|at| at <= now) {
            self.api.discover_at.set(Some(now + DISCOVERY_INTERVAL));
            self.in_background(async |this, deadline| {
                let result = this.api.discover(deadline).await;
                let text = result
                    .err()
                    .map(|cause| err!("could not {TASK}", source = cause));
                this.api.findings.set(&DCS_FEATURE_UNAVAILABLE, TASK, text);
            });
        }
    }
}

impl Api {
    async fn discover(&self, deadline: Instant) -> DcsResult<()> {
        let settings = self.settings();
        let collection = Collection {
            namespace: "default",
            resource: "endpoints",
        };
        let response = self.send(&collection.get("kubernetes"), deadline).await;
        if matches!(&response, Err(Failure::Refused(error)) if error.code == FORBIDDEN) {
            self.discover_at.set(None);
        }
        let mut endpoints = addresses(&response?.document, settings.endpoint.is_tls());
        if endpoints == *self.direct_endpoints.borrow() || !Arc::ptr_eq(&settings, &self.settings())
        {
            return Ok(());
        }
        let tls = settings.tls.as_ref().map(|tls| tls.for_any_name());
        let tls = tls.transpose().map_err(DcsError::Denied)?;
        self.direct_pools
            .replace(Some(Rc::new(Pools::new(tls.as_ref()))));
        self.direct_endpoints.replace(endpoints.clone());
        endpoints.retain(|endpoint| *endpoint != settings.endpoint);
        endpoints.push(settings.endpoint.clone());
        self.transport.endpoints.configure(&endpoints);
        let names = self.transport.endpoints.names();
        log::info!("using the Kubernetes API servers at {names}");
        Ok(())
    }
}

fn addresses(endpoints: &Value, is_tls: bool) -> Vec<Endpoint> {
    let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let scheme = if is_tls { "https" } else { "http" };
    let mut found = Vec::new();
    for subset in items(&endpoints["subsets"]) {
        let ports = items(&subset["ports"]);
        let port = ports.iter().find(|port| port["name"] == "https");
        let port = port.and_then(|port| u16::try_from(port["port"].as_u64()?).ok());
        found.extend(items(&subset["addresses"]).iter().filter_map(|address| {
            let ip: IpAddr = address["ip"].as_str()?.parse().ok()?;
            endpoint(&format!("{scheme}://{}", SocketAddr::new(ip, port?))).ok()
        }));
    }
    found.sort();
    found
}
