//! The lag of the members that stream from this node, measured within one observation.

use alloc::collections::{BTreeMap, VecDeque};
use pgherd_types::{
    Cluster, Instant, Lag, Lsn, MemberName, PostgresState, StandbyLag, SyncName, WalSender,
    WallTime, millis,
};

/// Limits the size of the member key.
const STANDBYS_MAX: usize = 32;
/// Enough observations to cover the few seconds for which a probe's response is used.
const POSITIONS_KEPT: usize = 32;
/// Two observations in quick succession may both see WAL that is merely in transit.
const STALL_MS_MIN: u64 = 1000;

#[derive(Clone, Debug, Default)]
pub struct StandbyLags {
    /// This server's recent positions, oldest first.
    positions: VecDeque<(Instant, Lsn)>,
    /// Receive and replay progress.
    standbys: BTreeMap<MemberName, (Progress, Progress)>,
}

/// One observation of this server.
#[derive(Copy, Clone)]
struct Sample {
    position: Lsn,
    has_advanced: bool,
    at: Instant,
    wall: WallTime,
}

#[derive(Copy, Clone, Debug, Default)]
struct Progress {
    lag: Lag,
    /// A position that the standby has not reached, and when this server had it. PostgreSQL updates
    /// its lag times only when the standby replies, so they miss a frozen or unreachable standby.
    awaited: Option<(Lsn, Instant)>,
}

impl Progress {
    fn next(self, sample: Sample, reached: Lsn, reported_ms: Option<u64>) -> Self {
        let bytes = sample.position.ahead_of(reached);
        if bytes == 0 {
            return Self::default();
        }
        let is_unchanged = !sample.has_advanced && bytes == self.lag.bytes;
        if is_unchanged && self.lag.stalled_at.is_some() {
            return self;
        }
        let (position, since) = self
            .awaited
            .filter(|(position, _)| reached < *position)
            .unwrap_or((sample.position, sample.at));
        let waited_ms = millis(sample.at.since(since));
        let is_stalled = is_unchanged && waited_ms >= STALL_MS_MIN;
        Self {
            lag: Lag {
                bytes,
                ms: waited_ms.max(reported_ms.unwrap_or(0)),
                stalled_at: is_stalled.then_some(sample.wall),
            },
            awaited: Some((position, since)),
        }
    }
}

impl StandbyLags {
    pub fn observed(&mut self, state: &PostgresState, cluster: Option<&Cluster>) {
        let running = state.running();
        let Some((running, position)) = running.and_then(|it| Some((it, it.position()?))) else {
            *self = Self::default();
            return;
        };
        let sample = Sample {
            position,
            has_advanced: self.positions.back().is_none_or(|last| last.1 != position),
            at: state.observed_at,
            wall: state.wall,
        };
        if self.positions.len() == POSITIONS_KEPT {
            self.positions.pop_front();
        }
        self.positions.push_back((sample.at, position));
        let measure = |name: &MemberName| {
            let sender = sender_of(name, &running.walsenders)?;
            let (received, replayed) = (sender.written.max(sender.flushed)?, sender.replayed?);
            let (receive, replay) = self.standbys.get(name).copied().unwrap_or_default();
            // After a reconnection the standby receives WAL again that it has already replayed.
            let receive = receive.next(sample, received.max(replayed), sender.flush_lag_ms);
            let replay = replay.next(sample, replayed, sender.replay_lag_ms);
            Some((name.clone(), (receive, replay)))
        };
        let members = cluster.into_iter().flat_map(|it| it.members.keys());
        self.standbys = members.filter_map(measure).take(STANDBYS_MAX).collect();
    }

    /// The value for the member key. It is constant while no position changes.
    pub fn published(&self) -> BTreeMap<MemberName, StandbyLag> {
        let lags = self.standbys.iter().map(|(name, (receive, replay))| {
            let (receive, replay) = (receive.lag, replay.lag);
            (name.clone(), StandbyLag { receive, replay })
        });
        lags.collect()
    }

    pub fn oldest_position(&self) -> Option<Lsn> {
        self.positions.front().map(|it| it.1)
    }

    /// This server's last position that was observed no later than `at`.
    pub fn position_at(&self, at: Instant) -> Option<Lsn> {
        let mut positions = self.positions.iter().rev();
        positions.find(|(seen, _)| *seen <= at).map(|it| it.1)
    }
}

/// The WAL sender of a broken connection lingers until its timeout, so the most advanced one is
/// used.
fn sender_of<'s>(name: &MemberName, senders: &'s [WalSender]) -> Option<&'s WalSender> {
    let name = SyncName::from(name);
    senders
        .iter()
        .filter(|sender| SyncName::from(sender.application_name.as_str()) == name)
        .max_by_key(|sender| (sender.replayed, sender.flushed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::primary;

    /// The primary is at `position`, and `b` has received and replayed WAL up to these positions.
    fn observe(lags: &mut StandbyLags, second: u64, position: u64, b: (u64, u64)) -> StandbyLag {
        let sender = |name: &str, (received, replayed)| WalSender {
            application_name: name.into(),
            flushed: Some(Lsn(received)),
            replayed: Some(Lsn(replayed)),
            flush_lag_ms: Some(2),
            replay_lag_ms: Some(3),
            ..WalSender::default()
        };
        let mut case = primary().with_server(|it| {
            it.flushed = Lsn(position);
            it.walsenders = vec![sender("b", b), sender("b", (1, 1)), sender("barman", b)];
        });
        case.postgres.observed_at = Instant::from_millis(second * 1000);
        case.postgres.wall = WallTime(i64::try_from(second).unwrap() * 1000);
        lags.observed(&case.postgres, Some(&case.cluster));
        let published = lags.published();
        assert_eq!(published.len(), 1, "only connected members are listed");
        published[&"b".into()]
    }

    #[test]
    fn a_standby_that_keeps_up_has_the_lag_that_postgresql_reports() {
        let mut lags = StandbyLags::default();
        for second in [10, 20, 30] {
            let position = second << 20;
            let lag = observe(&mut lags, second, position, (position - 8, position - 90));
            assert_eq!((lag.receive.bytes, lag.receive.ms), (8, 2));
            assert_eq!((lag.replay.bytes, lag.replay.ms), (90, 3));
        }
        let idle = observe(&mut lags, 40, 30 << 20, (30 << 20, 30 << 20));
        assert_eq!(idle, StandbyLag::default());
        let position_at = |ms| lags.position_at(Instant::from_millis(ms));
        assert_eq!(position_at(29_999), Some(Lsn(20 << 20)));
        assert_eq!(position_at(9_999), None);
    }

    #[test]
    fn the_lag_of_a_frozen_standby_grows_without_writes_on_an_idle_cluster() {
        let mut lags = StandbyLags::default();
        observe(&mut lags, 10, 2000, (1000, 1000));
        let busy = observe(&mut lags, 20, 3000, (1000, 1000));
        assert_eq!((busy.receive.bytes, busy.receive.ms), (2000, 10_000));
        let idle = observe(&mut lags, 30, 3000, (1000, 1000));
        assert_eq!(observe(&mut lags, 40, 3000, (1000, 1000)), idle);
        assert_eq!(idle.replay.ms_at(WallTime(70_000)), 60_000);
        let resumed = observe(&mut lags, 50, 3000, (3000, 2500));
        assert_eq!(resumed.receive, Lag::default());
        assert_eq!(resumed.replay.stalled_at, None);
    }
}
