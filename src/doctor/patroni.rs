//! The checks of a cluster on a member that runs Patroni. They replace those that need pgherd's
//! agent, and answer the questions of `status`.

use super::members::Api;
use super::postgresql::{show_progress, show_status_line};
use super::{Diagnosis, Node, Report, failover, migration};
use crate::patroni_cluster::{Reader, Reading};
use pgherd_api::summary::{Answer, Summary};
use pgherd_api_client::printable;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::Extent;
use pgherd_types::{Cluster, err};

/// Whether the keys show that this member runs Patroni. Without its key, the other members decide.
pub fn manages(settings: &NodeSettings, cluster: &Cluster) -> bool {
    match cluster.doc_of(&settings.name) {
        Some(doc) => doc.pgherd.is_none(),
        None => {
            let mut docs = cluster.members.values().map(|it| &it.doc).peekable();
            docs.peek().is_some() && docs.all(|it| it.pgherd.is_none())
        }
    }
}

pub async fn check(node: &Node<'_>, api: &Api, cluster: &Cluster, report: &mut Report) {
    let settings = node.settings;
    let reader = Reader {
        rest: api.rest(),
        scope: &settings.scope,
        store: settings.dcs.product(),
        node: Some(settings),
        extent: Extent::Complete(&show_progress),
    };
    let Reading {
        observations,
        unchecked,
    } = reader.read(cluster).await;
    show_status_line("");
    if !cluster.members.contains_key(&settings.name) {
        check_absence(node, report);
    }
    for (name, cause) in unchecked {
        report.skip("conditions", err!("member {name}", source = cause));
    }
    let summary = observations.summary();
    let mut problems = Vec::from_iter(&summary.problems);
    problems.retain(|it| !report.covers_on(&it.id, it.member.as_deref().unwrap_or_default()));
    let remedy = "see the logs of Patroni and PostgreSQL on that member";
    report.add(
        "members",
        problems
            .iter()
            .map(|it| Diagnosis::from_hinted(&it.text, remedy)),
    );
    let remedy = "remove the obstacle of at least one replica, or add a replica";
    failover::check_summary(&summary, remedy, report);
    note_answers(&summary, report);
    migration::check(node, &observations, &summary, report);
}

/// `doctor` also validates a node before its first start.
fn check_absence(node: &Node, report: &mut Report) {
    if !node.options.data_dir.join("PG_VERSION").exists() {
        return report.skip("agent", "the agent has not been started on this node yet");
    }
    let problem = Diagnosis::new(
        "this node has no member key, so its agent is stopped or cannot reach the DCS",
        format!(
            "see `systemctl status {0}` and `journalctl -u {0}`",
            node.service
        ),
    );
    report.add("agent", [problem]);
}

/// A cluster that cannot fail over is a problem rather than a note.
fn note_answers(summary: &Summary, report: &mut Report) {
    if let Some(time) = &summary.failover_time {
        let (candidates, time) = (&summary.failover.text, &time.text);
        let text = format!("failover is possible: {candidates}, in {time}");
        report.note("failover", printable(text));
    }
    // Each of the local commits has been reported.
    if summary.local_commits.is_empty() {
        let answer = match summary.data_loss.answer {
            Answer::Yes => "data loss is possible",
            Answer::No => "a failover loses no data",
            Answer::Unknown => "data loss cannot be ruled out",
        };
        let text = format!("{answer}: {}", summary.data_loss.text);
        report.note("data_loss", printable(text));
    }
}
