//! One record per standby: when it last advanced, and how fast it is catching up.
//!
//! A standby advances when it reports a higher write, flush or replay position, in any walsender
//! state. The sent position is ignored, because it also advances into the socket buffer of a dead
//! connection. The thresholds are in [`super::grace`].

use super::silence::acknowledged_lsn;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;
use pgherd_types::{
    Instant, Lsn, ProgressTimer, RunningServer, StandbyNames, SyncName, SyncNames, WalSender,
    millis,
};

/// A reply that is seen this soon after a standby last advanced may be the one that reported it.
const REPLY_DELAY_MAX: Duration = Duration::from_secs(2);

/// By name, because a standby that keeps reconnecting may still make no progress.
#[derive(Clone, Debug, Default)]
pub struct StandbyProgress(BTreeMap<SyncName, Progress>);

#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The last observation of its connection.
    sender: WalSender,
    /// The number of observations in which it had advanced, or had all WAL.
    timer: ProgressTimer<u64>,
    catch_up: Option<CatchUp>,
}

/// A period in which commits have waited without interruption while the standby was behind.
#[derive(Copy, Clone, Debug)]
pub(super) struct CatchUp {
    pub since: Instant,
    observed_at: Instant,
    done_bytes: u64,
    remaining_bytes: u64,
}

impl CatchUp {
    /// Would it end within `limit` of its start, at its average speed so far?
    pub fn ends_within(&self, limit: Duration) -> bool {
        let elapsed_ms = u128::from(millis(self.observed_at.since(self.since)));
        let done = u128::from(self.done_bytes);
        (done + u128::from(self.remaining_bytes)) * elapsed_ms <= done * u128::from(millis(limit))
    }
}

impl StandbyProgress {
    pub(super) fn of(&self, name: &SyncName) -> Option<&Progress> {
        self.0.get(name)
    }

    /// Since when none of these standbys has advanced, if at least two are connected, lack WAL, and
    /// have replied since.
    pub(super) fn undelivered_since(
        &self,
        primary: &RunningServer,
        is_member: impl Fn(&SyncName) -> bool,
        at: Instant,
    ) -> Option<Instant> {
        let mut senders = current_senders(primary);
        senders.retain(|name, _| is_member(name));
        let advanced_at = |name| Some(self.of(name)?.advanced_at());
        let since = senders.keys().filter_map(advanced_at).max()?;
        let has_replied =
            |ago_ms| at.minus(Duration::from_millis(ago_ms)) > since + REPLY_DELAY_MAX;
        let waits_for_wal = |sender: &&&WalSender| {
            sender.written < Some(primary.flushed) && sender.replied_ms_ago.is_some_and(has_replied)
        };
        (senders.values().filter(waits_for_wal).count() >= 2).then_some(since)
    }

    /// Records one observation of a primary. `keeping_up` are the standbys that stream, respond, and
    /// are within the lag limit.
    pub(super) fn observe(&mut self, primary: &RunningServer, keeping_up: &SyncNames, at: Instant) {
        let senders = current_senders(primary);
        let listed = StandbyNames::read(&primary.sync.names).names;
        self.0
            .retain(|name, _| listed.contains(name) || senders.contains_key(name));
        for (name, sender) in senders {
            let keeps_up = keeping_up.contains(&name);
            let record = self.0.entry(name).or_insert_with(|| Progress {
                sender: sender.clone(),
                timer: ProgressTimer::start(0, at),
                catch_up: None,
            });
            record.observe(primary, sender, keeps_up, at);
        }
        if primary.sync.waiting.is_empty() {
            self.0
                .values_mut()
                .for_each(|record| record.catch_up = None);
        }
    }
}

/// The walsender of a broken connection lingers until its timeout, so the one with the latest reply
/// represents a name.
fn current_senders(primary: &RunningServer) -> BTreeMap<SyncName, &WalSender> {
    let mut senders: Vec<_> = primary.walsenders.iter().collect();
    senders.sort_by_key(|sender| Reverse(sender.replied_ms_ago.unwrap_or(u64::MAX)));
    let named = |sender: &&WalSender| SyncName::from(sender.application_name.as_str());
    senders
        .into_iter()
        .map(|sender| (named(&sender), sender))
        .collect()
}

impl Progress {
    pub fn advanced_at(&self) -> Instant {
        self.timer.advanced_at()
    }

    pub fn catch_up(&self) -> Option<CatchUp> {
        self.catch_up
    }

    fn observe(
        &mut self,
        primary: &RunningServer,
        sender: &WalSender,
        keeps_up: bool,
        at: Instant,
    ) {
        let before = core::mem::replace(&mut self.sender, sender.clone());
        let gain = |position: &dyn Fn(&WalSender) -> Option<Lsn>| {
            let positions = position(sender).zip(position(&before));
            positions.map_or(0, |(now, before)| now.ahead_of(before))
        };
        let acknowledged = |sender: &WalSender| acknowledged_lsn(&primary.sync, sender);
        // A new connection begins by receiving a segment again, which only the write position shows.
        let transferred = |sender: &WalSender| match primary.sync.waits_for_replay() {
            true => sender.replayed,
            false => sender.written.or(sender.flushed),
        };
        let has_advanced = match before.pid == sender.pid {
            true => gain(&|it| it.written) + gain(&|it| it.flushed) + gain(&|it| it.replayed) > 0,
            false => gain(&acknowledged) > 0,
        };
        if has_advanced || (keeps_up && acknowledged(sender) >= Some(primary.flushed)) {
            self.timer.observe(self.timer.measure() + 1, at);
        }
        if keeps_up {
            self.catch_up = None;
        } else if let Some(position) = transferred(sender) {
            let (since, done_bytes) = match self.catch_up {
                Some(ongoing) => (ongoing.since, ongoing.done_bytes + gain(&transferred)),
                None => (at, 0),
            };
            self.catch_up = Some(CatchUp {
                since,
                observed_at: at,
                done_bytes,
                remaining_bytes: primary.flushed.ahead_of(position),
            });
        }
    }
}
