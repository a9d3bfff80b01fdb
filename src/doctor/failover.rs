//! Checks that another member could take over if the leader failed now, and which commits such a
//! failover could lose in a synchronous mode.

use super::members::Api;
use super::{Diagnosis, Report};
use pgherd_api::summary::{Answer, Level, Summary, Verdict};
use pgherd_api_client::printable;
use pgherd_node_config::NodeSettings;
use pgherd_types::{Cluster, Member, err};

/// `responsive` are the other members that responded to this node.
pub async fn check(
    settings: &NodeSettings,
    api: &Api,
    (cluster, responsive): (&Cluster, &[&Member]),
    report: &mut Report,
) {
    if cluster.is_reverting() {
        return report.skip("failover", "the cluster operation is being reverted");
    }
    let Some(leader) = &cluster.leader else {
        // A cluster that has never been started has no leader to lose.
        let exists = cluster.initialize.is_some() || !cluster.members.is_empty();
        let problem = Diagnosis::new(
            "the cluster has no leader",
            "`pgherd explain` shows why no member is promoted",
        );
        return report.add("failover", exists.then_some(problem));
    };
    for Member { name, doc, .. } in cluster.members.values() {
        if let Some(stall) = doc.stall {
            report.note(
                "stall",
                printable(format!(
                    "the last failover replaced {name}, but {}",
                    stall.warning()
                )),
            );
        }
    }
    let mut members = responsive.to_vec();
    members.extend(cluster.members.get(&settings.name));
    // The leader has the most recent WAL positions.
    members.sort_by_key(|member| member.name != leader.name);
    let mut cause = err!("no member that runs pgherd responds");
    for member in members.iter().filter(|member| member.doc.pgherd.is_some()) {
        // An older agent treats the unknown path as a health check.
        let summary = api.get(member, "/summary").await.and_then(|document| {
            let is_older = |_| err!("its version of pgherd has no GET /summary");
            serde_json::from_value::<Summary>(document).map_err(is_older)
        });
        match summary {
            Ok(summary) if summary.failover.answer == Answer::Unknown => {
                cause = summary.failover.text
            }
            Ok(summary) => {
                let remedy = "see `pgherd explain --if leader-lost`";
                return check_summary(&summary, remedy, report);
            }
            Err(error) => cause = err!("{}", member.name, source = error),
        }
    }
    report.skip("failover", cause);
}

/// `remedy` applies if the cluster cannot fail over, and the summary has no hint.
pub fn check_summary(summary: &Summary, remedy: &str, report: &mut Report) {
    report.add("failover", obstacle(summary, remedy));
    check_sites(summary, report);
    advise(summary, report);
    check_local_commits(summary, report);
}

fn advise(summary: &Summary, report: &mut Report) {
    for advice in &summary.advice {
        let check = if advice.id.starts_with("restart_") {
            "restart"
        } else {
            "conditions"
        };
        report.advise(check, [Diagnosis::from_hinted(&advice.text, "")]);
    }
    // In a synchronous mode, possible data loss has a higher level.
    let is_asynchronous = summary.data_loss.answer == Answer::Yes
        && summary.data_loss.level == Level::Ok
        && summary.operation.is_none();
    // The mode has no effect in a standby cluster.
    let is_standby_cluster = (summary.members.iter())
        .any(|member| member.entry().role.as_deref() == Some("standby_leader"));
    if is_asynchronous && !is_standby_cluster && summary.failover.answer == Answer::Yes {
        let advice = Diagnosis::new(
            "replication is asynchronous, so a failover can lose commits",
            "unless your RPO allows that, run `pgherd edit-config -s synchronous_mode=true`",
        );
        report.advise("replication_mode", [advice]);
    }
}

fn check_sites(summary: &Summary, report: &mut Report) {
    let Some(sites) = &summary.sites else {
        return;
    };
    if sites.verdict.answer == Answer::Yes {
        return report.note("sites", printable(&sites.verdict.text));
    }
    let at_risk = sites.sites.iter();
    let at_risk = at_risk.filter(|site| site.verdict.answer != Answer::Yes);
    let problems = at_risk.map(|site| {
        let text = err!("if site {} is lost", site.name, source = &site.verdict.text);
        Diagnosis::from_hinted(&text, "see `pgherd explain --if site-lost=NAME`")
    });
    report.add("sites", problems);
}

/// A deliberate setting is only noted.
fn check_local_commits(summary: &Summary, report: &mut Report) {
    for setting in &summary.local_commits {
        let message = format!("data loss is possible: {setting}");
        match setting.remedy() {
            Some(remedy) => report.add("data_loss", [Diagnosis::new(message, remedy)]),
            None => report.note("data_loss", printable(&message)),
        }
    }
}

fn obstacle(summary: &Summary, remedy: &str) -> Option<Diagnosis> {
    let Verdict {
        level,
        answer,
        text,
    } = &summary.failover;
    let message = err!(
        "no member could take over if the leader failed now",
        source = text
    );
    (*answer == Answer::No && *level != Level::Ok).then(|| Diagnosis::from_hinted(&message, remedy))
}
