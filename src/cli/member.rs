//! `member`: drains, undrains or removes one member.

use super::cluster_operation::{follow, request};
use super::console::{Outcome, Stop, Verdict};
use super::host_clusters;
use super::repeatable::{Repeatable, report_unchanged};
use super::session::{ClusterArguments, Connection, Session};
use crate::host_agents::DIRECTORY;
use clap::{Args, Subcommand};
use pgherd_api::requests::MemberChangeRequest;
use pgherd_api_client::printable;
use pgherd_types::{
    Cluster, MemberAction, MemberName, OperationKind, RecordedState, Result, bail, err,
};
use serde_json::json;

#[derive(Subcommand)]
pub enum MemberCommand {
    /// Take a member's roles and clients away, so that its machine can be stopped. The leader
    /// switches over first.
    Drain(ClusterArguments<DrainArguments>),
    /// Return a drained or removed member to service.
    Undrain(ClusterArguments<MemberArguments>),
    /// Drain a member, stop its PostgreSQL, and drop its slot and its vote. No database is deleted.
    Remove(ClusterArguments<RemoveArguments>),
}

#[derive(Args)]
pub struct MemberArguments {
    /// Name of the member or witness.
    #[arg(value_name = "MEMBER")]
    name: String,
    #[command(flatten)]
    repeatable: Repeatable,
}

#[derive(Args)]
pub struct DrainArguments {
    #[command(flatten)]
    member: MemberArguments,
    /// Continue even if the member is the last standby, or the store's quorum depends on it.
    #[arg(long)]
    allow_degraded: bool,
}

#[derive(Args)]
pub struct RemoveArguments {
    #[command(flatten)]
    drain: DrainArguments,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

impl MemberCommand {
    pub fn connection(&self) -> &Connection {
        match self {
            Self::Drain(arguments) => &arguments.connection,
            Self::Undrain(arguments) => &arguments.connection,
            Self::Remove(arguments) => &arguments.connection,
        }
    }

    pub async fn run(&self, session: &Session<'_>) -> Outcome {
        let (action, MemberArguments { name, repeatable }, allow_degraded) = match self {
            Self::Drain(it) => (MemberAction::Drain, &it.own.member, it.own.allow_degraded),
            Self::Undrain(it) => (MemberAction::Undrain, &it.own, false),
            Self::Remove(it) => (
                MemberAction::Remove,
                &it.own.drain.member,
                it.own.drain.allow_degraded,
            ),
        };
        let (scope, console) = (session.scope(None)?, session.console);
        let cluster = session.cluster(&scope).await?;
        let member = MemberName::from(name.as_str());
        let is_unchanged = repeatable.if_needed && is_applied(&cluster, &member, &action);
        // Only the agents can tell a witness or a stopped member from a mistyped name.
        let is_known =
            cluster.members.contains_key(&member) || cluster.records.by_name.contains_key(&member);
        if !(is_unchanged && is_known) {
            if action.drains() && cluster.is_led_by(&member) {
                super::leader_change::warn(session, &scope, &cluster, "switchover").await;
            }
            if matches!(self, Self::Remove(it) if !it.own.force)
                && !console
                    .confirm(&format!("Remove {name} from cluster {scope}?"))
                    .await?
            {
                bail!("Aborted removal");
            }
            let body = MemberChangeRequest {
                member: name.clone(),
                action: action.as_str().to_owned(),
                allow_degraded,
                ..MemberChangeRequest::default()
            };
            change(session, &scope, &cluster, &body, |line| console.print(line)).await?;
        }
        if action == MemberAction::Remove && session.own_store(&scope).is_some() {
            super::store::await_removal(session, name).await?;
        }
        let others = other_clusters(&scope).filter(|_| action.drains());
        let state = match self {
            Self::Drain(_) if others.is_some() => format!("is drained in cluster {scope}"),
            Self::Drain(_) => format!("is drained in cluster {scope}, and can be stopped"),
            Self::Undrain(_) if is_unchanged => format!("is not drained in cluster {scope}"),
            Self::Undrain(_) => format!("is no longer drained in cluster {scope}"),
            Self::Remove(_) => {
                format!("is removed from cluster {scope}; its data directory was left in place")
            }
        };
        if let Some(others) = others {
            console.warn(err!(
                "this host also has other clusters ({others}), which the command does not affect",
                hint = "before you stop a machine, repeat it with -c for each of its clusters"
            ));
        }
        if is_unchanged {
            return report_unchanged(console, format!("{name} {state}"));
        }
        console.print(format!("Success: {name} {state}"))?;
        Ok(Verdict::Done)
    }
}

/// The names of the other clusters in this host's directory, if there are any.
fn other_clusters(scope: &str) -> Option<String> {
    let mut clusters = host_clusters::list();
    clusters.retain(|it| it.name != scope && it.found.file.starts_with(DIRECTORY));
    let names = Vec::from_iter(clusters.iter().map(|it| printable(&it.name)));
    (!names.is_empty()).then(|| names.join(", "))
}

/// Whether the member is in the state that the action leads to. Its record alone is no proof,
/// because a change that is in progress or has failed may already have written it.
fn is_applied(cluster: &Cluster, name: &MemberName, action: &MemberAction) -> bool {
    let state = match action {
        MemberAction::Drain => RecordedState::Drained,
        MemberAction::Remove => RecordedState::Removed,
        MemberAction::Undrain | MemberAction::Add { .. } => RecordedState::Active,
    };
    let last = cluster.operation.as_ref().and_then(|it| it.member_change());
    let is_unfinished =
        last.is_some_and(|it| it.member == *name && (!it.has_ended || it.error.is_some()));
    let doc = cluster.doc_of(name);
    cluster.records.state(name.as_str()) == state
        && !is_unfinished
        && doc.is_none_or(|it| it.tags.is_drained() == action.drains())
}

/// Requests the change, and waits for its end.
pub async fn change(
    session: &Session<'_>,
    scope: &str,
    cluster: &Cluster,
    body: &MemberChangeRequest,
    progress: impl Fn(&str) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let id = request(session, cluster, OperationKind::Member, Some(json!(body))).await?;
    let ended = follow(session, scope, id, progress).await?;
    match ended.member_change().and_then(|it| it.error.as_ref()) {
        Some(cause) => bail!("could not {} {}", body.action, body.member, source = cause),
        None => Ok(()),
    }
}
