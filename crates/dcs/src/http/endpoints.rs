//! The endpoints of a DCS, and the order in which requests try them.
//!
//! The endpoint that responded last comes first, and recently failed endpoints come last. If two
//! endpoints belong to the same DCS member, the second is tried after all others.
//!
//! An endpoint on the client's own machine precedes the last responder. Otherwise one slow response
//! would make the client depend on a machine or site that can fail without it.

use super::endpoint::Endpoint;
use pgherd_types::Instant;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// For this time after a failure, an endpoint is tried after all others.
const FAILED_ENDPOINT_BACKOFF: Duration = Duration::from_secs(10);
/// No DCS cluster has more members than this.
const ENDPOINTS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Endpoints(RefCell<State>);

#[derive(Default)]
struct State {
    configured: Vec<Rc<Endpoint>>,
    discovered: Vec<Rc<Endpoint>>,
    /// The first configured endpoint is on this machine.
    first_is_local: bool,
    current: Option<Rc<Endpoint>>,
    /// When `current` last responded.
    responded_at: Instant,
    failed_at: BTreeMap<Rc<Endpoint>, Instant>,
    member_ids: BTreeMap<Rc<Endpoint>, u64>,
}

impl Endpoints {
    /// Sets the configured endpoints and discards the discovered ones.
    pub fn configure(&self, endpoints: &[Endpoint]) {
        let configured = endpoints
            .iter()
            .take(ENDPOINTS_MAX)
            .cloned()
            .map(Rc::new)
            .collect();
        *self.0.borrow_mut() = State {
            configured,
            ..State::default()
        };
    }
    /// Applies until the endpoints are configured again.
    pub fn set_first_is_local(&self, is_local: bool) {
        self.0.borrow_mut().first_is_local = is_local;
    }
    /// Replaces the configured endpoints with those from DNS. Returns true if they have changed.
    pub fn set_from_dns(&self, endpoints: &[Endpoint]) -> bool {
        let mut state = self.0.borrow_mut();
        let named: Vec<_> = endpoints
            .iter()
            .take(ENDPOINTS_MAX)
            .cloned()
            .map(Rc::new)
            .collect();
        let changed = named != state.configured;
        state
            .discovered
            .retain(|endpoint| !named.contains(endpoint));
        state.configured = named;
        state.remove_unused_entries();
        changed
    }
    /// Sets the endpoints that the DCS members advertise. Returns true if they have changed.
    pub fn set_discovered(&self, endpoints: BTreeSet<Endpoint>) -> bool {
        let mut state = self.0.borrow_mut();
        let new = endpoints
            .into_iter()
            .filter(|e| !state.configured.iter().any(|c| **c == *e));
        let new: Vec<_> = new.take(ENDPOINTS_MAX).map(Rc::new).collect();
        let changed = new != state.discovered;
        state.discovered = new;
        state.remove_unused_entries();
        changed
    }
    pub fn contains(&self, endpoint: &Endpoint) -> bool {
        self.0.borrow().all().any(|known| **known == *endpoint)
    }
    /// Whether the list has been replaced since this endpoint was chosen, even by one that has it.
    pub fn is_outdated(&self, endpoint: &Rc<Endpoint>) -> bool {
        !self.0.borrow().all().any(|it| Rc::ptr_eq(it, endpoint))
    }
    /// Moves the endpoint to the front. `member` is the ID of the responding DCS member, or 0.
    pub fn mark_responded(&self, endpoint: &Rc<Endpoint>, member: u64) {
        let mut state = self.0.borrow_mut();
        state.failed_at.remove(endpoint);
        state.current = Some(endpoint.clone());
        state.responded_at = pgherd_clock::boottime();
        if member != 0 {
            state.member_ids.insert(endpoint.clone(), member);
        }
    }
    /// The time of the last response, if it came from this endpoint.
    pub fn responded_at(&self, endpoint: &Rc<Endpoint>) -> Option<Instant> {
        let state = self.0.borrow();
        (state.current.as_ref() == Some(endpoint)).then_some(state.responded_at)
    }
    pub fn mark_failed(&self, endpoint: &Rc<Endpoint>, now: Instant) {
        self.0.borrow_mut().failed_at.insert(endpoint.clone(), now);
    }
    pub fn is_empty(&self) -> bool {
        self.0.borrow().all().next().is_none()
    }
    pub fn names(&self) -> String {
        self.0
            .borrow()
            .all()
            .map(|e| e.to_string())
            .collect::<Vec<_>>()
            .join(", ")
    }
    pub fn order(&self, now: Instant) -> Vec<Rc<Endpoint>> {
        let state = self.0.borrow();
        let all: Vec<_> = state.all().cloned().collect();
        let first = state
            .current
            .as_ref()
            .and_then(|current| all.iter().position(|e| e == current))
            .unwrap_or(0);
        let mut order: Vec<_> = all[first..].iter().chain(&all[..first]).cloned().collect();
        // the sort is stable, so the order of the other endpoints remains
        let local = all.first().filter(|_| state.first_is_local);
        order.sort_by_key(|it| (state.recent_failure(it, now), Some(it) != local));
        let mut known_members = BTreeSet::new();
        let is_first_of_its_member = |endpoint: &Rc<Endpoint>| match state.member_ids.get(endpoint)
        {
            Some(member_id) => known_members.insert(*member_id),
            None => true,
        };
        let (distinct, duplicate): (Vec<_>, Vec<_>) =
            order.into_iter().partition(is_first_of_its_member);
        [distinct, duplicate].concat()
    }
}

impl State {
    fn all(&self) -> impl Iterator<Item = &Rc<Endpoint>> {
        self.configured.iter().chain(&self.discovered)
    }
    fn remove_unused_entries(&mut self) {
        let known: BTreeSet<_> = self.all().cloned().collect();
        self.failed_at
            .retain(|endpoint, _| known.contains(endpoint));
        self.member_ids
            .retain(|endpoint, _| known.contains(endpoint));
    }
    /// The time of the last failure. `None` if the endpoint has not failed lately. `None` sorts
    /// first.
    fn recent_failure(&self, endpoint: &Rc<Endpoint>, now: Instant) -> Option<Instant> {
        let failed_at = *self.failed_at.get(endpoint)?;
        (now.since(failed_at) < FAILED_ENDPOINT_BACKOFF).then_some(failed_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_millis(100_000);

    fn endpoint(host: &str) -> Endpoint {
        Endpoint::parse(host, "DCS", 80).unwrap()
    }

    fn hosts(endpoints: &Endpoints, now: Instant) -> String {
        endpoints
            .order(now)
            .iter()
            .map(|e| e.host().to_owned())
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn three() -> (Endpoints, Vec<Rc<Endpoint>>) {
        let endpoints = Endpoints::default();
        endpoints.configure(&["a", "b", "c"].map(endpoint));
        let all = endpoints.order(NOW);
        (endpoints, all)
    }

    #[test]
    fn the_local_endpoint_is_first_unless_it_has_recently_failed() {
        let (endpoints, all) = three();
        endpoints.set_first_is_local(true);
        endpoints.mark_failed(&all[0], NOW);
        endpoints.mark_responded(&all[2], 0);
        assert_eq!(hosts(&endpoints, NOW), "c b a");
        assert_eq!(hosts(&endpoints, NOW + FAILED_ENDPOINT_BACKOFF), "a c b");
    }

    #[test]
    fn the_last_responder_is_first_and_failed_endpoints_are_last() {
        let (endpoints, all) = three();
        assert_eq!(hosts(&endpoints, NOW), "a b c");
        endpoints.mark_responded(&all[1], 0);
        assert_eq!(hosts(&endpoints, NOW), "b c a");
        endpoints.mark_failed(&all[1], NOW);
        assert_eq!(hosts(&endpoints, NOW), "c a b");
        endpoints.mark_failed(&all[2], NOW + Duration::from_secs(1));
        assert_eq!(
            hosts(&endpoints, NOW + Duration::from_secs(1)),
            "a b c",
            "failed endpoints are ordered by the time of failure"
        );
        assert_eq!(
            hosts(&endpoints, NOW + FAILED_ENDPOINT_BACKOFF),
            "b a c",
            "it is tried again"
        );
        endpoints.mark_responded(&all[2], 0);
        assert_eq!(hosts(&endpoints, NOW), "c a b");
    }

    #[test]
    fn discovered_endpoints_follow_configured_ones_and_duplicates_are_last() {
        let (endpoints, all) = three();
        let set = |hosts: &[&str]| {
            hosts
                .iter()
                .map(|host| endpoint(host))
                .collect::<BTreeSet<_>>()
        };
        assert!(endpoints.set_discovered(set(&["a", "d", "e"])));
        assert!(!endpoints.set_discovered(set(&["d", "e"])));
        assert_eq!(hosts(&endpoints, NOW), "a b c d e");
        let d = endpoints.order(NOW)[3].clone();
        endpoints.mark_responded(&all[1], 7);
        endpoints.mark_responded(&d, 7);
        assert_eq!(
            hosts(&endpoints, NOW),
            "d e a c b",
            "b is the same member as d"
        );
        assert!(endpoints.set_discovered(BTreeSet::new()));
        assert_eq!(hosts(&endpoints, NOW), "a b c");
    }

    #[test]
    fn dns_endpoints_replace_configured_ones() {
        let (endpoints, _) = three();
        let list = |hosts: &[&str]| hosts.iter().map(|host| endpoint(host)).collect::<Vec<_>>();
        endpoints.set_discovered(list(&["d", "e"]).into_iter().collect());
        assert!(endpoints.set_from_dns(&list(&["e", "c"])));
        assert!(!endpoints.set_from_dns(&list(&["e", "c"])));
        assert_eq!(
            hosts(&endpoints, NOW),
            "e c d",
            "discovered endpoints are kept"
        );
    }
}
