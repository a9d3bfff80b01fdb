//! `demote-cluster` turns a cluster into a standby cluster, and `promote-cluster` reverses that.
//! Both patch the dynamic configuration through a member's REST API, then wait until the leader has
//! its new role. The members decide on a promotion, and record a refusal in the `site_role` key.

use super::console::{Outcome, Stop, Verdict};
use super::dynamic_config::settings_of;
use super::progress::{Progress, members_work};
use super::session::{Session, deadline};
use clap::Args;
use pgherd_api_client::printable;
use pgherd_clock::boottime;
use pgherd_types::site_record::SiteRecord;
use pgherd_types::{
    Cluster, DcsError, DcsWrite, Error, MemberName, MembersWork, ProgressTimer, Role, bail, err,
};
use serde_json::{Map, Value, json};
use std::time::Duration;

#[derive(Args)]
pub struct DemoteArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Host of the remote primary, or several hosts separated by commas [default: the hosts of
    /// remote_site].
    #[arg(long)]
    host: Option<String>,
    /// Port of the remote primary.
    #[arg(long)]
    port: Option<u16>,
    /// Command that restores the remote primary's WAL from an archive.
    #[arg(long, value_name = "COMMAND")]
    restore_command: Option<String>,
    /// Existing replication slot to use on the remote primary.
    #[arg(long, value_name = "NAME")]
    primary_slot_name: Option<String>,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct PromoteArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// State that the other site has no primary and will not start one. Commits that this site has
    /// not received are lost.
    #[arg(long)]
    primary_is_down: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

/// The cluster state is printed on every poll.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this long without progress the command exits, but the role change continues.
const ROLE_CHANGE_TIMEOUT: Duration = Duration::from_secs(900);
/// The attempts to write the `site_role` key, which the members write too.
const WRITE_ATTEMPTS: usize = 5;

pub async fn demote(session: &Session<'_>, arguments: &DemoteArguments) -> Outcome {
    let DemoteArguments {
        host,
        port,
        restore_command,
        primary_slot_name,
        ..
    } = arguments;
    let (mut host, mut port) = (host.clone(), *port);
    if host.is_none() && port.is_none() && restore_command.is_none() {
        let cluster = session
            .cluster(&session.scope(arguments.cluster.as_ref())?)
            .await?;
        if let Some(section) = retained_source(&cluster) {
            return Change::demotion(section)
                .make(session, arguments.cluster.as_ref(), arguments.force)
                .await;
        }
        let Some(site) = settings_of(&cluster).remote_site else {
            return Err(Stop::Usage(err!(
                "At least --host, --port or --restore-command should be specified"
            )));
        };
        (host, port) = (site.host, Some(site.port));
    }
    let values = [
        ("host", host.map(Value::from)),
        ("port", port.map(Value::from)),
        ("restore_command", restore_command.clone().map(Value::from)),
        (
            "primary_slot_name",
            primary_slot_name.clone().map(Value::from),
        ),
    ];
    let mut section = Map::new();
    for (key, value) in values {
        if let Some(value) = value {
            section.insert(key.to_owned(), value);
        }
    }
    Change::demotion(Value::Object(section))
        .make(session, arguments.cluster.as_ref(), arguments.force)
        .await
}

pub async fn promote(session: &Session<'_>, arguments: &PromoteArguments) -> Outcome {
    Change::promotion(arguments.primary_is_down)
        .make(session, arguments.cluster.as_ref(), arguments.force)
        .await
}

struct Change {
    action: &'static str,
    /// The new value of `standby_cluster`.
    section: Value,
    /// The role of the leader after the change.
    role: Role,
    primary_is_down: bool,
}

impl Change {
    fn demotion(section: Value) -> Self {
        Self {
            action: "demote",
            section,
            role: Role::StandbyLeader,
            primary_is_down: false,
        }
    }

    fn promotion(primary_is_down: bool) -> Self {
        Self {
            action: "promote",
            section: Value::Null,
            role: Role::Primary,
            primary_is_down,
        }
    }

    async fn make(&self, session: &Session<'_>, cluster: Option<&String>, force: bool) -> Outcome {
        let scope = session.scope(cluster)?;
        let cluster = session.cluster(&scope).await?;
        let leader = cluster.leader.as_ref().map(|leader| &leader.name);
        let is_failed_site =
            session.is_pgherd() && self.section.is_object() && cluster.running_primary().is_none();
        let is_blocked_site = self.primary_is_down
            && cluster.site.source.is_none()
            && settings_of(&cluster).remote_site.is_some();
        // The members of a standby cluster may all be stopped for a rewind from a lost source.
        let awaits_source = self.primary_is_down && cluster.site.source.is_some();
        if leader.is_none() && !is_failed_site && !is_blocked_site && !awaits_source {
            bail!("This cluster has no leader");
        }
        if self.is_done(&cluster, leader) && is_standby(&cluster) == self.section.is_object() {
            session
                .console
                .print("Cluster is already in the required state")?;
            return Ok(Verdict::Done);
        }
        if is_failed_site && cluster.site.source.is_none() && !force {
            session.console.warn("the members will be rewound, which discards the commits that the other site has not received");
        }
        let trouble = cluster
            .leader_member()
            .and_then(|it| it.doc.trouble.as_ref())
            .filter(|_| is_standby(&cluster));
        if let Some(cause) = trouble.filter(|_| self.role == Role::Primary) {
            session.console.warn(err!(
                "the standby leader may lack commits of the other site: {}",
                printable(cause.cause())
            ));
        }
        if self.primary_is_down && !force {
            session.console.warn("if the other site still has a primary, both sites will accept writes, and the commits of one will be lost");
        }
        let action = self.action;
        if !force
            && !session
                .console
                .confirm(&format!(
                    "Are you sure you want to {action} {scope} cluster?"
                ))
                .await?
        {
            bail!("Aborted {action}");
        }
        let response = session
            .patch_config(&cluster, &json!({"standby_cluster": self.section}))
            .await?;
        if response.status != 200 {
            session.console.print(format!(
                "Failed: {action} {scope} cluster, {}",
                response.summary()
            ))?;
            return Ok(Verdict::Refused);
        }
        if self.primary_is_down || (self.role == Role::Primary && cluster.site.refusal.is_some()) {
            self.request_decision(session, &scope, is_blocked_site)
                .await?;
        }
        self.wait(session, &scope, leader).await
    }

    /// Replaces an earlier refusal by this request, unless the promotion has been approved already.
    async fn request_decision(
        &self,
        session: &Session<'_>,
        scope: &str,
        is_blocked_site: bool,
    ) -> Result<(), Stop> {
        let dcs = session.dcs(scope).await?;
        let write = async || {
            let stored = dcs.read(deadline()).await?.cluster.site;
            if stored.source.is_none() && !is_blocked_site {
                return Ok(());
            }
            let record = SiteRecord {
                primary_is_down: self.primary_is_down,
                refusal: None,
                ..stored
            };
            let write = DcsWrite::Site(Box::new(record));
            dcs.write(None, write, deadline()).await
        };
        let mut result = Err(DcsError::Conflict);
        for _ in 0..WRITE_ATTEMPTS {
            if result == Err(DcsError::Conflict) {
                result = write().await;
            }
        }
        result.map_err(|cause| session.dcs_error("request the promotion", cause))
    }

    /// Waits until the leader is running in its new role, and the former leader is running or has
    /// left the cluster.
    async fn wait(&self, session: &Session<'_>, scope: &str, old: Option<&MemberName>) -> Outcome {
        let mut timer = ProgressTimer::start(MembersWork::default(), boottime());
        let mut progress = Progress::begin(session.console);
        session.console.set_unfinished(err!(
            "the configuration has been changed, and the members continue to {} the cluster",
            self.action,
            hint = "follow it with pgherd list {}",
            pgherd_types::shell_word(scope)
        ));
        loop {
            let cluster = session.cluster(scope).await?;
            if self.is_done(&cluster, old) {
                session
                    .console
                    .print(format!("{scope} cluster is successfully {}d", self.action))?;
                return Ok(Verdict::Done);
            }
            if let (Some(refusal), Role::Primary) = (&cluster.site.refusal, self.role) {
                return withdraw(session, scope, &cluster, refusal).await;
            }
            let state = status(&cluster, old);
            if progress.enters(state.clone()) {
                session.console.print(&state)?;
            }
            progress.remind(state + &members_work(&cluster));
            timer.observe(cluster.members_work(), boottime());
            if timer.is_stalled(ROLE_CHANGE_TIMEOUT, boottime()) {
                let seconds = ROLE_CHANGE_TIMEOUT.as_secs();
                session.console.print(format!(
                    "Failed: {} has not completed, and has made no progress for {seconds} seconds",
                    self.action
                ))?;
                return Ok(Verdict::Refused);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_done(&self, cluster: &Cluster, old: Option<&MemberName>) -> bool {
        let leader = cluster.leader_member().map(|it| &it.doc);
        let former = old.and_then(|name| cluster.doc_of(name));
        leader.is_some_and(|it| it.role == Some(self.role) && it.is_running())
            && former.is_none_or(|it| it.is_running())
    }
}

/// Reports a refused promotion, and restores the configuration.
async fn withdraw(
    session: &Session<'_>,
    scope: &str,
    cluster: &Cluster,
    refusal: &Error,
) -> Outcome {
    let refusal = printable(refusal.to_string());
    session
        .console
        .print(format!("Failed: promote {scope} cluster, {refusal}"))?;
    if let Some(section) = retained_source(cluster) {
        let change = json!({"standby_cluster": section});
        let response = session.patch_config(cluster, &change).await?;
        if response.status != 200 {
            session.console.warn(err!(
                "could not restore standby_cluster in the configuration: {}",
                response.summary(),
                hint = "run pgherd demote-cluster"
            ));
        }
    }
    Ok(Verdict::Refused)
}

/// The section `standby_cluster`, if it is in effect although the configuration lacks it.
fn retained_source(cluster: &Cluster) -> Option<Value> {
    let section = cluster.site.source.as_ref();
    serde_json::from_str(section.filter(|_| !is_standby(cluster))?).ok()
}

/// True if the dynamic configuration has the section `standby_cluster`.
fn is_standby(cluster: &Cluster) -> bool {
    settings_of(cluster).standby_cluster.is_some()
}

fn status(cluster: &Cluster, old: Option<&MemberName>) -> String {
    let leader = cluster.leader.as_ref().map(|leader| &leader.name);
    let lock = match leader {
        Some(name) => format!(
            "{name} holds the leader lock and {}",
            activity(cluster, name)
        ),
        None => "the cluster has no leader".to_owned(),
    };
    match old.filter(|old| Some(*old) != leader) {
        Some(old) => format!("{lock}; the former leader {old} {}", activity(cluster, old)),
        None => lock,
    }
}

/// What the member key shows, as the predicate of a sentence.
fn activity(cluster: &Cluster, name: &MemberName) -> String {
    let Some(doc) = cluster.doc_of(name) else {
        return "has no member key".to_owned();
    };
    match doc.role.filter(|_| doc.is_running()) {
        Some(Role::Primary) => "is running as a primary".to_owned(),
        Some(Role::StandbyLeader) => "is running as a standby leader".to_owned(),
        Some(Role::Replica) => "is in recovery".to_owned(),
        _ => format!("is in state \"{}\"", doc.state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{LeaderKey, Member, MemberDoc};

    #[test]
    fn a_promotion_is_complete_without_a_former_leader_that_has_failed() {
        let member = |name: &str, role, state: &str| {
            let doc = MemberDoc {
                role: Some(role),
                state: state.into(),
                ..MemberDoc::default()
            };
            let (name, lease) = (MemberName::from(name), None);
            (name.clone(), Member { name, lease, doc })
        };
        let (name, lease) = ("new".into(), None);
        let mut cluster = Cluster {
            leader: Some(LeaderKey { name, lease }),
            members: [member("new", Role::Primary, "running")].into(),
            ..Cluster::default()
        };
        assert_eq!(
            status(&cluster, Some(&"old".into())),
            "new holds the leader lock and is running as a primary; the former leader old has no \
             member key"
        );
        let change = Change::promotion(false);
        assert!(change.is_done(&cluster, Some(&"old".into())));
        cluster
            .members
            .extend([member("old", Role::Replica, "starting")]);
        assert!(!change.is_done(&cluster, Some(&"old".into())));
    }
}
