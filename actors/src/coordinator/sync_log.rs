//! Logs changes to synchronous replication. Except for the warnings about replication connections
//! and subscriptions, the messages are Patroni's, because operators and their tools match them.

use crate::conditions::node::STANDBY_NAME_SHARED;
use pgherd_log_once::{Change, LogOnce};
use pgherd_types::sync::PLACEHOLDER;
use pgherd_types::{
    DcsWrite, Error, LocalCommits, MemberName, PostgresState, RunningServer, SyncMode, SyncName,
    SyncNames, SyncWrite, WalSender, log_warning,
};
use std::collections::BTreeMap;

/// What was already logged.
#[derive(Default)]
pub(super) struct SyncLog {
    commits_wait: LogOnce,
    /// Why the last query of a member's PostgreSQL failed.
    query_errors: BTreeMap<MemberName, LogOnce<Error>>,
    local_commits: Vec<LocalCommits>,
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

    /// Logs each new cause for which a member's PostgreSQL could not be queried.
    pub fn standby_queried(&mut self, member: &MemberName, error: Option<&Error>) {
        let known = self.query_errors.entry(member.clone()).or_default();
        if let Change::New(cause) = known.update(error) {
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
