//! The slot changes that PostgreSQL has refused. The kernel does not announce that a change is no
//! longer needed, so observations remove the obsolete ones.

use crate::conditions::SLOT_FAILING;
use parking_lot::Mutex;
use pgherd_conditions::FindingSet;
use pgherd_types::{Error, RunningServer, Server, Settings, SlotChange};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Exceeds the kernel's longest backoff, after which it repeats a change that is still needed.
const EXPIRY: Duration = Duration::from_secs(360);

#[derive(Debug, Default)]
pub(crate) struct FailingSlots(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    in_recovery: bool,
    failures: BTreeMap<String, Failure>,
}

#[derive(Debug)]
struct Failure {
    change: SlotChange,
    is_permanent: bool,
    at: Instant,
}

impl Failure {
    fn applies(&self, name: &str, running: &RunningServer, settings: &Settings) -> bool {
        let is_creation = matches!(
            self.change,
            SlotChange::CreatePhysical { .. } | SlotChange::CreateLogical { .. }
        );
        let is_needed = match running.slots.iter().find(|slot| slot.name == name) {
            None => is_creation,
            Some(slot) if matches!(self.change, SlotChange::EnableFailover { .. }) => {
                !slot.failover
            }
            // A logical slot is visible while its creation waits for transactions.
            Some(slot) if is_creation => !slot.physical && slot.confirmed.is_none(),
            // A slot that a consumer uses is neither advanced nor dropped.
            Some(slot) => running
                .walsenders
                .iter()
                .all(|it| slot.active_pid != Some(it.pid)),
        };
        is_needed
            && settings.use_slots
            && self.is_permanent == settings.slots.permanent.contains_key(name)
            && self.at.elapsed() < EXPIRY
    }
}

impl FailingSlots {
    /// Records the result of a change.
    pub fn record(
        &self,
        change: &SlotChange,
        settings: &Settings,
        error: Option<Error>,
        findings: &FindingSet,
    ) {
        let mut state = self.0.lock();
        let name = change.slot();
        state.failures.remove(name);
        if error.is_some() {
            let failure = Failure {
                change: change.clone(),
                is_permanent: settings.slots.permanent.contains_key(name),
                at: Instant::now(),
            };
            state.failures.insert(name.to_owned(), failure);
        }
        findings.set(&SLOT_FAILING, name, error);
    }

    pub fn observed(&self, server: &Server, settings: &Settings, findings: &FindingSet) {
        let mut state = self.0.lock();
        let in_same_role = match server {
            Server::Unresponsive(_) | Server::Refusing(_) => return,
            Server::Running(running) => {
                let was_in_recovery =
                    std::mem::replace(&mut state.in_recovery, running.in_recovery);
                (was_in_recovery == running.in_recovery).then_some(running)
            }
            _ => None,
        };
        state.failures.retain(|name, failure| {
            let applies = in_same_role.is_some_and(|it| failure.applies(name, it, settings));
            if !applies {
                findings.clear(&SLOT_FAILING, name);
            }
            applies
        });
    }
}
