//! Watches the walsenders of standbys that commits wait for, so that the loss of such a standby is
//! noticed at once and not at the next observation. On a standby it watches the walreceiver.

use actix::SpawnHandle;
use pgherd_process::PidFd;
use pgherd_types::{RunningServer, StandbyNames, SyncName, WalSender};
use std::collections::{BTreeMap, BTreeSet};

const MAX: usize = 32;

/// The watched processes by their ids. Each is a pidfd that the runtime polls, so this needs
/// neither a thread nor a timer.
#[derive(Default)]
pub(crate) struct WalsenderWatch(BTreeMap<u32, Option<SpawnHandle>>);

/// What to change after an observation.
pub(crate) struct Change {
    pub begun: Vec<(u32, PidFd)>,
    pub given_up: Vec<SpawnHandle>,
    /// A process has exited since the observation.
    pub poll_again: bool,
}

impl WalsenderWatch {
    /// Compares the watched processes with a new observation.
    pub fn update(&mut self, running: Option<&RunningServer>) -> Change {
        let mut wanted = running
            .map(|r| walsenders_to_watch(&r.walsenders, &r.sync.names))
            .unwrap_or_default();
        wanted.extend(running.and_then(|running| running.receiver_pid));
        let gone: Vec<u32> = self
            .0
            .keys()
            .filter(|pid| !wanted.contains(pid))
            .copied()
            .collect();
        let given_up = gone
            .iter()
            .filter_map(|pid| self.0.remove(pid).flatten())
            .collect();
        let mut change = Change {
            begun: Vec::new(),
            given_up,
            poll_again: false,
        };
        for pid in wanted
            .into_iter()
            .filter(|pid| !self.0.contains_key(pid))
            .collect::<Vec<_>>()
        {
            match i32::try_from(pid).map(PidFd::open) {
                Ok(Ok(fd)) => change.begun.push((pid, fd)),
                // Remembered, so that a process that cannot be watched does not cause one
                // observation after the other.
                Ok(Err(_)) | Err(_) => {
                    self.0.insert(pid, None);
                    change.poll_again = true;
                }
            }
        }
        change
    }

    pub fn watches(&mut self, pid: u32, handle: SpawnHandle) {
        self.0.insert(pid, Some(handle));
    }

    pub fn ended(&mut self, pid: u32) {
        self.0.remove(&pid);
    }
}

/// All walsenders while they are few, else only those that commits wait for.
fn walsenders_to_watch(walsenders: &[WalSender], names: &str) -> BTreeSet<u32> {
    let names = StandbyNames::read(names);
    let few = walsenders.len() <= MAX;
    let counts = |name: &str| few || names.has_star || names.names.contains(&SyncName::from(name));
    let counting = walsenders
        .iter()
        .filter(|sender| sender.pid > 0 && counts(&sender.application_name));
    counting.map(|sender| sender.pid).take(MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn senders(names: impl Iterator<Item = String>) -> Vec<WalSender> {
        let sender = |(pid, application_name)| WalSender {
            usename: "replicator".to_owned(),
            application_name,
            client_addr: None,
            state: "streaming".to_owned(),
            sync_state: "async".to_owned(),
            sync_priority: 0,
            pid,
            sent: None,
            written: None,
            flushed: None,
            replayed: None,
            replied_ms_ago: None,
            flush_lag_ms: None,
            replay_lag_ms: None,
        };
        (1..).zip(names).map(sender).collect()
    }

    #[test]
    fn beyond_the_limit_only_synchronous_standbys_are_watched() {
        let few = senders((1..=32).map(|n| format!("n{n}")));
        assert_eq!(walsenders_to_watch(&few, "").len(), 32);
        let many = senders((1..=40).map(|n| format!("n{n}")));
        assert_eq!(
            walsenders_to_watch(&many, "ANY 1 (N39,n40,other)"),
            BTreeSet::from([39, 40])
        );
        assert!(walsenders_to_watch(&many, "").is_empty());
        assert_eq!(walsenders_to_watch(&many, "*").len(), 32);
    }
}
