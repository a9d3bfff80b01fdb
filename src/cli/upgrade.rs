//! `upgrade`: requests a major upgrade, or its end, and shows the progress.

use super::cluster_operation::{last, line, request, watch};
use super::console::{Outcome, Verdict};
use super::session::Session;
use clap::Args;
use pgherd_api::requests::{UpgradeAction, UpgradeRequest};
use pgherd_api_client::printable;
use pgherd_types::{Cluster, OperationKind, Upgrade, UpgradePhase, bail};
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Args)]
pub struct UpgradeArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// The new major version. Without any option, the command shows the last upgrade.
    #[arg(long, value_name = "VERSION", group = "action")]
    to: Option<u32>,
    /// List every obstacle and estimate the pause, without changing anything.
    #[arg(long, requires = "to")]
    check: bool,
    /// The standby that stays on the old version, or `none` [default: one, if another remains].
    #[arg(long, value_name = "MEMBER", requires = "to")]
    keep: Option<String>,
    /// Accept the loss of logical slots, which cannot be upgraded from PostgreSQL 16 or older.
    #[arg(long, requires = "to")]
    drop_slots: bool,
    /// Accept that the indexes which the check lists can return wrong results until you rebuild them.
    #[arg(long, requires = "to")]
    reindex_later: bool,
    /// Return to the old version without any loss. Possible before the phase `switching`.
    #[arg(long, group = "action")]
    abort: bool,
    /// Upgrade the standby that was kept on the old version.
    #[arg(long, group = "action")]
    confirm: bool,
    /// Promote the standby that was kept on the old version. All writes since the upgrade are lost.
    #[arg(long, group = "action")]
    revert: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

impl UpgradeArguments {
    /// The body of the request, and the question to ask first.
    fn request(&self) -> Option<(Value, Option<String>)> {
        let action = |action, question: Option<&str>| {
            let body = UpgradeRequest {
                action: Some(action),
                ..UpgradeRequest::default()
            };
            Some((json!(body), question.map(str::to_owned)))
        };
        match self.to {
            Some(to) => {
                let body = UpgradeRequest {
                    to: Some(to.into()),
                    check: Some(self.check),
                    drop_slots: Some(self.drop_slots),
                    reindex_later: self.reindex_later.then_some(true),
                    keep: self.keep.clone(),
                    action: None,
                };
                Some((
                    json!(body),
                    (!self.check).then(|| {
                        format!("Upgrade the cluster to PostgreSQL {to}? Writes will be paused.")
                    }),
                ))
            }
            None if self.abort => action(UpgradeAction::Abort, None),
            None if self.confirm => action(
                UpgradeAction::Confirm,
                Some("Confirm the upgrade? It cannot be reverted afterwards."),
            ),
            None if self.revert => action(
                UpgradeAction::Revert,
                Some("Revert the upgrade? All writes since the upgrade will be lost."),
            ),
            None => None,
        }
    }
}

pub async fn upgrade(session: &Session<'_>, arguments: &UpgradeArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let cluster = session.cluster(&scope).await?;
    let id = match arguments.request() {
        Some((body, question)) => {
            if let Some(question) = question.filter(|_| !arguments.force)
                && !session.console.confirm(&question).await?
            {
                bail!("Aborted upgrade");
            }
            request(session, &cluster, OperationKind::Upgrade, Some(body)).await?
        }
        None => last(
            &cluster,
            OperationKind::Upgrade,
            "pgherd upgrade --to VERSION --check",
        )?,
    };
    let is_ending = arguments.abort || arguments.confirm || arguments.revert;
    let mut printed = BTreeSet::new();
    watch(session, &scope, id, |cluster, operation| {
        let Some(upgrade) = operation.upgrade() else {
            return Ok(None);
        };
        let history = if is_ending {
            Vec::new()
        } else {
            completed_phases(upgrade)
        };
        let result = result(upgrade, arguments.abort);
        let lines = history
            .into_iter()
            .chain(member_errors(cluster, upgrade))
            .chain(result.iter().flat_map(|(lines, _)| lines.clone()));
        for line in lines.filter(|line| printed.insert(line.clone())) {
            session.console.print(line)?;
        }
        Ok(result.map(|(_, verdict)| verdict))
    })
    .await
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

fn completed_phases(upgrade: &Upgrade) -> Vec<String> {
    use UpgradePhase::{Aborted, Confirming, Done, Switching, Unconfirmed};
    let mut lines: Vec<_> = upgrade
        .notes
        .iter()
        .map(|note| line("note", note))
        .collect();
    if let Some(estimate_ms) = upgrade.estimate_ms {
        lines.push(line(
            "checking",
            format!(
                "rehearsal passed; writes will wait about {} s",
                estimate_ms.div_ceil(1000)
            ),
        ));
    }
    lines.extend(upgrade.shutdown.map(|it| {
        line(
            "stopping",
            format!("{} has stopped at {}", upgrade.leader, it.lsn),
        )
    }));
    let Some(converted) = &upgrade.converted else {
        return lines;
    };
    lines.push(line(
        "converting",
        format!("pg_upgrade took {}", seconds(converted.took_ms)),
    ));
    if upgrade.phase.precedes_commit() || upgrade.phase == Aborted {
        return lines;
    }
    if !upgrade.standbys.is_empty() {
        let (linked, received) = (converted.linked_bytes >> 20, converted.bundle_bytes >> 20);
        lines.push(line(
            "linking",
            format!("a standby links {linked} MB, and receives {received} MB"),
        ));
    }
    if upgrade.phase != Switching {
        let waited = upgrade
            .paused_ms
            .map(|ms| format!("; clients waited {}", seconds(ms)));
        lines.push(line(
            "switching",
            format!(
                "the primary runs PostgreSQL {}{}",
                upgrade.to,
                waited.unwrap_or_default()
            ),
        ));
    }
    if matches!(upgrade.phase, Unconfirmed | Confirming | Done) {
        lines.push(line("finishing", "statistics collected"));
        lines.extend(upgrade.warnings.iter().map(|it| line("warning", it)));
    }
    lines
}

/// Before the commit, errors end the upgrade and appear in its result.
fn member_errors(cluster: &Cluster, upgrade: &Upgrade) -> Vec<String> {
    let mut lines = Vec::new();
    for name in cluster.members.keys() {
        if let Some(report) = cluster.progress_of(name)
            && !upgrade.phase.precedes_commit()
        {
            let warning = |error| line("warning", format!("{name}: {error}"));
            lines.extend(report.errors.iter().map(warning));
        }
    }
    lines
}

/// `None` while the command must keep watching.
fn result(upgrade: &Upgrade, wants_abort: bool) -> Option<(Vec<String>, Verdict)> {
    let (from, to) = (upgrade.from, upgrade.to);
    let kept = printable(upgrade.kept.as_ref().map_or("", |it| it.as_str()));
    let (summary, verdict) = match upgrade.phase {
        UpgradePhase::Checked if upgrade.errors.is_empty() => (
            format!("The cluster can be upgraded from PostgreSQL {from} to {to}."),
            Verdict::Done,
        ),
        UpgradePhase::Checked => (
            format!("The cluster cannot be upgraded to PostgreSQL {to} yet."),
            Verdict::Exit(1),
        ),
        UpgradePhase::Aborted => (
            "The upgrade was aborted. The cluster stays on the old version, and no data was lost."
                .to_owned(),
            if wants_abort {
                Verdict::Done
            } else {
                Verdict::Exit(1)
            },
        ),
        UpgradePhase::Unconfirmed => (
            format!("{kept} stays on {from}. Run `pgherd upgrade --confirm` or `--revert`."),
            Verdict::Done,
        ),
        UpgradePhase::Done => (format!("The cluster runs PostgreSQL {to}."), Verdict::Done),
        UpgradePhase::Reverted => (
            format!(
                "{kept} is being promoted on PostgreSQL {from}, and the other members will be reinitialized."
            ),
            Verdict::Done,
        ),
        _ => return None,
    };
    let errors = upgrade
        .errors
        .iter()
        .filter(|_| !wants_abort)
        .map(|error| line("error", error));
    Some((errors.chain([summary]).collect(), verdict))
}
