//! Handles a data directory that has diverged from the leader's history. It is rewound or
//! reinitialized if the configuration allows that, and otherwise left unchanged and reported.
//!
//! 1. If a rewind is allowed, the agent waits for a checkpoint on the leader and runs `pg_rewind`.
//! 2. After three failures it reinitializes the member if `remove_data_directory_on_rewind_failure`
//!    is set, and otherwise retries with a backoff of up to 30 s.
//! 3. If `pg_rewind` cannot be used, `remove_data_directory_on_diverged_timelines` allows an
//!    immediate reinitialization.
//!
//! The limit counts attempts, not time, because one attempt can spend half an hour archiving WAL.
//! Retries are harmless: the cause is often on the leader (a password, a missing role), and
//! `pg_rewind` has then changed nothing. A directory is never rewound as a precaution, since that
//! copies the leader's configuration files and needs superuser privileges.
//!
//! A partially rewound directory is never started, even if it is the last one in the cluster. The
//! rewind cannot be repeated if the leader's timeline has changed, or if the machine has crashed in
//! the meantime, since files whose contents were lost could look intact. Such a directory has
//! nothing left to protect. Unless `use_pg_rewind` is `false`, it is reinitialized regardless of
//! the other two settings: after three failures, or immediately if the rewind cannot be repeated.
//!
//! A timeline that the leader does not have is discarded only if it has no commit. If it also has
//! the ID of one of the leader's timelines, `pg_rewind` cannot find the fork. It has nothing to
//! protect either, and is reinitialized under the same condition.
//!
//! No policy discards protected commits that the leader lacks ([`crate::lineage::protected`]).
//!
//! The leader lists the last eight timelines that may be rewound by default in the `status` key,
//! because an old primary may return several failovers later.
//!
//! A former primary stays stopped until the leader has finished its promotion and `history` is
//! complete. A running standby is judged by the timeline of its newest WAL, because its control
//! file can show an older one. The keys in etcd are not all updated together, so a standby is
//! stopped only if information that is at least 1 s newer confirms the divergence.

use crate::lineage::divergence::{has_no_acknowledged_commit, is_covered_by_policy};
use crate::lineage::origin::comparison;
use crate::lineage::protected::has_unaccepted_loss;
use crate::replica::source::Source;
use crate::state::lineage::Diverged;
use crate::state::update::ViewUpdate;
use crate::steps::{release_once, start_unless_failing};
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::borrow::ToOwned;
use core::time::Duration;
use pgherd_types::{
    Cluster, ControlData, Error, Instant, Member, MemberName, Operation, Upstream, err,
};

/// Failed `pg_rewind` attempts after which the member may be reinitialized.
const REWINDS_MAX: u32 = 3;
/// `history` and the member keys are not written atomically, so a read can see an inconsistent
/// state. A running server is stopped only if its divergence is still observed after this delay.
const DIVERGENCE_CONFIRMATION_DELAY: Duration = Duration::from_secs(1);
/// Neither a rewind nor a reinitialization is both allowed and possible.
fn manual_reinit_required() -> Error {
    err!(
        "automatic rewind is disabled or not possible",
        hint = "save any data you need, then run pgherd reinit"
    )
}

fn unknown_timeline() -> Error {
    err!(
        "the leader does not have this timeline, so this may be the only copy of its commits and \
         it is not rewound or reinitialized automatically",
        hint = "to discard the data, run pgherd reinit"
    )
}

fn protected_commits() -> Error {
    err!(
        "the leader lacks WAL that a failover should have kept, so this may be the \
         only copy of acknowledged commits and it is not rewound or reinitialized automatically",
        hint = "save any data you need, then accept the loss with pgherd reinit"
    )
}

const NO_SOURCE: &str = "waiting for a running member to clone from";
const NO_LEADER_ADDRESS: &str = "waiting for the leader to publish its address";

/// A running server appears to have diverged. It is stopped once later observations confirm that.
pub fn stop_once_confirmed(view: &View, found: Diverged, now: Instant) -> Verdict {
    let since = view
        .lineage
        .suspected()
        .filter(|(before, _)| before.is_same(&found))
        .map_or(now, |(_, since)| *since);
    let fresh_from = since + DIVERGENCE_CONFIRMATION_DELAY;
    if view.cluster.when() >= Some(fresh_from) && view.postgres.when() >= Some(fresh_from) {
        let stop = Operation::FAST_STOP;
        let update = ViewUpdate::Diverged(found.clone());
        return start_unless_failing(view, now, stop, Reason::Diverged(found)).with_update(update);
    }
    suspected(found)
}

/// Records a suspected divergence, to be checked again.
pub fn suspected(found: Diverged) -> Verdict {
    let suspicion = ViewUpdate::SuspectsDivergence(found.clone());
    Verdict::hold(Reason::CheckingDivergence(found)).with_update(suspicion)
}

/// Records and reports the divergence without acting on it.
pub fn report(found: Diverged) -> Verdict {
    let update = ViewUpdate::Diverged(found.clone());
    Verdict::hold(Reason::Diverged(found)).with_update(update)
}

/// Records the divergence and releases the leader lock.
pub fn release(view: &View, found: Diverged, now: Instant) -> Verdict {
    let update = ViewUpdate::Diverged(found.clone());
    release_once(view, now, None, Reason::Diverged(found)).with_update(update)
}

/// `pg_rewind` was interrupted. PostgreSQL must not be started until a rewind has completed.
pub fn half_rewound(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    now: Instant,
) -> Verdict {
    let text = "diverged: pg_rewind was interrupted, and the data directory is unusable until it \
                is rewound again or reinitialized";
    let timeline = control.checkpoint_timeline;
    let found = |leader_timeline| Diverged {
        timeline,
        leader_timeline,
        end: None,
        text: text.to_owned(),
        remark: None,
    };
    if view.leads(now) || view.key_is_ours() {
        return release(view, found(timeline), now);
    }
    match cluster
        .leader_member()
        .filter(|_| view.dcs_lost_since.is_none())
    {
        Some(leader) if leader.name != view.me.name => {
            let found = found(leader.doc.timeline.unwrap_or(timeline));
            diverged(view, cluster, leader, control, found, now)
        }
        _ => report(found(timeline)),
    }
}

/// A data directory with a duplicate timeline ID is never started, so it cannot win an election.
/// `None` if it can be compared with another leader, which may lead to its reinitialization.
pub fn duplicate(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    now: Instant,
) -> Option<Verdict> {
    let found = Diverged {
        timeline: control.wal_timeline(),
        leader_timeline: control.wal_timeline(),
        end: None,
        text: "diverged: the timeline of this node has the ID of another one of the cluster"
            .to_owned(),
        remark: Some(err!(
            "it is not started, because its promotion would lose the cluster's commits",
            hint = "start another member and run pgherd reinit, or see \"Duplicate timeline IDs\" in \
                    the manual"
        )),
    };
    if view.leads(now) || view.key_is_ours() {
        return Some(release(view, found, now));
    }
    let has_leader = cluster.other_leader(&view.me.name).is_some() && view.dcs_lost_since.is_none();
    (!has_leader).then(|| report(found))
}

/// Rewinds or reinitializes a diverged data directory if the configuration allows it.
pub fn diverged(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    control: &ControlData,
    found: Diverged,
    now: Instant,
) -> Verdict {
    let policy = view.settings.rewind;
    let compared = comparison(view, leader).unwrap_or_default();
    let is_foreign = compared.has_duplicate_id
        || control.has_duplicate_timeline
        || !is_covered_by_policy(cluster, &found);
    let protection = match is_foreign {
        true => Some(unknown_timeline()),
        false => has_unaccepted_loss(view, cluster, &found).then(protected_commits),
    };
    if protection.is_some() && !compared.is_disposable && !control.rewind_interrupted {
        if !cluster.status_is_leaders && leader.doc.pgherd.is_some() {
            // The leader may be about to declare the timeline abandoned, or the loss accepted.
            let cause = "the leader has not published its status yet";
            return Verdict::hold(Reason::DivergenceUnknown { cause });
        }
        let remark = protection;
        return report(Diverged { remark, ..found });
    }
    let by_default =
        is_foreign || has_no_acknowledged_commit(cluster, &found) || control.rewind_interrupted;
    // A new leader publishes its history before `status`, which records how it took over.
    let may_be_early = view.settings.allows_early_failover()
        && leader.doc.early_failover
        && !cluster.status_is_leaders;
    if policy.use_pg_rewind.is_none() && !by_default && may_be_early {
        let cause = "the leader has not published yet whether it took over in an early failover";
        return Verdict::hold(Reason::DivergenceUnknown { cause })
            .with_update(ViewUpdate::Diverged(found));
    }
    let use_pg_rewind = policy.use_pg_rewind.unwrap_or(by_default);
    let can_rewind = use_pg_rewind && control.rewindable && !compared.has_duplicate_id;
    let ended = view
        .ended
        .as_ref()
        .filter(|ended| matches!(ended.operation, Operation::Rewind { .. }));
    let failed = ended.map_or(0, |ended| ended.failures);
    let rewind_exhausted = !can_rewind || failed >= REWINDS_MAX || control.needs_reinitialization;
    // Neither data directory has anything left to protect.
    let replaces_rewind =
        use_pg_rewind && (control.rewind_interrupted || compared.has_duplicate_id);
    let may_replace = policy.replace_on_divergence
        || replaces_rewind
        || (can_rewind && policy.replace_on_failure);
    if rewind_exhausted && may_replace {
        let Some(source) = Source::choose(view, cluster, false) else {
            let remark = Some(NO_SOURCE.into());
            return report(Diverged { remark, ..found });
        };
        let update = ViewUpdate::Diverged(found.clone());
        let reason = Reason::ReplacingDiverged {
            leader: leader.name.clone(),
            found,
        };
        return start_unless_failing(view, now, source.operation(true), reason).with_update(update);
    }
    if !can_rewind {
        let remark = Some(manual_reinit_required());
        return report(Diverged { remark, ..found });
    }
    match leader.upstream() {
        None => {
            let remark = Some(NO_LEADER_ADDRESS.into());
            report(Diverged { remark, ..found })
        }
        Some(from) => rewind(view, leader, from, found, failed, now),
    }
}

/// Rewinds once the source's control file shows its new timeline. A failing rewind is retried
/// indefinitely, because the cause may be on the source; between attempts the node reports its
/// divergence.
fn rewind(
    view: &View,
    leader: &Member,
    from: Upstream,
    found: Diverged,
    failed: u32,
    now: Instant,
) -> Verdict {
    if leader.doc.checkpoint_pending {
        return Verdict::hold(Reason::AwaitingCheckpoint {
            leader: leader.name.clone(),
        });
    }
    let operation = Operation::Rewind { from };
    if let Some((_, until)) =
        crate::steps::backoff(view, &operation).filter(|(_, until)| now < *until)
        && failed >= REWINDS_MAX
    {
        let cause = view.last_failure().cloned().unwrap_or_default();
        let remark = Some(err!("pg_rewind failed {failed} times", source = cause));
        return report(Diverged { remark, ..found }).again_by(until);
    }
    rewinding(view, operation, leader.name.clone(), found, now)
}

pub fn rewinding(
    view: &View,
    operation: Operation,
    leader: MemberName,
    found: Diverged,
    now: Instant,
) -> Verdict {
    let update = ViewUpdate::Diverged(found.clone());
    start_unless_failing(view, now, operation, Reason::Rewinding { leader, found })
        .with_update(update)
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use pgherd_types::{Cluster, Instant, Lsn, Operation, OperationEnd, Timeline, Upstream};

    /// A stopped former primary whose WAL ends at `end`.
    fn former_primary(switch: u64, end: Option<u64>) -> Case {
        promoted_elsewhere(
            primary()
                .stopped()
                .with_control(|c| c.wal_end = end.map(Lsn)),
            switch,
        )
    }

    #[test]
    fn the_history_in_the_leaders_member_key_takes_precedence() {
        let substituted = |end| {
            may_rewind(former_primary(1000, Some(end))).with_cluster(|cluster| {
                let leader = cluster.members.get_mut(&"b".into()).unwrap();
                leader.doc.history = cluster.history.replace(Vec::new());
            })
        };
        check(
            substituted(1000),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        check(substituted(1001), "Start Rewind", "Rewinding");
    }

    fn may_rewind(case: Case) -> Case {
        case.with_view(|v| v.settings.rewind.use_pg_rewind = Some(true))
    }
    fn rewind_failed(case: Case, times: u32) -> Case {
        let from = Upstream {
            member: "b".into(),
            host: "b".into(),
            port: 5432,
            has_slot: true,
        };
        let mut case = case.ended(
            Operation::Rewind { from },
            OperationEnd::Failed("no WAL".into()),
        );
        let ended = case.view.ended.as_mut().unwrap();
        (ended.failures, ended.at) = (times, Instant::from_millis(1));
        case
    }

    #[test]
    fn a_diverged_data_directory_is_rewound_if_configured_and_possible() {
        let case = || may_rewind(former_primary(1000, Some(1001)));
        check(case(), "Start Rewind", "Rewinding");
        let untouched = check(
            case().with_control(|c| c.rewindable = false),
            "Hold",
            "Diverged",
        );
        assert!(untouched.reason.to_string().contains("pgherd reinit"));
        let unfinished = |c: &mut Cluster| {
            c.members
                .get_mut(&"b".into())
                .unwrap()
                .doc
                .checkpoint_pending = true
        };
        check(
            case().with_cluster(unfinished),
            "Hold",
            "AwaitingCheckpoint",
        );
        check(rewind_failed(case(), 3), "Start Rewind", "Rewinding");
        let just_now = rewind_failed(case(), 3)
            .with_view(|v| v.ended.as_mut().unwrap().at = Instant::from_millis(59_990));
        let decision = check(just_now, "Hold", "Diverged");
        assert!(
            decision.reason.to_string().contains("no WAL"),
            "{}",
            decision.reason
        );
    }

    #[test]
    fn without_use_pg_rewind_only_an_early_failover_is_followed_by_a_rewind() {
        let case = || former_primary(1000, Some(1001));
        check(case(), "Hold", "Diverged");
        let early = || case().with_cluster(|c| c.status.early_failovers = vec![Timeline(1)]);
        check(early(), "Start Rewind", "Rewinding");
        let forbidden = early().with_view(|v| v.settings.rewind.use_pg_rewind = Some(false));
        check(forbidden, "Hold", "Diverged");
    }

    #[test]
    fn the_default_policy_waits_for_the_status_of_the_new_leader() {
        let case = |status_is_leaders| {
            former_primary(1000, Some(1001))
                .with_view(|v| v.settings.sync.mode = pgherd_types::SyncMode::On)
                .with_cluster(|c| {
                    c.status_is_leaders = status_is_leaders;
                    let members = c.members.values_mut();
                    members.for_each(|member| member.doc.early_failover = true);
                })
        };
        check(case(false), "Hold", "DivergenceUnknown");
        check(case(true), "Hold", "Diverged");
    }

    #[test]
    fn a_timeline_that_the_leader_does_not_have_is_never_discarded_automatically() {
        for (ours, leaders) in [(2, 3), (3, 3), (4, 3)] {
            let case = may_rewind(former_primary(1000, Some(5000)))
                .with_view(|v| v.settings.rewind.replace_on_divergence = true)
                .with_control(|c| c.checkpoint_timeline = Timeline(ours))
                .with_member("b", |doc| doc.timeline = Some(Timeline(leaders)));
            let result = pgherd_types::WalComparison {
                has_duplicate_id: ours == leaders,
                is_disposable: false,
            };
            let decision = check(compared(case, result), "Hold", "Diverged");
            assert!(decision.reason.to_string().contains("pgherd reinit"));
        }
    }

    #[test]
    fn a_timeline_that_was_trimmed_from_the_history_is_left_to_postgresql() {
        let case = may_rewind(former_primary(1000, Some(1000))).with_cluster(|c| {
            c.history.as_mut().unwrap()[0].timeline = Timeline(2);
            c.members.get_mut(&"b".into()).unwrap().doc.timeline = Some(Timeline(3));
        });
        check(case, "Start StartReplica", "StartingAsSecondary");
    }

    #[test]
    fn postgresql_is_not_started_after_an_interrupted_rewind() {
        let interrupted =
            |case: Case| may_rewind(case.stopped().with_control(|c| c.rewind_interrupted = true));
        check(interrupted(replica()), "Start Rewind", "Rewinding");
        check(interrupted(replica().unlocked()), "Hold", "Diverged");
        check(interrupted(primary()), "Release", "Diverged");
        check(
            interrupted(replica()).with_view(|v| v.settings.rewind.use_pg_rewind = Some(false)),
            "Hold",
            "Diverged",
        );
    }

    #[test]
    fn an_interrupted_rewind_that_cannot_be_repeated_causes_a_reinitialization() {
        let interrupted = || {
            may_rewind(
                replica()
                    .stopped()
                    .with_control(|c| c.rewind_interrupted = true),
            )
        };
        let unrepeatable = |case: Case| case.with_control(|c| c.needs_reinitialization = true);
        check(
            unrepeatable(interrupted()),
            "Start Clone",
            "ReplacingDiverged",
        );
        check(rewind_failed(interrupted(), 2), "Start Rewind", "Rewinding");
        check(
            rewind_failed(interrupted(), 3),
            "Start Clone",
            "ReplacingDiverged",
        );
        let rewind_disabled = unrepeatable(interrupted())
            .with_view(|v| v.settings.rewind.use_pg_rewind = Some(false));
        check(rewind_disabled, "Hold", "Diverged");
    }

    #[test]
    fn the_message_does_not_grow_with_repeated_failures() {
        let (mut view, mut now) = may_rewind(former_primary(1000, Some(1001))).build();
        let mut texts = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let decision = crate::decide(&view, now);
            texts.insert(decision.reason.to_string().len());
            view.dispatched(&decision, now);
            now.mono = decision.decide_again_at;
            if let Some(running) = &view.operation {
                let (id, end) = (
                    running.id,
                    OperationEnd::Failed(format!("no WAL; {}", decision.reason).into()),
                );
                view.apply(crate::Observation::OperationFinished { id, end }, now);
            }
        }
        assert!(texts.last() < Some(&1000), "{texts:?}");
    }

    #[test]
    fn a_diverged_data_directory_is_reinitialized_only_if_configured() {
        let on_failure =
            |case: Case| case.with_view(|v| v.settings.rewind.replace_on_failure = true);
        let always =
            |case: Case| case.with_view(|v| v.settings.rewind.replace_on_divergence = true);
        let case = || may_rewind(former_primary(1000, Some(1001)));
        check(on_failure(case()), "Start Rewind", "Rewinding");
        check(
            on_failure(rewind_failed(case(), 3)),
            "Start Clone",
            "ReplacingDiverged",
        );
        check(
            always(former_primary(1000, Some(1001))),
            "Start Clone",
            "ReplacingDiverged",
        );
        check(
            on_failure(former_primary(1000, Some(1001))),
            "Hold",
            "Diverged",
        );
        let all_starting = |c: &mut Cluster| {
            for member in c.members.values_mut() {
                member.doc.state = "starting".into();
            }
        };
        let waits = check(
            always(former_primary(1000, Some(1001))).with_cluster(all_starting),
            "Hold",
            "Diverged",
        );
        assert!(waits.reason.to_string().contains(super::NO_SOURCE));
    }

    #[test]
    fn a_timeline_without_acknowledged_commits_is_rewound_by_default() {
        let case = former_primary(1000, Some(5000))
            .with_control(|c| c.checkpoint_timeline = Timeline(2))
            .with_member("b", |doc| doc.timeline = Some(Timeline(3)))
            .with_cluster(|c| c.status.abandoned_timelines = vec![Timeline(2)]);
        check(case, "Start Rewind", "Rewinding");
    }
}
