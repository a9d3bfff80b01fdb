//! Validates the requests that begin and end a restore.

use super::restore_phases::{reverting, with_intact_standby};
use super::upgrade_state::report;
use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::{format, vec};
use pgherd_types::{
    Cluster, Keep, Member, MemberName, Restore, RestoreEnding, RestorePhase, RestoreTarget,
    Settings, Stage, SyncMode,
};

const WITHOUT_KEPT: &str = "with --keep none, the current data survives only in the repository";

pub(super) fn begin(
    cluster: &Cluster,
    settings: &Settings,
    leader: &Member,
    (target, keep, check_only): (&RestoreTarget, &Keep, bool),
) -> Result<Restore, String> {
    if settings.pause {
        return Err("maintenance mode is on; hint: run pgherd resume first".to_owned());
    }
    if settings.standby_cluster.is_some() {
        return Err("a standby cluster cannot be restored; hint: restore its source".to_owned());
    }
    if let Some(member) = cluster.members.values().find(|it| it.doc.backup.is_none()) {
        return Err(format!(
            "{} has no backup section, or runs an older pgherd; hint: configure it, and restart its agent",
            member.name
        ));
    }
    Ok(Restore {
        target: target.clone(),
        check_only,
        leader: leader.name.clone(),
        kept: kept(cluster, settings, leader, keep)?,
        ..Restore::default()
    })
}

/// A revert promotes the kept standby, so by default it is one that may be promoted.
fn kept(
    cluster: &Cluster,
    settings: &Settings,
    leader: &Member,
    keep: &Keep,
) -> Result<Option<MemberName>, String> {
    let standbys = || cluster.members.values().filter(|it| it.name != leader.name);
    let mut streaming =
        standbys().filter(|it| it.doc.replication_state.as_deref() == Some("streaming"));
    let kept = match keep {
        Keep::None => return Ok(None),
        Keep::Member(name) => streaming
            .find(|it| it.name == *name)
            .ok_or_else(|| format!("{name} is not a streaming standby; hint: see pgherd list"))?,
        Keep::Default => streaming
            .rfind(|it| it.doc.tags.allows_promotion())
            .ok_or_else(|| {
                format!("no streaming standby that may be promoted can keep the current data; hint: add one, or use --into; {WITHOUT_KEPT}")
            })?,
    };
    let is_strict = settings.sync_mode() != SyncMode::Off && settings.sync.strict;
    if is_strict && standbys().all(|it| it.name == kept.name || it.doc.tags.nosync) {
        return Err(format!(
            "commits would wait for {}, which stays stopped until --finish; hint: disable synchronous_mode_strict for the restore; {WITHOUT_KEPT}",
            kept.name
        ));
    }
    Ok(Some(kept.name.clone()))
}

pub(super) fn end(
    cluster: &Cluster,
    id: u64,
    restore: &Restore,
    ending: RestoreEnding,
) -> Result<Restore, String> {
    let (phase, to_intact) = (restore.phase, with_intact_standby(cluster, id, restore));
    match ending {
        RestoreEnding::Finish if phase == RestorePhase::Unconfirmed => Ok(Restore {
            phase: RestorePhase::Done,
            ..restore.clone()
        }),
        RestoreEnding::Finish => Err(format!(
            "cannot finish the restore in phase {}; hint: wait for the phase unconfirmed",
            phase.as_str()
        )),
        _ if phase.can_abort() => Ok(Restore {
            phase: RestorePhase::Aborted,
            errors: vec!["an operator has aborted the restore".to_owned()],
            ..restore.clone()
        }),
        RestoreEnding::Revert if to_intact.kept.is_some() => to_kept(cluster, id, &to_intact),
        RestoreEnding::Revert | RestoreEnding::RevertFromRepository => {
            from_repository(cluster, restore)
        }
    }
}

fn to_kept(cluster: &Cluster, id: u64, restore: &Restore) -> Result<Restore, String> {
    let kept = restore.kept.as_ref().unwrap_or(&restore.leader);
    let is_at_work = restore.phase == RestorePhase::Reverting && restore.leader == *kept;
    if is_at_work && cluster.members.contains_key(kept) {
        return Ok(restore.clone());
    }
    match report(cluster, id, kept).map(|it| it.stage) {
        Some(Stage::Stopped) => Ok(reverting(restore, kept)),
        _ => Err(format!(
            "{kept} is down, or no longer has the previous data; hint: start it, or add --from-repository"
        )),
    }
}

/// The kept standby is overwritten only if no other member is left.
fn from_repository(cluster: &Cluster, restore: &Restore) -> Result<Restore, String> {
    if (restore.findings.as_ref()).is_none_or(|it| it.current_backup.is_none()) {
        return Err("the repository cannot recover the previous data, because of a gap in its WAL; hint: use the kept standby".to_owned());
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
