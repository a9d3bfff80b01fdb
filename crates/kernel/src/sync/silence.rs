//! Detects unresponsive standbys whose connections are still open.
//!
//! A standby is considered lost if it does not confirm new WAL within 5 s, or within 1 s while
//! commits are waiting. A standby that has all WAL reports only every
//! `wal_receiver_status_interval` (never, if that is 0), so the absence of reports proves nothing.
//! After 15 s the leader writes a little WAL to force a response. It does so once per connection,
//! so that an idle primary does not write forever. Later failures are detected by
//! `wal_sender_timeout` and the member keys.
//!
//! In mode `quorum` commits do not wait for a failed voter, but a failover would. A voter that the
//! leader's probes do not reach must therefore confirm WAL within half a second, and on an idle
//! primary that WAL is written after the first failed probe.
//!
//! If all standbys are lost together, the primary itself was probably isolated. When the first one
//! responds again, the others get their full time.
//!
//! A standby whose member key has expired stays synchronous while it streams, because all member
//! keys expire together after a DCS outage.

use alloc::collections::BTreeMap;
use core::time::Duration;
use pgherd_types::{
    Instant, Lsn, RunningServer, StandbyNames, SyncName, SyncReport, WalSender, millis,
};

/// How long commits may wait for a standby that makes no progress.
const BLOCKED_COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a standby may leave WAL unacknowledged while no commit is waiting.
const UNACKNOWLEDGED_WAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A reply is forced after this long without one. By default, standbys reply every 10 s.
const STANDBY_REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a voter may leave WAL unacknowledged once this many probes have failed.
const UNREACHABLE_VOTER_TIMEOUT: Duration = Duration::from_millis(500);
const FAILED_PROBES_MIN: u32 = 2;

#[derive(Clone, Debug, Default)]
pub struct Responsiveness {
    /// By walsender PID.
    connections: BTreeMap<u32, Connection>,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    /// If the standby is behind: its position, and since when that has not changed.
    behind: Option<(Lsn, Instant)>,
    /// The position at which the standby was found unresponsive. It stays so until it advances,
    /// although commits no longer wait once it has been removed.
    lost_at: Option<Lsn>,
    /// The standby has all WAL, but its reply is overdue.
    reply_overdue: bool,
    /// A reply has already been forced on this connection.
    reply_forced: bool,
    /// The standby has all WAL, but has not responded to probes since this time.
    unreachable_since: Option<Instant>,
    /// The last such period in which a reply was forced. A firewall may make one last forever.
    checked_since: Option<Instant>,
}

impl Responsiveness {
    /// Records one observation of a primary.
    pub fn observe(&mut self, primary: &RunningServer, at: Instant) {
        let names = StandbyNames::read(&primary.sync.names).names;
        let connection = |sender: &WalSender| {
            let before = self.connections.get(&sender.pid);
            let position = acknowledged_lsn(&primary.sync, sender).unwrap_or_default();
            let stalled = before
                .and_then(|before| before.behind)
                .filter(|(stalled_at, _)| *stalled_at == position);
            let behind = (position < primary.flushed).then(|| stalled.unwrap_or((position, at)));
            let reply_forced = before.is_some_and(|before| before.reply_forced);
            let counts = names.contains(&SyncName::from(sender.application_name.as_str()));
            let reply_overdue = counts
                && behind.is_none()
                && !reply_forced
                && has_not_replied_for(sender, STANDBY_REPLY_TIMEOUT) == Some(true);
            (
                sender.pid,
                Connection {
                    behind,
                    lost_at: before
                        .and_then(|it| it.lost_at)
                        .filter(|it| *it == position),
                    reply_overdue,
                    reply_forced,
                    unreachable_since: None,
                    checked_since: before.and_then(|before| before.checked_since),
                },
            )
        };
        let connections = primary.walsenders.iter().map(connection).collect();
        let were_all_lost = self.are_all_lost();
        self.connections = connections;
        if !were_all_lost || self.are_all_lost() {
            return;
        }
        for sender in primary
            .walsenders
            .iter()
            .filter(|it| it.state == "streaming")
        {
            let name = SyncName::from(sender.application_name.as_str());
            let Some(connection) = self
                .connections
                .get_mut(&sender.pid)
                .filter(|_| names.contains(&name))
            else {
                continue;
            };
            (connection.behind, connection.lost_at) =
                (connection.behind.map(|(position, _)| (position, at)), None);
        }
    }

    fn are_all_lost(&self) -> bool {
        self.connections.values().all(|it| it.lost_at.is_some())
    }

    /// Called after `observe`.
    pub fn record_losses(
        &mut self,
        primary: &RunningServer,
        commits_wait_since: Option<Instant>,
        at: Instant,
    ) {
        for sender in &primary.walsenders {
            if self.is_unresponsive(sender, commits_wait_since, at)
                && let Some(connection) = self.connections.get_mut(&sender.pid)
            {
                connection.lost_at = connection.behind.map(|(position, _)| position);
            }
        }
    }

    /// Records that the voter behind walsender `pid` has not responded to probes since `since`, and
    /// that `count` of them have failed since its last acknowledgement. Called after `observe`.
    pub fn record_failed_probes(&mut self, pid: u32, (since, count): (Instant, u32), at: Instant) {
        let Some(connection) = self.connections.get_mut(&pid) else {
            return;
        };
        match connection.behind {
            None => connection.unreachable_since = Some(since),
            Some((position, behind_since)) => {
                if count >= FAILED_PROBES_MIN && at >= behind_since + UNREACHABLE_VOTER_TIMEOUT {
                    connection.lost_at = Some(position);
                }
            }
        }
    }

    /// Is the reply of any synchronous standby overdue?
    pub fn has_overdue_reply(&self) -> bool {
        self.connections.values().any(|connection| {
            connection.reply_overdue || connection.unreachable_since > connection.checked_since
        })
    }

    /// Records that WAL was written to force the overdue replies.
    pub fn reply_forced(&mut self) {
        for connection in self.connections.values_mut() {
            connection.reply_forced |= core::mem::take(&mut connection.reply_overdue);
            connection.checked_since = connection.checked_since.max(connection.unreachable_since);
        }
    }

    /// Has the standby stopped acknowledging WAL?
    pub fn is_unresponsive(
        &self,
        sender: &WalSender,
        commits_wait_since: Option<Instant>,
        at: Instant,
    ) -> bool {
        let Some(&Connection {
            behind: Some((_, since)),
            lost_at,
            ..
        }) = self.connections.get(&sender.pid)
        else {
            return false;
        };
        let commits_wait = commits_wait_since
            .is_some_and(|waiting| at >= waiting.max(since) + BLOCKED_COMMIT_TIMEOUT);
        let wal_waits = at >= since + UNACKNOWLEDGED_WAL_TIMEOUT
            && has_not_replied_for(sender, UNACKNOWLEDGED_WAL_TIMEOUT).unwrap_or(true);
        commits_wait || wal_waits || lost_at.is_some()
    }
}

/// The position that the current `synchronous_commit` level waits for.
pub(super) fn acknowledged_lsn(report: &SyncReport, sender: &WalSender) -> Option<Lsn> {
    match report.commit.as_str() {
        "remote_apply" => sender.replayed,
        "remote_write" => sender.written,
        _ => sender.flushed,
    }
}

/// Returns `None` if the server is too old to report reply times.
fn has_not_replied_for(sender: &WalSender, time: Duration) -> Option<bool> {
    sender.replied_ms_ago.map(|ago| ago >= millis(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A primary at 1000 whose synchronous standby is at `standby` and replied `replied_s` seconds
    /// ago.
    fn primary(standby: u64, replied_s: u64) -> RunningServer {
        let sender = WalSender {
            application_name: "b".into(),
            pid: 7,
            state: "streaming".into(),
            flushed: Some(Lsn(standby)),
            replied_ms_ago: Some(replied_s * 1000),
            ..WalSender::default()
        };
        let sync = SyncReport {
            names: "b".into(),
            ..SyncReport::default()
        };
        RunningServer {
            flushed: Lsn(1000),
            walsenders: vec![sender],
            sync,
            ..RunningServer::default()
        }
    }
    fn at(s: u64) -> Instant {
        Instant::from_millis(s * 1000)
    }

    #[test]
    fn a_caught_up_standby_is_probed_once_and_stays_responsive() {
        let mut tracker = Responsiveness::default();
        let mut observe = |standby, replied_s, s| {
            let primary = primary(standby, replied_s);
            tracker.observe(&primary, at(s));
            let is_unresponsive = tracker.is_unresponsive(&primary.walsenders[0], None, at(s));
            let is_overdue = tracker.has_overdue_reply();
            if is_overdue {
                tracker.reply_forced();
            }
            (is_overdue, is_unresponsive)
        };
        assert_eq!(observe(1000, 14, 14), (false, false));
        assert_eq!(observe(1000, 15, 15), (true, false));
        assert_eq!(observe(1000, 0, 16), (false, false), "the standby replied");
        assert_eq!(
            observe(1000, 3600, 3616),
            (false, false),
            "one forced reply is enough"
        );
        assert_eq!(observe(900, 3600, 3617), (false, false), "WAL was written");
        assert_eq!(observe(900, 3604, 3621), (false, false));
        assert_eq!(observe(900, 3605, 3622), (false, true));
        assert_eq!(
            observe(950, 0, 3623),
            (false, false),
            "the standby makes progress"
        );
    }

    #[test]
    fn an_unreachable_voter_is_lost_only_if_it_leaves_wal_unacknowledged() {
        let mut tracker = Responsiveness::default();
        let mut observe = |standby, failed_probes, s| {
            let primary = primary(standby, 0);
            tracker.observe(&primary, at(s));
            tracker.record_failed_probes(7, (at(10), failed_probes), at(s));
            let is_overdue = tracker.has_overdue_reply();
            tracker.reply_forced();
            let is_unresponsive = tracker.is_unresponsive(&primary.walsenders[0], None, at(s));
            (is_overdue, is_unresponsive)
        };
        assert_eq!(observe(1000, 1, 10), (true, false));
        assert_eq!(observe(1000, 9, 15), (false, false), "it has replied");
        assert_eq!(observe(900, 9, 16), (false, false), "WAL was just written");
        assert_eq!(observe(900, 1, 17), (false, false));
        assert_eq!(observe(900, 2, 18), (false, true));
    }

    #[test]
    fn a_lost_standby_returns_only_when_it_advances() {
        let mut tracker = Responsiveness::default();
        let mut is_lost = |standby, waiting_since, now_s| {
            let primary = primary(standby, 0);
            tracker.observe(&primary, at(now_s));
            tracker.record_losses(&primary, waiting_since, at(now_s));
            tracker.is_unresponsive(&primary.walsenders[0], waiting_since, at(now_s))
        };
        assert!(!is_lost(900, Some(at(10)), 10));
        assert!(is_lost(900, Some(at(10)), 11));
        assert!(is_lost(900, None, 12));
        assert!(!is_lost(950, None, 13));
    }

    #[test]
    fn after_an_isolation_the_standbys_need_not_respond_at_the_same_moment() {
        let mut tracker = Responsiveness::default();
        let mut is_lost = |other, now_s| {
            let mut primary = primary(900, 0);
            primary.walsenders.push(WalSender {
                pid: 8,
                flushed: Some(Lsn(other)),
                ..WalSender::default()
            });
            tracker.observe(&primary, at(now_s));
            tracker.record_losses(&primary, Some(at(10)), at(now_s));
            tracker.is_unresponsive(&primary.walsenders[0], Some(at(10)), at(now_s))
        };
        assert!(!is_lost(900, 10) && is_lost(900, 11));
        assert!(!is_lost(1000, 12) && is_lost(1000, 13));
    }

    #[test]
    fn commits_do_not_wait_long_for_a_stalled_standby() {
        let (mut tracker, primary) = (Responsiveness::default(), primary(900, 0));
        tracker.observe(&primary, at(10));
        let unresponsive = |waiting_s, now_s| {
            tracker.is_unresponsive(&primary.walsenders[0], Some(at(waiting_s)), at(now_s))
        };
        assert!(!unresponsive(9, 10) && unresponsive(9, 11));
        assert!(!unresponsive(11, 11) && unresponsive(11, 12));
    }
}
