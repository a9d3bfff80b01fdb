//! Makes the result of a step visible: to the DCS client, to other agents, on disk and in the log.

use super::credentials::is_due;
use super::observe::Round;
use super::{Running, State, diagnosis};
use crate::client_files::write_tool_files;
use crate::directory::{self, Saved};
use crate::keys::KeyCopy;
use crate::link::{Link, Published};
use crate::options::MemberOptions;
use crate::secret::Secret;
use crate::{blocking, client};
use arc_swap::ArcSwap;
use pgherd_dcs::ClientTls;
use pgherd_dcs::etcd::{EtcdServer, SharedServer};
use pgherd_log_once::LogOnce;
use pgherd_membership::{Action, Problem, Record, Report, Role, StoreId, StoreStatus, Wait};
use pgherd_types::{Instant, WallTime};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A problem is logged after this time, because every start and join passes through several.
const LOG_AFTER: Duration = Duration::from_secs(5);
/// Members join one at a time, and etcd pauses for 5 s after each.
const LOG_ABSENCE_AFTER: Duration = Duration::from_secs(20);

pub(super) struct Publisher {
    published: Arc<ArcSwap<Published>>,
    dcs: SharedServer,
    dcs_tls: Option<(StoreId, Secret, WallTime, ClientTls)>,
    written: Option<(MemberOptions, Saved, Arc<KeyCopy>)>,
    write_failure: LogOnce<String>,
    summary: LogOnce<String>,
    /// When each current problem was first seen; `None` once it has been logged.
    problems: BTreeMap<String, Option<Instant>>,
}

impl Publisher {
    pub fn new(link: &Link, dcs: SharedServer) -> Self {
        Self {
            published: link.published.clone(),
            dcs,
            dcs_tls: None,
            written: None,
            write_failure: LogOnce::default(),
            summary: LogOnce::default(),
            problems: BTreeMap::new(),
        }
    }

    /// What this agent has last published.
    pub fn report(&self) -> Report {
        self.published.load().report.clone()
    }

    fn log(&mut self, status: &StoreStatus, now: Instant) {
        let summary = status.summary();
        if status.quorum && status.is_consistent() && self.summary.is_new(&summary) {
            log::info!("store: {summary}");
        } else if !status.quorum {
            self.summary.resolve();
        }
        let is_current = |text: &String| status.problems.iter().any(|it| it.text == *text);
        self.problems.retain(|text, _| is_current(text));
        for Problem { id, text, critical } in &status.problems {
            let since = self.problems.entry(text.clone()).or_insert(Some(now));
            let delay = match id.as_str() {
                "store_member_absent" => LOG_ABSENCE_AFTER,
                _ => LOG_AFTER,
            };
            if since.take_if(|since| now.since(*since) >= delay).is_some() {
                let level = [log::Level::Warn, log::Level::Error][usize::from(*critical)];
                log::log!(level, "{text}");
            }
        }
    }
}

pub(super) fn report(options: &MemberOptions, role: Role, record: Record) -> Report {
    Report {
        role,
        site: options.site.clone(),
        listed: options
            .access
            .listed()
            .into_iter()
            .map(|it| it.name)
            .collect(),
        record,
        client_url: options.client_url(),
        peer_url: options.peer_url(),
        reached: Some(BTreeMap::new()),
        ..Report::default()
    }
}

impl Running {
    /// `action` is `None` while etcd may not be restarted yet.
    pub(super) async fn publish(
        &mut self,
        round: &Round,
        action: Option<&Action>,
        error: Option<&String>,
    ) -> StoreStatus {
        let (state, facts) = (&mut self.state, &round.facts);
        let wait = match action {
            Some(Action::Wait(wait)) => Some(wait),
            _ => None,
        };
        let local = state.etcd.problem();
        let cause = diagnosis::of_store(round, local.as_ref());
        let mut status = StoreStatus::new(facts, &state.saved.members, wait, cause.as_deref());
        status.problems.extend(local);
        status
            .replaced_binaries
            .clone_from(&round.replaced_binaries);
        let failure = error.map(|error| Problem::warning("store_action_failed", error.clone()));
        status.problems.extend(failure);
        if !status.quorum || matches!(wait, Some(Wait::ToGrow(_))) {
            let problem = |(name, cause)| {
                Problem::warning(
                    "store_agent_down",
                    format!("could not query {name}: {cause}"),
                )
            };
            status
                .problems
                .extend(round.unreachable.iter().map(problem));
        }
        if let Err(cause) = state.configure_dcs_client() {
            status
                .problems
                .push(Problem::critical("store_action_failed", cause));
        }
        // The REST API must serve while this node waits for the contact of other agents.
        let is_brief = |wait: &Wait| wait.is_transient() && *wait != Wait::Contact;
        let is_progressing = action.is_some() && error.is_none() && wait.is_none_or(is_brief);
        let was_starting = state.publisher.published.load().is_starting;
        let is_same_store = state.saved.record == facts.record;
        state.publisher.published.store(Arc::new(Published {
            at: facts.now,
            options: state.options.clone(),
            secret: state.secret.clone(),
            report: Report {
                is_recovering: state.planner.is_recovering(),
                reached: Some(
                    facts
                        .peers
                        .iter()
                        .map(|(name, it)| (name.clone(), it.peer_url.clone()))
                        .collect(),
                ),
                member: facts
                    .identity()
                    .filter(|_| is_same_store)
                    .map(|it| it.member),
                ..report(&state.options, facts.role, state.saved.record)
            },
            status: status.clone(),
            members: state.saved.members.clone(),
            keys: state.keys.clone(),
            is_starting: was_starting
                && !status.quorum
                && is_progressing
                && action != Some(&Action::Idle),
        }));
        state.publisher.log(&status, facts.now);
        state.write_files().await;
        status
    }
}

impl State {
    /// The client can reach only the recorded store, because it trusts only that store's CA.
    pub(super) fn configure_dcs_client(&mut self) -> Result<(), String> {
        let first_is_local =
            client::voters(&self.saved.members).any(|it| it.name == self.options.name);
        let server = match self.saved.record.store {
            Some(store) => EtcdServer {
                first_is_local,
                ..client::server(self.client_urls().into_iter(), self.dcs_tls(store)?)
            },
            None => EtcdServer::default(),
        };
        if **self.publisher.dcs.load() != server {
            self.publisher.dcs.store(Arc::new(server));
        }
        Ok(())
    }

    fn dcs_tls(&mut self, store: StoreId) -> Result<ClientTls, String> {
        if let Some((of, secret, at, tls)) = &self.publisher.dcs_tls
            && (*of, secret) == (store, &self.secret)
            && !is_due(*at)
        {
            return Ok(tls.clone());
        }
        let (tls, now) = (client::tls(&self.secret, store)?, pgherd_clock::wall());
        self.publisher.dcs_tls = Some((store, self.secret.clone(), now, tls.clone()));
        Ok(tls)
    }

    /// The local member first, and witnesses last, because they may be far away.
    fn client_urls(&self) -> Vec<String> {
        let me = &self.options.name;
        let mut voters: Vec<_> = client::voters(&self.saved.members).collect();
        voters.sort_by_key(|it| (it.name != *me, self.witnesses.contains(&it.name)));
        let urls = voters.iter().map(|voter| match voter.name == *me {
            true => self.options.local_url(),
            false => voter.client_url.clone(),
        });
        urls.collect()
    }

    /// A failure is not fatal: the next agent rebuilds these files from etcd's data directory and
    /// from the other agents.
    async fn write_files(&mut self) {
        let current = (self.options.clone(), self.saved.clone(), self.keys.clone());
        if self.publisher.written.as_ref() == Some(&current) {
            return;
        }
        let ((options, saved, keys), urls) = (current.clone(), self.client_urls());
        let written = blocking(move || {
            directory::write_saved(&options.directory, &saved)?;
            directory::write_keys(&options.directory, &keys)?;
            write_tool_files(&options, &urls)
        });
        match written.await {
            Ok(()) => {
                self.publisher.written = Some(current);
                self.publisher.write_failure.resolve();
            }
            Err(cause) if self.publisher.write_failure.is_new(&cause) => {
                log::warn!("{cause}; retrying; hint: check disk space and permissions");
            }
            Err(_) => {}
        }
    }
}
