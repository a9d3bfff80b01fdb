//! The endpoints of etcd, and the order in which requests try them.
//!
//! The endpoint that answered last comes first, and those that failed a short time ago come last.
//! Two endpoints may lead to the same member of etcd. The second one is then tried after all
//! others.

use super::endpoint::Endpoint;
use pgherd_types::Instant;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// For this time after a failure, an endpoint is tried after all others.
const AVOIDED_FOR: Duration = Duration::from_secs(10);
/// No etcd cluster has more members than this.
pub(super) const ENDPOINTS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Endpoints(RefCell<State>);

#[derive(Default)]
struct State {
    configured: Vec<Rc<Endpoint>>,
    discovered: Vec<Rc<Endpoint>>,
    current: Option<Rc<Endpoint>>,
    /// When `current` answered.
    answered_at: Instant,
    failed_at: BTreeMap<Rc<Endpoint>, Instant>,
    member_ids: BTreeMap<Rc<Endpoint>, u64>,
}

impl Endpoints {
    /// Uses the endpoints from the settings, and forgets those that etcd has reported.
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
    /// Replaces the endpoints from the settings by those from DNS. True if they differ from the
    /// present ones.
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
    /// Adds the endpoints that the members of etcd report. True if they differ from the present
    /// ones.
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
    /// Moves the endpoint to the front. `member` is the id of the member of etcd that answered, or
    /// 0.
    pub fn mark_answered(&self, endpoint: &Rc<Endpoint>, member: u64) {
        let mut state = self.0.borrow_mut();
        state.failed_at.remove(endpoint);
        state.current = Some(endpoint.clone());
        state.answered_at = pgherd_clock::boottime();
        if member != 0 {
            state.member_ids.insert(endpoint.clone(), member);
        }
    }
    /// The time of the last answer, if it came from this endpoint.
    pub fn answered_at(&self, endpoint: &Rc<Endpoint>) -> Option<Instant> {
        let state = self.0.borrow();
        (state.current.as_ref() == Some(endpoint)).then_some(state.answered_at)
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
        order.sort_by_key(|endpoint| state.recent_failure(endpoint, now));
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
        (now.since(failed_at) < AVOIDED_FOR).then_some(failed_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_millis(100_000);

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
        endpoints.configure(&["a", "b", "c"].map(|host| host.parse().unwrap()));
        let all = endpoints.order(NOW);
        (endpoints, all)
    }

    #[test]
    fn who_answered_last_is_first_and_who_failed_is_last_for_a_while() {
        let (endpoints, all) = three();
        assert_eq!(hosts(&endpoints, NOW), "a b c");
        endpoints.mark_answered(&all[1], 0);
        assert_eq!(hosts(&endpoints, NOW), "b c a");
        endpoints.mark_failed(&all[1], NOW);
        assert_eq!(hosts(&endpoints, NOW), "c a b");
        endpoints.mark_failed(&all[2], NOW + Duration::from_secs(1));
        assert_eq!(
            hosts(&endpoints, NOW + Duration::from_secs(1)),
            "a b c",
            "of the failed ones the older failure first"
        );
        assert_eq!(
            hosts(&endpoints, NOW + AVOIDED_FOR),
            "b a c",
            "it is tried again"
        );
        endpoints.mark_answered(&all[2], 0);
        assert_eq!(hosts(&endpoints, NOW), "c a b");
    }

    #[test]
    fn what_is_discovered_comes_after_what_is_configured_and_no_member_twice() {
        let (endpoints, all) = three();
        let set = |hosts: &[&str]| {
            hosts
                .iter()
                .map(|host| host.parse().unwrap())
                .collect::<BTreeSet<_>>()
        };
        assert!(endpoints.set_discovered(set(&["a", "d", "e"])));
        assert!(!endpoints.set_discovered(set(&["d", "e"])));
        assert_eq!(hosts(&endpoints, NOW), "a b c d e");
        let d = endpoints.order(NOW)[3].clone();
        endpoints.mark_answered(&all[1], 7);
        endpoints.mark_answered(&d, 7);
        assert_eq!(
            hosts(&endpoints, NOW),
            "d e a c b",
            "b is the same member as d"
        );
        assert!(endpoints.set_discovered(BTreeSet::new()));
        assert_eq!(hosts(&endpoints, NOW), "a b c");
    }

    #[test]
    fn what_dns_names_takes_the_place_of_what_is_configured() {
        let (endpoints, _) = three();
        let list = |hosts: &[&str]| {
            hosts
                .iter()
                .map(|host| host.parse().unwrap())
                .collect::<Vec<_>>()
        };
        endpoints.set_discovered(list(&["d", "e"]).into_iter().collect());
        assert!(endpoints.set_from_dns(&list(&["e", "c"])));
        assert!(!endpoints.set_from_dns(&list(&["e", "c"])));
        assert_eq!(hosts(&endpoints, NOW), "e c d", "what was discovered stays");
    }
}
