//! `GET /targets`: HTTP service discovery for Prometheus.
//!
//! A member key expires with its agent, but a failed member must remain a target, or no alert would
//! report it. The list therefore also has the agents of the managed store, the member records and
//! the members that this agent has seen. Prometheus merges the lists of several members only where
//! their labels are equal, so everything but the scheme is a `__meta_` label.

use crate::response::{Response, never_read};
use actix_web::http::{StatusCode, Uri};
use parking_lot::Mutex;
use pgherd_api::events::CloudEvent;
use pgherd_messages::events::{EVENTS_KEPT, EventFeed};
use pgherd_messages::store_manager::{ManagedStore, Role};
use pgherd_types::{Cluster, MemberName, NodeStatus, err};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The URLs of REST APIs, by member.
type Urls = BTreeMap<MemberName, String>;

/// One member or witness.
#[derive(Serialize, utoipa::ToSchema)]
pub(crate) struct TargetGroup {
    /// The `host:port` of its REST API.
    targets: Vec<String>,
    /// `__scheme__`, and `__meta_pgherd_` followed by `scope`, `name`, `role` and `site`.
    labels: BTreeMap<String, String>,
}

#[derive(Serialize, utoipa::ToSchema)]
pub(crate) struct TargetGroups(Vec<TargetGroup>);

/// The members that this agent has seen. The event log restores them after a restart.
#[derive(Clone, Default)]
pub struct SeenMembers(Arc<Mutex<Urls>>);

impl SeenMembers {
    /// Adds the current and the departed members, and returns all that have not been removed.
    pub(crate) fn update(&self, cluster: &Cluster, feed: &EventFeed) -> Urls {
        let mut events = feed.newest(EVENTS_KEPT, |it| it.kind == "pgherd.member.lost");
        events.sort_by_key(|it| it.id.seq);
        let departed = events.iter().filter_map(|event| {
            let data = serde_json::from_str::<CloudEvent>(&event.text).ok()?.data;
            let (name, url) = (data["member"].as_str()?, data["api_url"].as_str()?);
            Some((MemberName::from(name), url.to_owned()))
        });
        let members = cluster.members.values();
        let current = members.filter_map(|it| Some((it.name.clone(), it.doc.api_url.clone()?)));
        let mut seen = self.0.lock();
        seen.extend(departed.chain(current));
        seen.retain(|name, _| !is_removed(cluster, name));
        seen.clone()
    }
}

fn is_removed(cluster: &Cluster, name: &MemberName) -> bool {
    let has_no_pod = cluster.pods.as_ref().is_some_and(|it| !it.contains(name));
    !cluster.members.contains_key(name) && (has_no_pod || cluster.records.is_removed(name.as_str()))
}

/// Prometheus keeps its targets after an error, but would drop them all for an empty list.
pub(crate) fn response(
    status: &NodeStatus,
    seen: &SeenMembers,
    feed: &EventFeed,
    managed: Option<&ManagedStore>,
) -> Response {
    let Some(cluster) = status.cluster() else {
        return never_read(status);
    };
    let seen = seen.update(cluster, feed);
    let agents = managed.map(|it| (it.agent_urls)()).unwrap_or_default();
    let voters = managed.map(|it| (it.status)().members).unwrap_or_default();
    let group = |(name, url): (MemberName, String)| {
        let (scheme, address) = endpoint(&url)?;
        let doc = cluster.doc_of(&name);
        let voter = voters.iter().find(|it| it.name == name.as_str());
        let role = match voter.and_then(|it| it.role) {
            Some(Role::Witness) => Some("witness"),
            _ => doc.and_then(|it| it.role).map(|it| it.as_str()),
        };
        let site = doc.and_then(|it| it.site.as_deref());
        let site = site.or_else(|| voter?.site.as_deref());
        let labels = [
            ("__scheme__", scheme.as_str()),
            ("__meta_pgherd_scope", status.scope.as_str()),
            ("__meta_pgherd_name", name.as_str()),
            ("__meta_pgherd_role", role.unwrap_or("unknown")),
            ("__meta_pgherd_site", site.unwrap_or_default()),
        ];
        Some(TargetGroup {
            targets: vec![address],
            labels: labels.map(|(key, it)| (key.into(), it.into())).into(),
        })
    };
    let urls = urls(cluster, agents, seen);
    let groups: Vec<_> = urls.into_iter().filter_map(group).collect();
    if groups.is_empty() {
        let cause = err!("no member is known yet", hint = "see pgherd list");
        return Response::error(StatusCode::SERVICE_UNAVAILABLE, cause);
    }
    Response::json(StatusCode::OK, &TargetGroups(groups))
}

/// A member's own URL takes precedence, so that its `instance` label does not change when it fails.
fn urls(cluster: &Cluster, agents: Urls, seen: Urls) -> Urls {
    let is_https = |url: &String| url.starts_with("https:");
    // A record can be that of a witness, which uses the scheme of the store's agents.
    let scheme = match agents.values().chain(seen.values()).next() {
        Some(url) if is_https(url) => "https",
        _ => "http",
    };
    let records = cluster.records.by_name.iter();
    let mut urls: Urls = records
        .filter_map(|(name, it)| {
            Some((name.clone(), format!("{scheme}://{}", it.address.as_ref()?)))
        })
        .collect();
    urls.extend(agents.into_iter().chain(seen));
    urls.retain(|name, _| !is_removed(cluster, name));
    urls
}

/// The scheme and `host:port`, without any credentials.
fn endpoint(url: &str) -> Option<(String, String)> {
    let uri: Uri = url.parse().ok()?;
    let scheme = uri
        .scheme_str()
        .filter(|it| ["http", "https"].contains(it))?;
    let address = uri.authority()?.as_str().rsplit('@').next()?;
    Some((scheme.to_owned(), address.to_owned()))
}
