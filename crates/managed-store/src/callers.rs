//! Remembers the agents that have queried this one. They may belong to a store whose members this
//! node does not list.

use parking_lot::{Mutex, MutexGuard};
use pgherd_clock::boottime;
use pgherd_membership::Report;
use pgherd_types::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Two steps of an idle agent.
const MAX_AGE: Duration = Duration::from_secs(12);
const CALLERS_MAX: usize = 256;

#[derive(Clone, Default)]
pub(crate) struct Callers(Arc<Mutex<BTreeMap<String, (Report, Instant)>>>);

impl Callers {
    pub fn note(&self, name: String, report: Report) {
        let mut callers = self.recent();
        if callers.len() < CALLERS_MAX || callers.contains_key(&name) {
            callers.insert(name, (report, boottime()));
        }
    }

    /// Those that are not in this list.
    pub fn except(&self, listed: &[String]) -> BTreeMap<String, Report> {
        let callers = self.recent();
        let unlisted = callers.iter().filter(|(name, _)| !listed.contains(name));
        unlisted
            .map(|(name, (report, _))| (name.clone(), report.clone()))
            .collect()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<String, (Report, Instant)>> {
        let mut callers = self.0.lock();
        callers.retain(|_, (_, at)| boottime().since(*at) < MAX_AGE);
        callers
    }
}
