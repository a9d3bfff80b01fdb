//! A leader whose WAL reaches no standby, although it reaches the DCS, as behind an MTU black hole.
//!
//! Outside strict mode its commits continue without standbys. In strict mode they would wait until
//! the link is repaired, so the leader steps down. That requires two standbys that keep replying
//! without receiving WAL: the fault is then on the leader's side, and the successor has a standby.
//! A standby that hangs on its own disk does not reply. With a single standby, the successor would
//! need the same link for its own commits.

use crate::View;
use crate::leader::step_down::{Cause, step_down};
use crate::verdict::Verdict;
use pgherd_types::{Instant, RunningServer};

/// The leader's next step. `None` while the link works, or if no member can take over.
pub fn step_down_if_blocked(view: &View, primary: &RunningServer, now: Instant) -> Option<Verdict> {
    let settings = &view.settings;
    if !settings.sync.strict || !view.failover_keeps_all_commits() {
        return None;
    }
    view.sync.commits_wait_since()?;
    let observed_at = view.postgres.when()?;
    let since = view.sync.wal_undelivered_since(primary, observed_at)?;
    // The other half remains for the failover.
    let limit = (settings.ttl / 2).max(settings.early_failover_timeout);
    (observed_at >= since + limit)
        .then(|| step_down(view, Cause::FailedLink, now))
        .flatten()
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use pgherd_types::{Instant, Lsn, SyncMode, WalSender};

    /// A leader whose commit has waited since `since_ms`, at which its standbys stopped advancing.
    fn blocked(is_strict: bool, since_ms: u64, replied_ms_ago: [u64; 2]) -> Case {
        let sender = |(name, (pid, replied_ms_ago)): (&str, (u32, u64))| WalSender {
            application_name: name.into(),
            state: "streaming".into(),
            pid,
            written: Some(Lsn(1000)),
            flushed: Some(Lsn(1000)),
            replayed: Some(Lsn(1000)),
            replied_ms_ago: Some(replied_ms_ago),
            ..WalSender::default()
        };
        let senders = ["b", "c"].into_iter().zip((1..).zip(replied_ms_ago));
        let mut case = primary()
            .with_sync_standbys(SyncMode::Quorum, 1, &["b", "c"])
            .with_view(|view| view.settings.sync.strict = is_strict)
            .with_server(|server| {
                server.flushed = Lsn(9000);
                server.walsenders = senders.map(sender).collect();
                server.sync.commit = "on".into();
                server.sync.names = "ANY 1 (b,c)".into();
                server.sync.waiting = vec![(7, "then".into())];
            })
            .peers(vec![("b", responded(1000)), ("c", responded(1000))]);
        case.view.read(case.cluster.clone().into(), case.now);
        let mut earlier = case.postgres.clone();
        earlier.observed_at = Instant::from_millis(since_ms);
        case.view
            .apply(crate::Observation::Postgres(earlier.into()), case.now);
        case
    }

    #[test]
    fn a_strict_leader_whose_wal_reaches_no_standby_steps_down() {
        let outcome = |case: Case| {
            let (view, now) = case.build();
            let decision = crate::decide(&view, now);
            format!("{}: {}", name_of(&decision.role), decision.reason.id())
        };
        assert_eq!(
            outcome(blocked(true, 45_000, [4000, 4000])),
            "Stop Immediate: SteppingDownFailedLink"
        );
        for stays in [
            blocked(true, 46_000, [4000, 4000]),
            blocked(true, 45_000, [4000, 15_000]),
            blocked(false, 45_000, [4000, 4000]),
        ] {
            assert_eq!(outcome(stays), "Hold: LeaderWithLock");
        }
    }
}
