//! Could the loss of the primary lose acknowledged commits?

use super::document::{Answer, Level, Verdict};
use super::observed::{Observed, ObservedMember, names, size};
use pgherd_types::{SyncMode, UpgradePhase};
use serde_json::Value;

pub fn verdict(observed: &Observed) -> Verdict {
    let planned = |answer, text| Verdict::new(Level::Ok, answer, text);
    match observed.planned_pause().map(|it| it.phase) {
        None => of_replication(observed),
        Some(UpgradePhase::Reverting) => planned(
            Answer::Yes,
            "the revert discards all commits since the upgrade",
        ),
        // The standbys may still be stopping or starting.
        Some(UpgradePhase::Stopping | UpgradePhase::Switching) => planned(
            Answer::Unknown,
            "the major upgrade is restarting the members",
        ),
        Some(_) => planned(
            Answer::No,
            "the primary has shut down cleanly for the major upgrade",
        ),
    }
}

fn of_replication(observed: &Observed) -> Verdict {
    let settings = &observed.status.settings;
    if settings.sync_mode() == SyncMode::Off {
        return asynchronous(observed);
    }
    let at_risk = |text: &str| Verdict::new(Level::Warning, Answer::Yes, text);
    let safe = |text: &str| Verdict::new(Level::Ok, Answer::No, text);
    if let Some(value) = weak_synchronous_commit(observed) {
        return at_risk(&format!(
            "synchronous_commit is {value}, so commits do not wait for a standby"
        ));
    }
    let standbys = names(observed.synchronous_standbys()).join(", ");
    match (standbys.is_empty(), observed.serving_leader()) {
        (false, _) => safe(&format!(
            "commits are replicated synchronously ({standbys})"
        )),
        (true, Some(_)) if settings.sync.strict => {
            safe("commits wait until a synchronous standby is available")
        }
        (true, Some(_)) => {
            at_risk("no synchronous standby is available, so commits may exist only on the primary")
        }
        (true, None) => at_risk(
            "no member that is known to have every commit is available; a manual failover can \
             lose data",
        ),
    }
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

/// The default of `synchronous_commit`, if it does not wait for standbys. Only the leader knows the
/// effective value. Other members use the dynamic configuration.
fn weak_synchronous_commit(observed: &Observed) -> Option<String> {
    let postgres = observed.status.postgres.as_ref();
    let value = match postgres.and_then(|postgres| postgres.running()) {
        Some(server) if !server.in_recovery => server.sync.commit.clone(),
        _ => {
            let text = &observed.cluster.config.as_ref()?.text;
            let config: Value = serde_json::from_str(text).ok()?;
            let value = config.pointer("/postgresql/parameters/synchronous_commit")?;
            let text = value.as_str();
            text.map_or_else(|| value.to_string(), str::to_lowercase)
        }
    };
    matches!(value.as_str(), "local" | "off" | "false" | "no" | "0").then_some(value)
}
