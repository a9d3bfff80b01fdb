//! `switchover` and `failover`: transfer leadership to another member. The request is sent to a
//! member's REST API, or written to the DCS if no member is reachable.

use super::console::{Outcome, Stop, Verdict};
use super::dynamic_config::{paused, settings_of, sync_mode};
use super::long_request;
use super::repeatable::{Repeatable, report_unchanged};
use super::schedule::{self, Moment};
use super::session::{Session, deadline};
use awc::http::Method;
use clap::{ArgGroup, Args};
use jiff::tz::TimeZone;
use pgherd_api::events::{EventList, PgBouncerPaused, PgBouncerResumed};
use pgherd_api::requests::LeaderChangeRequest;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, RequestError, Response, printable};
use pgherd_messages::cluster_requests::DirectWrite;
use pgherd_types::{
    Cluster, DcsError, DcsWrite, Error, FailoverKey, Member, MemberName, Revision, RevisionGuard,
    Role, SyncName, bail, err, suggestion,
};
use serde_json::json;
use std::time::Duration;

/// A command without a target moves the leader every time, and so cannot be repeated.
fn repeatable_target() -> [ArgGroup; 2] {
    [
        ArgGroup::new("target")
            .args(["candidate", "site"])
            .multiple(true),
        ArgGroup::new("repetition")
            .arg("if_needed")
            .requires("target"),
    ]
}

#[derive(Args)]
#[command(groups = repeatable_target())]
pub struct SwitchoverArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Name of the current leader.
    #[arg(long, visible_alias = "primary", alias = "master", value_name = "NAME")]
    leader: Option<String>,
    /// Name of the member to promote.
    #[arg(long, value_name = "NAME")]
    candidate: Option<String>,
    /// Promote a member in this site, instead of a named one.
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Time of the switchover: `now`, or a timestamp such as 2026-11-22T04:00 (local time unless it
    /// has a time zone).
    #[arg(long, value_name = "TIME", conflicts_with = "if_needed")]
    scheduled: Option<String>,
    /// Accept a candidate whose host lacks a library or has another collation version.
    #[arg(long)]
    allow_unfit: bool,
    #[command(flatten)]
    repeatable: Repeatable,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
#[command(groups = repeatable_target())]
pub struct FailoverArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Name of the member to promote.
    #[arg(long, value_name = "NAME")]
    candidate: Option<String>,
    /// Offer only the members in this site as candidates.
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// State that the former primary is not running, if pgherd cannot prove it. A false statement
    /// causes split-brain.
    #[arg(long)]
    primary_is_down: bool,
    #[command(flatten)]
    repeatable: Repeatable,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

/// The requested switchover or failover.
struct Plan<'a> {
    action: &'static str,
    scope: String,
    cluster: Cluster,
    leader: Option<MemberName>,
    candidate: Option<MemberName>,
    /// The site to which the candidates are limited.
    site: Option<String>,
    at: Option<Moment>,
    allow_unfit: bool,
    primary_is_down: bool,
    session: &'a Session<'a>,
}

/// Response time allowed in addition to the time that a member waits for the new leader.
const RESPONSE_GRACE: Duration = Duration::from_secs(30);

/// Maximum number of times the former leader is polled for PgBouncer's resumption.
const PAUSE_CHECKS: u32 = 100;
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub async fn switchover(session: &Session<'_>, arguments: &SwitchoverArguments) -> Outcome {
    let mut plan = begin(session, arguments.cluster.as_ref(), "switchover").await?;
    if arguments.repeatable.if_needed
        && let Some(leader) = plan.leader_at(arguments.candidate.as_ref(), arguments.site.as_ref())
    {
        return report_unchanged(session.console, format!("{leader} is already the leader"));
    }
    plan.choose_leader(arguments.leader.as_ref(), arguments.force)
        .await?;
    plan.choose_site(arguments.site.as_ref(), arguments.candidate.as_ref())?;
    // The leader chooses among the members of a site.
    let skips_prompt = arguments.force || plan.site.is_some();
    plan.choose_candidate(arguments.candidate.as_ref(), skips_prompt)
        .await?;
    let text = match &arguments.scheduled {
        Some(text) => text.clone(),
        None if arguments.force => "now".to_owned(),
        None => {
            let text = format!(
                "When should the switchover take place (e.g. {} )",
                schedule::example()
            );
            session.console.prompt(&text, Some("now")).await?
        }
    };
    plan.allow_unfit = arguments.allow_unfit;
    plan.at = schedule::parse(&text, &TimeZone::system())?;
    if plan.at.is_some() && paused(&plan.cluster) {
        bail!("Can't schedule switchover in the paused state");
    }
    plan.confirm_and_run(arguments.force).await
}

pub async fn failover(session: &Session<'_>, arguments: &FailoverArguments) -> Outcome {
    let mut plan = begin(session, arguments.cluster.as_ref(), "failover").await?;
    if arguments.repeatable.if_needed
        && let Some(leader) = plan.leader_at(arguments.candidate.as_ref(), arguments.site.as_ref())
    {
        return report_unchanged(session.console, format!("{leader} is already the leader"));
    }
    plan.choose_site(arguments.site.as_ref(), arguments.candidate.as_ref())?;
    plan.choose_candidate(arguments.candidate.as_ref(), arguments.force)
        .await?;
    if plan.candidate.is_none() {
        bail!("Failover could be performed only to a specific candidate");
    }
    plan.primary_is_down = arguments.primary_is_down;
    plan.confirm_loss(arguments.force).await?;
    plan.confirm_and_run(arguments.force).await
}

async fn begin<'a>(
    session: &'a Session<'a>,
    named: Option<&String>,
    action: &'static str,
) -> Result<Plan<'a>, Stop> {
    let scope = session.scope(named)?;
    let cluster = session.cluster(&scope).await?;
    session.console.print("Current cluster topology")?;
    session.print_members(&scope, &cluster)?;
    Ok(Plan {
        action,
        scope,
        cluster,
        leader: None,
        candidate: None,
        site: None,
        at: None,
        primary_is_down: false,
        allow_unfit: false,
        session,
    })
}

impl Plan<'_> {
    fn leader_name(&self) -> Option<&MemberName> {
        self.cluster.leader.as_ref().map(|leader| &leader.name)
    }

    /// The running leader, if it is the requested candidate or in the requested site.
    fn leader_at(&self, candidate: Option<&String>, site: Option<&String>) -> Option<&MemberName> {
        let leader = self.cluster.leader_member()?;
        let is_target = match (candidate, site) {
            (Some(name), None) => leader.name.as_str() == name,
            (None, Some(site)) => leader.doc.site.as_ref() == Some(site),
            _ => false,
        };
        (is_target && leader.doc.is_running()).then_some(&leader.name)
    }

    async fn choose_leader(&mut self, given: Option<&String>, force: bool) -> Result<(), Stop> {
        let Some(leader) = self.leader_name().cloned() else {
            bail!("This cluster has no leader");
        };
        let is_standby_leader = self
            .cluster
            .leader_member()
            .is_some_and(|m| m.doc.role == Some(Role::StandbyLeader));
        let named = match given {
            Some(name) => name.clone(),
            None if force => leader.0.clone(),
            None => {
                let prompt = if is_standby_leader {
                    "Standby Leader"
                } else {
                    "Primary"
                };
                self.session
                    .console
                    .prompt(prompt, Some(leader.as_str()))
                    .await?
            }
        };
        if named != leader.as_str() {
            let text = err!("Member {named} is not the leader of cluster {}", self.scope);
            return Err(text.with_hints(self.cluster.suggest_member(&named)).into());
        }
        self.leader = Some(leader);
        Ok(())
    }

    fn choose_site(
        &mut self,
        site: Option<&String>,
        candidate: Option<&String>,
    ) -> Result<(), Stop> {
        match site {
            Some(_) if candidate.is_some() => {
                Err(err!("--candidate and --site are mutually exclusive options").into())
            }
            Some(site) if self.cluster.members_in(site).next().is_none() => {
                let sites = self.cluster.members.values().flat_map(|it| &it.doc.site);
                let text = err!("Site {site} does not exist in cluster {}", self.scope);
                Err(text.with_hints(suggestion(site, sites)).into())
            }
            _ => {
                self.site = site.cloned();
                Ok(())
            }
        }
    }

    /// A request names a site only in place of a candidate.
    fn requested_site(&self) -> Option<String> {
        self.site.clone().filter(|_| self.candidate.is_none())
    }

    /// The part of the confirmation that names both sites, if they differ.
    fn change_of_site(&self) -> Option<String> {
        let site = |name: &MemberName| self.cluster.members.get(name)?.doc.site.as_ref();
        let from = site(self.leader_name()?)?;
        let to = self
            .site
            .as_ref()
            .or_else(|| site(self.candidate.as_ref()?))?;
        (from != to).then(|| printable(format!(" from site {from} to site {to}")))
    }

    async fn choose_candidate(&mut self, given: Option<&String>, force: bool) -> Result<(), Stop> {
        let replicas = self
            .cluster
            .members
            .values()
            .filter(|member| Some(&member.name) != self.leader_name());
        let candidates: Vec<_> = replicas
            .filter(|member| member.doc.tags.allows_promotion())
            .filter(|member| self.site.is_none() || self.site == member.doc.site)
            .map(|member| member.name.to_string())
            .collect();
        if candidates.is_empty() {
            bail!("No candidates found to {} to", self.action);
        }
        let named = match given {
            Some(name) => name.clone(),
            None if force => String::new(),
            None => {
                let list = candidates
                    .iter()
                    .map(|name| format!("'{name}'"))
                    .collect::<Vec<_>>()
                    .join(", ");
                self.session
                    .console
                    .prompt(&format!("Candidate [{list}]"), Some(""))
                    .await?
            }
        };
        if named.is_empty() {
            return Ok(());
        }
        let scope = &self.scope;
        if self
            .leader_name()
            .is_some_and(|leader| leader.as_str() == named)
        {
            bail!("Member {named} is already the leader of cluster {scope}");
        }
        if !candidates.contains(&named) {
            let text =
                err!("Member {named} does not exist in cluster {scope} or is tagged as nofailover");
            return Err(text.with_hints(self.cluster.suggest_member(&named)).into());
        }
        self.candidate = Some(MemberName(named));
        Ok(())
    }

    /// Prompts for confirmation if the candidate is asynchronous and may lack acknowledged commits.
    async fn confirm_loss(&self, force: bool) -> Result<(), Stop> {
        let key = self.cluster.sync.active_in(sync_mode(&self.cluster));
        let (Some(candidate), Some(key)) = (&self.candidate, key) else {
            return Ok(());
        };
        let prompt =
            format!("Are you sure you want to failover to the asynchronous node {candidate}?");
        let is_synchronous = key.has_member(&SyncName::from(candidate));
        if is_synchronous && key.quorum > 0 && !force && self.session.is_pgherd() {
            self.session.console.print_error(printable(format!(
                "Warning: {candidate} is one of several quorum standbys; if the primary has failed, \
                 commits that only the others have received are lost"
            )));
        }
        if force || is_synchronous || self.session.console.confirm(&prompt).await? {
            Ok(())
        } else {
            Err(err!("Aborting failover").into())
        }
    }

    async fn confirm_and_run(&self, force: bool) -> Outcome {
        let (action, scope) = (self.action, &self.scope);
        let demoting = self
            .leader_name()
            .map(|leader| format!(", demoting current leader {leader}"))
            .unwrap_or_default();
        let demoting = self.change_of_site().unwrap_or_default() + &demoting;
        let (prompt, refusal) = match &self.at {
            Some(at) => (
                format!(
                    "Are you sure you want to schedule {action} of cluster {scope} at {}{demoting}?",
                    at.text
                ),
                format!("Aborting scheduled {action}"),
            ),
            None => (
                format!("Are you sure you want to {action} cluster {scope}{demoting}?"),
                format!("Aborting {action}"),
            ),
        };
        super::leader_change::warn(self.session, scope, &self.cluster, action).await;
        if !force && !self.session.console.confirm(&prompt).await? {
            return Err(Stop::Error(refusal.into()));
        }
        let before = self.last_event().await;
        match self.send().await {
            Ok(response) => {
                if let Some(before) = before.filter(|_| response.status == 200) {
                    self.print_pause(&before).await?;
                }
                self.report(&response).await
            }
            Err(RequestError::OutcomeUnknown(cause)) => {
                self.session
                    .console
                    .print(format!("{} result unknown, details: {cause}", self.title()))?;
                Ok(Verdict::Refused)
            }
            Err(RequestError::NotSent(cause)) => self.write_to_the_dcs(&cause, force).await,
        }
    }

    fn title(&self) -> &'static str {
        if self.action == "failover" {
            "Failover"
        } else {
            "Switchover"
        }
    }

    /// Sends the request to the leader. If a failover cannot reach a leader, the candidate gets the
    /// request.
    async fn send(&self) -> Result<Response, RequestError> {
        let member =
            |name: Option<&MemberName>| name.and_then(|name| self.cluster.members.get(name));
        let candidate = if self.leader.is_none() {
            member(self.candidate.as_ref())
        } else {
            None
        };
        let mut errors = Vec::new();
        for member in [member(self.leader_name()), candidate]
            .into_iter()
            .flatten()
        {
            match self.send_to(member).await {
                Err(RequestError::NotSent(error)) => errors.push(error),
                other => return other,
            }
        }
        Err(RequestError::NotSent(if errors.is_empty() {
            err!("the leader's member key does not exist")
        } else {
            Error::join(&errors)
        }))
    }

    async fn send_to(&self, member: &Member) -> Result<Response, RequestError> {
        let body = LeaderChangeRequest {
            leader: self.leader.as_ref().map(ToString::to_string),
            candidate: self.candidate.as_ref().map(ToString::to_string),
            member: None,
            site: self.requested_site(),
            scheduled_at: self.at.as_ref().map(|at| at.text.clone()),
            primary_is_down: self.primary_is_down.then_some(true),
            allow_unfit: self.allow_unfit.then_some(true),
        };
        let wait = settings_of(&self.cluster).leader_change_timeout(self.leader.is_none());
        let path = format!("/{}", self.action);
        let request = Request {
            method: Method::POST,
            path: &path,
            body: Some(json!(body)),
            timeout: long_request::HTTP_TIMEOUT,
        };
        let (session, limit) = (self.session, wait + RESPONSE_GRACE);
        let call = session.rest.call(member, request);
        let (scope, name) = (&self.scope, &member.name);
        let unfinished = err!(
            "the {} continues if {name} has accepted the request",
            self.action,
            hint = "follow it with pgherd list {0}; until the primary shuts down, pgherd flush {0} switchover can cancel it",
            pgherd_types::shell_word(scope)
        );
        long_request::await_response(session, scope, name, limit, unfinished, call).await
    }

    /// Prints the response and, on success, the member table.
    async fn report(&self, response: &Response) -> Outcome {
        let (console, body) = (self.session.console, printable(&response.body));
        if matches!(response.status, 200 | 202) {
            console.print(format!("{} {body}", schedule::stamp()))?;
            self.print_now().await?;
            return Ok(Verdict::Done);
        }
        let is_unknown = body.to_ascii_lowercase().contains("status unknown");
        let result = if is_unknown {
            "result unknown"
        } else {
            "failed"
        };
        console.print(format!(
            "{} {result}, details: {}, {body}",
            self.title(),
            response.status
        ))?;
        Ok(Verdict::Refused)
    }

    /// Returns the id of the leader's last event, if this change may pause PgBouncer.
    async fn last_event(&self) -> Option<String> {
        let names_poolers = |member: &Member| {
            let poolers = member.doc.poolers.as_ref();
            poolers.is_some_and(|poolers| poolers.count > 0)
        };
        let has_poolers = self.cluster.members.values().any(names_poolers);
        if !has_poolers || self.at.is_some() || !self.session.is_pgherd() {
            return None;
        }
        self.events("limit=1").await?.last
    }

    async fn events(&self, query: &str) -> Option<EventList> {
        let path = format!("/events?{query}");
        let request = Request::new(Method::GET, &path, RESPONSE_TIMEOUT);
        let leader = self.cluster.leader_member()?;
        let response = self.session.rest.call(leader, request).await.ok()?;
        serde_json::from_str(&response.body).ok()
    }

    /// Prints how long PgBouncer clients waited, and which poolers could not be paused. This polls
    /// because the former leader learns of the new leader slightly later than this command does.
    async fn print_pause(&self, since: &str) -> Result<(), Stop> {
        let query = format!("since={since}&type=pgbouncer");
        for _ in 0..PAUSE_CHECKS {
            let Some(document) = self.events(&query).await else {
                return Ok(());
            };
            let data = |kind: &str| {
                let mut events = document.events.iter().map(|event| event.parsed());
                events.rfind(|event| event.kind == kind).map(|it| it.data)
            };
            let Some(paused) = data("pgherd.pgbouncer.paused") else {
                return Ok(());
            };
            if let Some(resumed) = data("pgherd.pgbouncer.resumed") {
                return self.print_waits((&paused).into(), (&resumed).into());
            }
            tokio::time::sleep(PAUSE_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn print_waits(&self, paused: PgBouncerPaused, resumed: PgBouncerResumed) -> Result<(), Stop> {
        let console = self.session.console;
        console.print(format!(
            "PgBouncer clients waited for {} ms",
            json!(resumed.waited_ms)
        ))?;
        for (names, text) in [
            (paused.failed, "Could not pause PgBouncer at"),
            (
                paused.busy,
                "Transactions exceeded pause_timeout and were terminated at",
            ),
        ] {
            if !names.is_empty() {
                console.print(format!("{text}: {}", names.join(", ")))?;
            }
        }
        Ok(())
    }

    async fn print_now(&self) -> Result<(), Stop> {
        let cluster = self.session.cluster(&self.scope).await?;
        self.session.print_members(&self.scope, &cluster)
    }

    /// Writes the request to the DCS, bypassing the checks that a member performs. This requires
    /// confirmation, except as `patronictl`, because Patroni does not prompt here.
    async fn write_to_the_dcs(&self, cause: &Error, force: bool) -> Outcome {
        let (session, action) = (self.session, self.action);
        let message = format!("Could not {action} using Patroni api, falling back to DCS");
        session
            .console
            .print(format!("{} {message}", schedule::stamp()))?;
        session.console.print_error(format!("Warning: {cause}"));
        let prompt = format!(
            "Write the request into the DCS? No member has checked whether the {action} is possible"
        );
        if session.is_pgherd() && !force && !session.console.confirm(&prompt).await? {
            bail!("Aborting {action}");
        }
        let request = FailoverKey {
            mod_revision: Revision::default(),
            leader: self.leader.clone(),
            candidate: self.candidate.clone(),
            site: self.requested_site(),
            schedule: self.at.as_ref().map(Moment::schedule),
            primary_is_down: self.primary_is_down,
            allow_unfit: self.allow_unfit,
        };
        let guard = RevisionGuard::At(self.cluster.failover.as_ref().map(|key| key.mod_revision));
        let written =
            String::from_utf8_lossy(&pgherd_dcs::codec::encode_failover(&request)).into_owned();
        match session
            .dcs(&self.scope)
            .await?
            .write(None, DcsWrite::SetFailover { request, guard }, deadline())
            .await
        {
            Ok(()) => session.console.print(format!(
                "{} Wrote {written} to the failover key",
                schedule::stamp()
            ))?,
            Err(DcsError::Conflict) => bail!(
                "another switchover or failover was requested concurrently",
                hint = "check the cluster and try again"
            ),
            Err(cause) => return Err(session.dcs_error("write the failover key", cause)),
        }
        let write = match action {
            "failover" => DirectWrite::Failover,
            _ => DirectWrite::Switchover,
        };
        super::requester::report(session, &self.cluster, write).await;
        self.print_now().await?;
        Ok(Verdict::Done)
    }
}
