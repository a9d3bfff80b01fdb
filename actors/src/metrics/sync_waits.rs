//! Counts commits that stopped waiting for synchronous standbys without an acknowledgement, because
//! the client cancelled the wait or the backend was terminated. PostgreSQL makes such a commit
//! visible, and a failover can lose it. The agent can count only the cases it observes.
//!
//! Detection takes three observations: a backend waits in the second but not in the third, and no
//! synchronous standby advanced between the first and the third, so no standby released the commit.
//! Two are not enough, because an observation reads the waits just before the positions. Waits
//! shorter than the observation interval are missed, and waits during which a standby advanced are
//! ambiguous; neither is counted.

use pgherd_types::{Lsn, RunningServer, StandbyNames, SyncName, SyncReport, WalSender};
use std::collections::{BTreeMap, BTreeSet};

/// An observation lists at most this many waiting commits, so beyond that a missing one may still
/// wait.
const WAITS_MAX: usize = 100;

/// A connection and how far its standby has confirmed: written, flushed, replayed.
type Confirmed = BTreeMap<u32, [Option<Lsn>; 3]>;

/// The part of an observation that is needed here.
struct Sample {
    server: String,
    names: String,
    confirmed: Confirmed,
    waiting: BTreeSet<(u32, String)>,
}

#[derive(Default)]
pub struct SyncWaits {
    before: Option<Sample>,
    last: Option<Sample>,
}

impl SyncWaits {
    /// Adds an observation. Returns how many waits were cancelled.
    pub fn update(&mut self, running: Option<&RunningServer>) -> u64 {
        let primary = running.filter(|running| !running.in_recovery);
        self.seen(primary.map(|primary| {
            Sample::of(
                &primary.postmaster_start_time,
                &primary.sync,
                &primary.walsenders,
            )
        }))
    }

    fn seen(&mut self, sample: Option<Sample>) -> u64 {
        let cancelled = match (&self.before, &self.last, &sample) {
            (Some(first), Some(second), Some(third)) => cancelled(first, second, third),
            _ => 0,
        };
        self.before = std::mem::replace(&mut self.last, sample);
        cancelled
    }
}

fn cancelled(first: &Sample, second: &Sample, third: &Sample) -> u64 {
    let unchanged = |a: &Sample, b: &Sample| {
        (&a.server, &a.names, &a.confirmed) == (&b.server, &b.names, &b.confirmed)
    };
    if !unchanged(first, second) || !unchanged(second, third) || third.waiting.len() >= WAITS_MAX {
        return 0;
    }
    second.waiting.difference(&third.waiting).count() as u64
}

impl Sample {
    fn of(server: &str, sync: &SyncReport, walsenders: &[WalSender]) -> Self {
        let names = StandbyNames::read(&sync.names);
        // only standbys that commits wait for matter
        let counts = |name: &str| names.has_star || names.names.contains(&SyncName::from(name));
        let counted = walsenders
            .iter()
            .filter(|sender| counts(&sender.application_name));
        Self {
            server: server.to_owned(),
            names: sync.names.clone(),
            confirmed: counted
                .map(|s| (s.pid, [s.written, s.flushed, s.replayed]))
                .collect(),
            waiting: sync.waiting.iter().cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(name: &str, flushed: u64) -> WalSender {
        WalSender {
            usename: String::new(),
            application_name: name.into(),
            client_addr: None,
            state: "streaming".into(),
            sync_state: "sync".into(),
            sync_priority: 1,
            pid: name.len() as u32,
            sent: None,
            written: Some(Lsn(flushed)),
            flushed: Some(Lsn(flushed)),
            replayed: None,
            replied_ms_ago: None,
            flush_lag_ms: None,
            replay_lag_ms: None,
        }
    }

    fn sample(waiting: &[u32], standbys: &[(&str, u64)]) -> Sample {
        let walsenders: Vec<_> = standbys
            .iter()
            .map(|(name, flushed)| sender(name, *flushed))
            .collect();
        let waiting = waiting.iter().map(|pid| (*pid, "12:00".into())).collect();
        Sample::of(
            "begin",
            &SyncReport {
                names: "b".into(),
                managed: true,
                waiting,
                ..SyncReport::default()
            },
            &walsenders,
        )
    }

    fn total(samples: impl IntoIterator<Item = Sample>) -> u64 {
        let mut waits = SyncWaits::default();
        samples
            .into_iter()
            .map(|sample| waits.seen(Some(sample)))
            .sum()
    }

    #[test]
    fn a_wait_that_ends_while_no_standby_advances_was_cancelled() {
        assert_eq!(
            total([
                sample(&[], &[]),
                sample(&[7, 8], &[]),
                sample(&[8], &[]),
                sample(&[], &[])
            ]),
            2
        );
        // Asynchronous standbys may advance.
        let with = |waiting: &[u32], other| sample(waiting, &[("b", 10), ("other", other)]);
        assert_eq!(total([with(&[7], 1), with(&[7], 2), with(&[], 3)]), 1);
    }

    #[test]
    fn a_wait_that_a_standby_may_have_acknowledged_is_not_counted() {
        let of = |waiting: &[u32], flushed| sample(waiting, &[("b", flushed)]);
        assert_eq!(
            total([of(&[], 1), of(&[7], 1), of(&[], 2)]),
            0,
            "the standby advanced after the wait was observed"
        );
        assert_eq!(
            total([of(&[], 1), of(&[7], 2), of(&[], 2)]),
            0,
            "the standby may have advanced between the two queries"
        );
        assert_eq!(
            total([sample(&[], &[]), sample(&[7], &[]), of(&[], 2)]),
            0,
            "the standby connected"
        );
        assert_eq!(
            total([of(&[], 2), of(&[7], 2), sample(&[], &[])]),
            0,
            "the standby disconnected"
        );
    }

    #[test]
    fn a_change_of_names_or_server_ends_waits_too() {
        let changed = |change: fn(&mut Sample)| {
            let mut third = sample(&[], &[]);
            change(&mut third);
            total([sample(&[7], &[]), sample(&[7], &[]), third])
        };
        assert_eq!(changed(|_| {}), 1);
        assert_eq!(changed(|sample| sample.names.clear()), 0);
        assert_eq!(changed(|sample| sample.server = "later".into()), 0);
        let mut waits = SyncWaits::default();
        let samples = [
            Some(sample(&[7], &[])),
            Some(sample(&[7], &[])),
            None,
            Some(sample(&[], &[])),
        ];
        assert_eq!(
            samples
                .into_iter()
                .map(|sample| waits.seen(sample))
                .sum::<u64>(),
            0,
            "the server was not a primary in between"
        );
        let many: Vec<u32> = (100..200).collect();
        assert_eq!(
            total([sample(&[7], &[]), sample(&[7], &[]), sample(&many, &[])]),
            0,
            "it may still wait"
        );
    }
}
