//! Could the loss of the primary lose acknowledged commits?

use super::observed::{Observed, ObservedMember, Pause, names};
use crate::size;
use pgherd_api::summary::{Answer, Level, Verdict};
use pgherd_kernel::sync::have_all_commits;
use pgherd_types::{LocalCommits, Role, SyncMode, UpgradePhase};

pub fn verdict(observed: &Observed, local_commits: &[LocalCommits]) -> Verdict {
    let planned = |answer, text| Verdict::new(Level::Ok, answer, text);
    let phase = match observed.planned_pause() {
        None => return of_replication(observed, local_commits),
        Some(Pause::Restore) => {
            return planned(Answer::Yes, "the restore discards commits on request");
        }
        Some(Pause::Upgrade(upgrade)) => upgrade.phase,
    };
    match phase {
        UpgradePhase::Reverting => planned(
            Answer::Yes,
            "the revert discards all commits since the upgrade",
        ),
        _ => planned(Answer::Unknown, "the major upgrade has stopped the members"),
    }
}

fn of_replication(observed: &Observed, local_commits: &[LocalCommits]) -> Verdict {
    let settings = &observed.status.settings;
    if settings.sync_mode() == SyncMode::Off {
        return asynchronous(observed);
    }
    let at_risk = |text: &str| Verdict::new(Level::Warning, Answer::Yes, text);
    let safe = |text: &str| Verdict::new(Level::Ok, Answer::No, text);
    match local_commits {
        [] => {}
        [unknown @ LocalCommits::Unknown] => {
            return Verdict::new(Level::Warning, Answer::Unknown, unknown.to_string());
        }
        [only] => return at_risk(&only.to_string()),
        [first, ..] => {
            return at_risk(&format!(
                "{first}; `pgherd doctor` lists more such settings"
            ));
        }
    }
    let survivors = survivors(observed);
    let key = observed.sync_key();
    let is_complete = key.is_some_and(|key| {
        let names = survivors.iter().map(|member| (&member.key.name).into());
        have_all_commits(key, &names.collect())
    });
    if let Some(doubt) = doubt(observed, &survivors).filter(|_| is_complete) {
        return Verdict::new(Level::Warning, Answer::Unknown, doubt);
    }
    if let Some(standby) = streams_without_agent(observed).filter(|_| !is_complete) {
        let text = format!(
            "the synchronous standby {standby} is streaming, but cannot be promoted while its agent \
             does not respond"
        );
        return Verdict::new(Level::Warning, Answer::Unknown, text);
    }
    let listed = names(survivors).join(", ");
    match observed.serving_leader() {
        Some(_) if is_complete => safe(&format!("commits are replicated synchronously ({listed})")),
        None if is_complete => safe(&format!(
            "every acknowledged commit is available ({listed})"
        )),
        Some(_) if !listed.is_empty() => at_risk(&format!(
            "a quorum standby is unavailable, and may have commits that {listed} lacks"
        )),
        Some(leader) if settings.sync.strict && leader.commits_alone() => at_risk(
            "commits continue without a standby despite strict mode, and exist only on the \
             primary until a standby is synchronous again",
        ),
        Some(_) if settings.sync.strict => at_risk(
            "no synchronous standby is available; new commits wait, but only the primary is \
             known to have the earlier ones",
        ),
        Some(leader) if awaits_standby(observed, leader) => at_risk(
            "no synchronous standby is available; commits wait until it returns, is replaced or \
             is dropped",
        ),
        Some(_) => {
            at_risk("no synchronous standby is available, so commits may exist only on the primary")
        }
        None => at_risk(
            "no member that is known to have every commit is available; a manual failover or a \
             recovery of the store can lose data",
        ),
    }
}

fn streams_without_agent<'a>(observed: &'a Observed) -> Option<&'a str> {
    let (key, _) = observed.sync_key().zip(observed.serving_leader())?;
    let standby = observed.standbys().find(|it| {
        it.is_unreachable() && it.has_walsender && key.standbys.contains(&(&it.key.name).into())
    });
    standby.map(ObservedMember::name)
}

/// Why the keys may no longer describe these members.
fn doubt(observed: &Observed, survivors: &[&ObservedMember]) -> Option<String> {
    let (me, store) = (&observed.status.name, &observed.status.store);
    if observed.is_outdated {
        return Some(format!("{me} cannot reach {store}; check another member"));
    }
    if (observed.members.iter()).any(|member| member.key.doc.dcs_rollback.is_some()) {
        return Some(format!("{store} has gone back in time"));
    }
    let unseen = survivors
        .iter()
        .find(|member| member.reported().is_none())?;
    Some(format!(
        "{me} could not read the status of {}",
        unseen.name()
    ))
}

/// The members of the `sync` key that would still be running if the primary failed now. The key says
/// nothing about the commits of a primary that it does not name.
fn survivors<'a>(observed: &'a Observed<'a>) -> Vec<&'a ObservedMember<'a>> {
    let Some(key) = observed.sync_key() else {
        return Vec::new();
    };
    let is_primary = |member: &&ObservedMember| {
        (member.is_primary())
            .unwrap_or(member.key.doc.role == Some(Role::Primary) && member.is_leader)
    };
    let mut primaries = observed.members.iter().filter(is_primary);
    if primaries.any(|member| !key.is_led_by(&(&member.key.name).into())) {
        return Vec::new();
    }
    // The disk of a member may have been restored from a snapshot.
    let has_lost_wal = |member: &ObservedMember| {
        let was_primary = key.is_led_by(&(&member.key.name).into());
        (was_primary && member.wal_end() < observed.cluster.status.optime)
            || observed.cluster.has_lost_wal(member.key)
    };
    (observed.members.iter())
        .filter(|member| {
            !member.is_leader
                && !is_primary(member)
                && member.is_operational()
                && !has_lost_wal(member)
        })
        .filter(|member| key.has_member(&(&member.key.name).into()))
        .collect()
}

/// After a promotion, commits can wait for a standby that the `sync` key does not list.
fn awaits_standby(observed: &Observed, leader: &ObservedMember) -> bool {
    let names = leader.key.doc.sync_names.as_deref();
    names.is_some_and(|it| !it.is_empty())
        || (observed.sync_key()).is_some_and(|it| !it.standbys.is_empty())
}

fn asynchronous(observed: &Observed) -> Verdict {
    let possible = |level, text: &str| Verdict::new(level, Answer::Yes, text);
    if observed.status.settings.standby_cluster.is_some() {
        let text = "replication is asynchronous: a promotion of this standby cluster can lose the \
                    latest commits of its source";
        return possible(Level::Ok, text);
    }
    if observed.serving_leader().is_none() {
        let text = "replication is asynchronous: a failover loses any commits that the primary had \
                    not replicated";
        return possible(Level::Warning, text);
    }
    let replicating = || {
        let standbys = observed.standbys();
        standbys.filter(|member| member.replication_state().is_some())
    };
    if replicating().next().is_none() {
        return possible(
            Level::Warning,
            "no replica is receiving WAL from the primary",
        );
    }
    let lag = replicating().filter_map(ObservedMember::lag_bytes).min();
    let lag = lag.map(|lag| format!(" (lowest lag: {})", size(lag)));
    let text = format!(
        "replication is asynchronous: a failover can lose the latest commits{}",
        lag.unwrap_or_default()
    );
    possible(Level::Ok, &text)
}
