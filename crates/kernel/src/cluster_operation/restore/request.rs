//! Validates the requests that begin and end a restore.

use super::phases::{reverting, with_intact_standby};
use crate::cluster_operation::preconditions::require_idle;
use alloc::boxed::Box;
use alloc::vec;
use pgherd_types::{
    Cluster, ClusterOperation, Ending, Keep, Member, MemberName, RecoveryEnd, Restore,
    RestorePhase, RestoreTarget, Result, Settings, Stage, bail, err,
};

const WITHOUT_KEPT: &str = "with --keep none, the current data survives only in the repository";

pub(crate) fn begin(
    cluster: &Cluster,
    settings: &Settings,
    (target, keep, check_only): (&RestoreTarget, &Keep, bool),
) -> Result<Restore> {
    // A restore can correct another one. It also replaces a member change that has no leader to end it.
    let is_replaceable = |key: &ClusterOperation| {
        key.restore().is_some() || (key.member_change().is_some() && cluster.leader.is_none())
    };
    if !cluster.active_operation().is_some_and(is_replaceable) {
        require_idle(cluster)?;
    }
    if settings.pause {
        bail!("maintenance mode is on", hint = "run pgherd resume first");
    }
    if settings.standby_cluster.is_some() {
        bail!(
            "a standby cluster cannot be restored",
            hint = "restore its source"
        );
    }
    if let Some(member) = cluster.members.values().find(|it| it.doc.backup.is_none()) {
        bail!(
            "{} has no backup section, or runs an older pgherd",
            member.name,
            hint = "configure it, and restart its agent"
        );
    }
    let (primary, active) = (
        cluster.running_primary(),
        cluster.restore().filter(|it| !it.phase.has_ended()),
    );
    let is_older = |member: &&Member| {
        member
            .doc
            .backup
            .as_ref()
            .is_some_and(|it| !it.knows_all_restores)
    };
    if let Some(member) = cluster.members.values().find(is_older)
        && (primary.is_none() || active.is_some() || target.end == RecoveryEnd::Latest)
    {
        bail!(
            "{} runs an older pgherd, which cannot take part in this restore",
            member.name,
            hint = "upgrade its agent"
        );
    }
    let leader = primary
        .or(cluster.members.values().next())
        .ok_or("no member is running")?;
    let new = Restore {
        phase: match primary.is_none() && !check_only {
            true => RestorePhase::Stopping,
            false => RestorePhase::Checking,
        },
        target: target.clone(),
        check_only,
        leader: leader.name.clone(),
        without_primary: primary.is_none(),
        ..Restore::default()
    };
    match (active, primary, keep) {
        (Some(active), ..) => correction(cluster, active, new),
        (None, Some(_), _) => Ok(Restore {
            kept: kept(cluster, settings, leader, keep)?,
            ..new
        }),
        (None, None, Keep::Member(_)) => bail!(
            "without a primary, every member keeps its data",
            hint = "omit --keep"
        ),
        (None, None, _) => Ok(Restore {
            keeps_all: *keep == Keep::Default,
            ..new
        }),
    }
}

/// A second restore corrects the target of an unconfirmed one, or takes over from a member that was
/// lost during one that cannot be reverted. What was kept remains so.
fn correction(cluster: &Cluster, active: &Restore, mut new: Restore) -> Result<Restore> {
    let is_orphaned = !active.is_revertible() && !cluster.members.contains_key(&active.leader);
    match (active.phase, new.without_primary) {
        (RestorePhase::Unconfirmed, false) => {
            // These targets would otherwise be looked up in the restored history.
            if matches!(new.target.end, RecoveryEnd::Latest | RecoveryEnd::Lsn(_)) {
                new.target.timeline = new
                    .target
                    .timeline
                    .or(active.shutdown.map(|it| it.timeline));
            }
        }
        (RestorePhase::Unconfirmed, true) if !active.is_revertible() => {}
        (RestorePhase::Restoring, true) if is_orphaned => {}
        _ => bail!(
            "a restore is in progress, and no primary serves its data",
            hint = "wait for it, or run pgherd restore --finish or --revert"
        ),
    }
    if let Some(kept) = active
        .kept
        .as_ref()
        .filter(|it| !cluster.members.contains_key(*it))
    {
        bail!(
            "{kept}, which keeps the previous data, is down",
            hint = "start it, or run pgherd restore --finish"
        );
    }
    Ok(Restore {
        kept: active.kept.clone(),
        keeps_all: active.keeps_all,
        abandoned_timeline: active.timeline.max(active.abandoned_timeline),
        corrected: Some(Box::new(Restore {
            ended_correction: None,
            ..active.clone()
        })),
        ..new
    })
}

/// A revert promotes the kept standby, so by default it is one that may be promoted.
fn kept(
    cluster: &Cluster,
    settings: &Settings,
    leader: &Member,
    keep: &Keep,
) -> Result<Option<MemberName>> {
    let standbys = || cluster.other_members(&leader.name);
    let mut streaming = standbys().filter(|it| it.doc.is_streaming() && !it.doc.delays_replay);
    let kept = match keep {
        Keep::None => return Ok(None),
        Keep::Member(name) => streaming.find(|it| it.name == *name).ok_or_else(|| {
            err!("{name} is not a streaming standby, or its replay is delayed or paused")
                .with_hints(cluster.suggest_member(name.as_str()))
                .or_hint("see pgherd list")
        })?,
        Keep::Default => streaming
            .rfind(|it| it.doc.tags.allows_promotion())
            .ok_or_else(|| {
                err!(
                    "no streaming standby that may be promoted and is not delayed can keep the current data",
                    hint = "add one, or use --into; {WITHOUT_KEPT}"
                )
            })?,
    };
    if settings.is_strict()
        && standbys().all(|it| it.name == kept.name || !it.doc.tags.allows_sync())
    {
        bail!(
            "commits would wait for {}, which stays stopped until --finish",
            kept.name,
            hint = "disable synchronous_mode_strict for the restore; {WITHOUT_KEPT}"
        );
    }
    Ok(Some(kept.name.clone()))
}

pub(super) fn end(cluster: &Cluster, restore: &Restore, ending: Ending) -> Result<Restore> {
    let (phase, to_intact) = (restore.phase, with_intact_standby(cluster, restore));
    match ending {
        Ending::Confirm if phase == RestorePhase::Unconfirmed => Ok(Restore {
            phase: RestorePhase::Done,
            ..restore.clone()
        }),
        Ending::Confirm => bail!(
            "cannot finish the restore in phase {}",
            phase.as_str(),
            hint = "wait for the phase unconfirmed"
        ),
        _ if phase.can_abort() => Ok(Restore {
            phase: RestorePhase::Aborted,
            errors: vec![err!("an operator has aborted the restore")],
            ..restore.clone()
        }),
        Ending::Abort => bail!("the restore has changed data", hint = "revert it"),
        Ending::Revert if to_intact.kept.is_some() => to_kept(cluster, &to_intact),
        _ if !restore.is_revertible() => bail!(
            "there is no working data to return to",
            hint = "run pgherd restore again, with another target"
        ),
        Ending::Revert | Ending::RevertFromRepository => from_repository(cluster, restore),
    }
}

fn to_kept(cluster: &Cluster, restore: &Restore) -> Result<Restore> {
    let kept = restore.kept.as_ref().unwrap_or(&restore.leader);
    let is_at_work = restore.phase == RestorePhase::Reverting && restore.leader == *kept;
    if is_at_work && cluster.members.contains_key(kept) {
        return Ok(restore.clone());
    }
    match cluster.progress_of(kept).map(|it| it.stage) {
        Some(Stage::Stopped) => Ok(reverting(restore, kept)),
        _ => bail!(
            "{kept} is down, or no longer has the previous data",
            hint = "start it, or add --from-repository"
        ),
    }
}

/// The kept standby is overwritten only if no other member is left.
fn from_repository(cluster: &Cluster, restore: &Restore) -> Result<Restore> {
    if (restore.findings.as_ref()).is_none_or(|it| it.current_backup.is_none()) {
        bail!(
            "the repository cannot recover the previous data, because of a gap in its WAL",
            hint = "use the kept standby"
        );
    }
    let leader = cluster.leader.as_ref().map(|key| &key.name);
    let rank = |member: &&Member| {
        (
            restore.kept.as_ref() != Some(&member.name),
            leader == Some(&member.name),
            member.doc.tags.allows_promotion(),
            member.name == restore.leader,
        )
    };
    let members = cluster.members.values();
    let worker = members
        .filter(|it| it.doc.backup.is_some())
        .max_by_key(rank);
    let worker = worker.ok_or("no member with a backup section is running")?;
    Ok(Restore {
        kept: restore.kept.clone().filter(|it| *it != worker.name),
        ..reverting(restore, &worker.name)
    })
}
