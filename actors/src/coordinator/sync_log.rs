//! Logs changes to synchronous replication. Except for the warnings about replication connections
//! and subscriptions, the messages are Patroni's, because operators and their tools match them.

use crate::conditions::node::STANDBY_NAME_SHARED;
use pgherd_log_once::LogOnce;
use pgherd_types::sync::PLACEHOLDER;
use pgherd_types::{
    DcsWrite, Error, Instant, LocalCommits, MemberName, PostgresState, RunningServer, SyncMode,
    SyncName, SyncNames, SyncWrite, WalSender, log_warning,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// A standby that has just started on a busy host can miss a query or two. This is also longer than
/// the interval between the queries for one connection.
const QUERY_FAILURE_DELAY: Duration = Duration::from_secs(4);

/// What was already logged.
#[derive(Default)]
pub(super) struct SyncLog {
    commits_wait: LogOnce,
    failed_queries: BTreeMap<MemberName, FailedQueries>,
    local_commits: Vec<LocalCommits>,
}

/// The consecutive failures to query a member's PostgreSQL.
#[derive(Default)]
struct FailedQueries {
    /// When the first and the last of them were sent.
    period: Option<(Instant, Instant)>,
    logged: LogOnce<Error>,
}

impl FailedQueries {
    /// Returns whether the failure has lasted, and has not been logged yet.
    fn add(&mut self, cause: &Error, sent_at: Instant) -> bool {
        let continued = (self.period).filter(|(_, last)| sent_at <= *last + QUERY_FAILURE_DELAY);
        let first = continued.map_or(sent_at, |(first, _)| first);
        self.period = Some((first, sent_at));
        sent_at >= first + QUERY_FAILURE_DELAY && self.logged.is_new(cause)
    }
}

/// A new cluster has no standby at first, and one that is about to restart keeps confirming commits
/// until it is replaced. Neither is a problem until a commit waits.
fn is_harmless(running: &RunningServer) -> bool {
    let confirms = |it: &WalSender| ["sync", "quorum"].contains(&it.sync_state.as_str());
    running.sync.waiting.is_empty()
        && (running.sync.names.contains(PLACEHOLDER) || running.walsenders.iter().any(confirms))
}

impl SyncLog {
    /// Logs once when commits begin to wait.
    pub fn commits_wait(&mut self, wait: bool, postgres: Option<&PostgresState>) {
        if !wait {
            self.commits_wait.resolve();
        } else if let Some(running) = postgres.and_then(PostgresState::running)
            && !is_harmless(running)
            && self.commits_wait.is_first()
        {
            let names = &running.sync.names;
            log::warn!(
                "No active replication connections from Patroni members and synchronous_mode_strict is requested. Continue \
                 using old value of synchronous_standby_names=\"{names}\". Commits will be delayed."
            );
        }
    }

    /// Logs each new cause for which the queries of a member's PostgreSQL keep failing.
    pub fn standby_queried(
        &mut self,
        member: &MemberName,
        error: Option<&Error>,
        sent_at: Instant,
    ) {
        let Some(cause) = error else {
            return drop(self.failed_queries.remove(member));
        };
        let failures = self.failed_queries.entry(member.clone()).or_default();
        if failures.add(cause, sent_at) {
            log_warning!(
                "could not verify the replication connection named {member}: its agent has not \
                 confirmed it, and its PostgreSQL could not be queried: {cause}; {member} cannot \
                 be a synchronous standby until one of them responds",
                hint = "check that member's agent, and that its pg_hba.conf admits replication \
                        connections from this node"
            );
        }
    }

    /// Logs once for each subscription of this primary that bypasses the synchronous standbys.
    pub fn subscriptions(&mut self, mode: SyncMode, postgres: Option<&PostgresState>) {
        let running = postgres.and_then(PostgresState::running);
        let Some(primary) = running.filter(|it| !it.in_recovery && mode != SyncMode::Off) else {
            return;
        };
        let settings = &primary.sync.local_commits;
        for setting in settings
            .iter()
            .filter(|it| !self.local_commits.contains(it))
        {
            if let Some(remedy) = setting.remedy() {
                log_warning!("{setting}", hint = "{remedy}");
            }
        }
        self.local_commits.clone_from(settings);
    }
}

/// The condition has a delay, because the old and the new connection of a reconnecting standby may
/// exist together for a moment.
pub(super) fn duplicate_names(names: &SyncNames) {
    STANDBY_NAME_SHARED.set_all(names.iter().map(|name| {
        let text = format!(
            "another client streams with the application_name of member {name}, so {name} cannot \
             be a synchronous standby"
        );
        (name, text)
    }));
}

/// Logs a change of the key `sync`.
pub(super) fn written(write: &DcsWrite, mode: SyncMode) {
    match write {
        DcsWrite::Sync(SyncWrite { seen: None, .. }) => {
            log::info!("Enabled synchronous replication")
        }
        DcsWrite::Sync(SyncWrite {
            leader,
            quorum,
            standbys,
            ..
        }) if mode == SyncMode::Quorum => {
            log::info!(
                "Setting leader to {leader}, quorum to {quorum} of ({})",
                list(standbys, "")
            );
        }
        DcsWrite::Sync(SyncWrite { standbys, .. }) => {
            log::info!(
                "Synchronous standby status assigned to [{}]",
                list(standbys, "'")
            );
        }
        DcsWrite::DropSync { .. } => log::info!("Disabled synchronous replication"),
        _ => {}
    }
}

fn list(names: &SyncNames, quote: &str) -> String {
    let quoted: Vec<String> = names
        .iter()
        .map(SyncName::as_str)
        .map(|name| format!("{quote}{name}{quote}"))
        .collect();
    quoted.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_is_logged() {
        let (mut failures, cause) = (FailedQueries::default(), Error::from("timeout"));
        let is_logged =
            |s: &u64| failures.add(&cause, Instant::default() + Duration::from_secs(*s));
        let seconds = [0, 2, 60, 62, 64, 66];
        assert_eq!(Vec::from_iter(seconds.into_iter().filter(is_logged)), [64]);
    }
}
