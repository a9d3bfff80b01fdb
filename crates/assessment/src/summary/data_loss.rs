//! Could the loss of the primary lose acknowledged commits?

use super::observed::{Observed, ObservedMember, Pause, names};
use crate::size;
use pgherd_api::summary::{Answer, Level, Verdict};
use pgherd_types::{LocalCommits, SyncMode, UpgradePhase};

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
        // The standbys may still be stopping or starting.
        UpgradePhase::Stopping | UpgradePhase::Switching => planned(
            Answer::Unknown,
            "the major upgrade is restarting the members",
        ),
        _ => planned(
            Answer::No,
            "the primary has shut down cleanly for the major upgrade",
        ),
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
    let standbys = names(observed.synchronous_standbys()).join(", ");
    match (standbys.is_empty(), observed.serving_leader()) {
        (false, _) => safe(&format!(
            "commits are replicated synchronously ({standbys})"
        )),
        (true, Some(_)) if settings.sync.strict => {
            safe("commits wait until a synchronous standby is available")
        }
        (true, Some(leader)) if awaits_standby(observed, leader) => at_risk(
            "no synchronous standby is available; commits wait until it returns, is replaced or \
             is dropped",
        ),
        (true, Some(_)) => {
            at_risk("no synchronous standby is available, so commits may exist only on the primary")
        }
        (true, None) => at_risk(
            "no member that is known to have every commit is available; a manual failover can \
             lose data",
        ),
    }
}

/// After a promotion, commits can wait for a standby that the `sync` key does not list.
fn awaits_standby(observed: &Observed, leader: &ObservedMember) -> bool {
    let names = leader.key.doc.sync_names.as_deref();
    names.is_some_and(|it| !it.is_empty())
        || (observed.sync_key()).is_some_and(|it| !it.standbys.is_empty())
}

fn asynchronous(observed: &Observed) -> Verdict {
    let possible = |level, text: String| Verdict::new(level, Answer::Yes, text);
    let title = observed.leader_title();
    if observed.serving_leader().is_none() {
        let text = format!(
            "replication is asynchronous: a failover loses any commits that the {title} had not \
             replicated"
        );
        return possible(Level::Warning, text);
    }
    let replicating = || {
        let standbys = observed.standbys();
        standbys.filter(|member| member.replication_state().is_some())
    };
    if replicating().next().is_none() {
        let text = format!("no replica is receiving WAL from the {title}");
        return possible(Level::Warning, text);
    }
    let lag = replicating().filter_map(ObservedMember::lag_bytes).min();
    let lag = lag.map(|lag| format!(" (lowest lag: {})", size(lag)));
    let text = format!(
        "replication is asynchronous: a failover can lose the latest commits{}",
        lag.unwrap_or_default()
    );
    possible(Level::Ok, text)
}
