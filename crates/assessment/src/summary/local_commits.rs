//! The settings of `synchronous_commit` that bypass the standbys in a synchronous mode.

use super::observed::{Observed, ObservedMember};
use pgherd_api::Field;
use pgherd_api::summary::{Level, Problem};
use pgherd_types::{LocalCommits, SyncMode, err};
use serde_json::Value;

/// As the leader reports them. Otherwise the replicated catalogs of the standbys and the dynamic
/// configuration are used, as for a leader that is down or runs an agent without this report.
pub fn find(observed: &Observed) -> Vec<LocalCommits> {
    if observed.status.settings.sync_mode() == SyncMode::Off {
        return Vec::new();
    }
    if let Some(leader) = observed.serving_leader() {
        let found = reported(leader);
        let has_responded = leader.reported().is_some_and(|it| it.pgherd.is_present());
        if !found.is_empty() || (has_responded && leader.key.doc.commits_wait) {
            return found;
        }
    }
    let replicated = observed.standbys().map(|standby| {
        let mut found = reported(standby);
        found.retain(|it| !matches!(it, LocalCommits::Server { .. }));
        found
    });
    let replicated = replicated.max_by_key(Vec::len).unwrap_or_default();
    configured(observed).into_iter().chain(replicated).collect()
}

pub fn problems(found: &[LocalCommits]) -> impl Iterator<Item = Problem> {
    found.iter().filter_map(|setting| {
        let text = err!("{setting}", hint = "{}", setting.remedy()?);
        Some(Problem::new(
            "asynchronous_subscription",
            Level::Warning,
            text,
        ))
    })
}

fn reported(member: &ObservedMember) -> Vec<LocalCommits> {
    match member.extension().map(|own| &own.local_commits) {
        None | Some(Field::Absent) => Vec::new(),
        Some(Field::Null | Field::Invalid) => vec![LocalCommits::Unknown],
        Some(Field::Valid(found)) => found.clone(),
    }
}

fn configured(observed: &Observed) -> Option<LocalCommits> {
    let config: Value = serde_json::from_str(&observed.cluster.config.as_ref()?.text).ok()?;
    let value = config.pointer("/postgresql/parameters/synchronous_commit")?;
    let text = value.as_str();
    let level = text.map_or_else(|| value.to_string(), str::to_lowercase);
    LocalCommits::is_local(&level).then_some(LocalCommits::Server { level })
}
