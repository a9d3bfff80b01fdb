//! Checks that this node's agent and PostgreSQL server are running, and reports the agent's reason
//! if they are not.

use super::members::Api;
use super::{CONFIGURATION_REMEDY, Diagnosis, Node, Report};
use pgherd_api::status::Status;
use pgherd_assessment::operation_progress::is_planned_stop;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::{agent_runs, state_dir_for};
use pgherd_types::{Cluster, Error, Member, MemberDoc, err};

const SEE_LOG: &str = "see `pgherd explain` for this member, the agent's log, and PostgreSQL's log";

/// Built from the configuration, so that the agent can be queried without the DCS.
fn local_member(settings: &NodeSettings) -> Member {
    Member {
        name: settings.name.clone(),
        lease: None,
        doc: MemberDoc {
            api_url: Some(settings.restapi.api_url()),
            certificates: Vec::from_iter(pgherd_agent::wire::api_fingerprint(settings)),
            ..MemberDoc::default()
        },
    }
}

/// Whether Patroni responds as this member.
pub async fn is_patroni(settings: &NodeSettings, api: &Api) -> bool {
    let status = api.get::<Status>(&local_member(settings), "/patroni").await;
    status.is_ok_and(|it| {
        it.is_from_patroni() && it.other_identity(&settings.scope, &settings.name).is_none()
    })
}

/// The address of the REST API must be free, unless this member's Patroni uses it.
pub fn check_listen_address(node: &Node, cluster: Option<&Cluster>) -> Option<Diagnosis> {
    let is_absent = cluster.is_some_and(|it| !it.members.contains_key(&node.settings.name));
    if node.runs_patroni && !is_absent {
        return None;
    }
    let cause = pgherd_agent::wire::check_listen_address(node.settings).err()?;
    Some(Diagnosis::new(cause, CONFIGURATION_REMEDY))
}

pub async fn check(node: &Node<'_>, api: &Api, cluster: Option<&Cluster>, report: &mut Report) {
    let settings = node.settings;
    let mut this = local_member(settings);
    let published = cluster.and_then(|cluster| cluster.members.get(&settings.name));
    let published = published.map(|member| &member.doc);
    let served = published.iter().flat_map(|doc| doc.certificates.clone());
    this.doc.certificates.extend(served);
    let state_dir = state_dir_for(&node.options.data_dir, node.options.state_dir.as_deref());
    let trouble = published.and_then(|doc| doc.trouble.as_ref());
    let problem = match api.get::<Status>(&this, "/patroni").await {
        Ok(_) if cluster.is_some_and(|it| is_planned_stop(it, &settings.name)) => {
            trouble.map(warning)
        }
        Ok(status) => server_problem(&status, trouble),
        Err(cause) if agent_runs(&state_dir) => Some(Diagnosis::new(
            err!(
                "the agent is running, but its REST API does not respond",
                source = cause
            ),
            "check restapi.listen, restapi.connect_address, the firewall and the agent's log",
        )),
        // The state directory may be unreadable for this user.
        Err(cause) if !node.is_agent_user => Some(Diagnosis::new(
            err!("the agent does not respond", source = cause),
            format!("check `systemctl status {}`", node.service),
        )),
        // `doctor` also validates a node before its first start.
        Err(_) if matches!(state_dir.try_exists(), Ok(false)) => {
            return report.skip("agent", "the agent has not been started on this node yet");
        }
        Err(_) => Some(Diagnosis::new(
            match node.postgres_running {
                true => "the agent is not running, so no agent manages the running PostgreSQL",
                false => "neither the agent nor PostgreSQL is running",
            },
            format!(
                "start the agent with `systemctl start {0}`; if it exits, see `journalctl -u {0}`",
                node.service
            ),
        )),
    };
    report.add("agent", problem);
}

/// `status` is the response to `GET /patroni`, and `trouble` comes from the member key.
fn server_problem(status: &Status, trouble: Option<&Error>) -> Option<Diagnosis> {
    let state = status.state.as_str().unwrap_or("unknown");
    let has_leader = !status.cluster_unlocked;
    let problem = if state != "running" {
        format!("PostgreSQL is not running normally on this node (state: {state})")
    } else if status.role.as_str() == Some("replica")
        && has_leader
        && status.replication_state.is_unset()
    {
        "this replica is not receiving WAL".to_owned()
    } else {
        return trouble.map(warning);
    };
    let reason = status.pgherd.get().and_then(|it| it.reason.text.as_ref());
    Some(match (trouble, reason) {
        (Some(cause), _) => warning(&cause.clone().context(problem)),
        (None, Some(cause)) => reported(&cause.clone().context(problem)).same_as("member_stuck"),
        (None, None) => Diagnosis::new(problem, SEE_LOG),
    })
}

fn warning(trouble: &Error) -> Diagnosis {
    reported(trouble).same_as("member_warning")
}

fn reported(error: &Error) -> Diagnosis {
    Diagnosis::from_hinted(error.clone().with_closed_parenthesis(), SEE_LOG)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn server_problem(status: &Value, trouble: Option<&str>) -> Option<Diagnosis> {
        super::server_problem(&status.into(), trouble.map(Error::from_wire).as_ref())
    }

    #[test]
    fn a_stopped_server_is_reported_with_the_agents_reason_and_hint() {
        let reason = json!({"text": "diverged (no rewind; hint: reinitialize)"});
        let status = json!({"state": "stopped", "pgherd": {"reason": reason}});
        let problem = server_problem(&status, None).unwrap();
        assert!(
            problem.message.ends_with("diverged (no rewind)"),
            "{problem}"
        );
        assert_eq!(problem.remedy, "reinitialize");
    }

    #[test]
    fn a_running_replica_must_receive_wal_if_there_is_a_leader() {
        let mut status = json!({"state": "running", "role": "replica"});
        assert!(server_problem(&status, None).is_some());
        status["replication_state"] = "streaming".into();
        assert_eq!(server_problem(&status, None), None);
        assert!(server_problem(&status, Some("the disk is slow")).is_some());
        let leaderless = json!({"state": "running", "role": "replica", "cluster_unlocked": true});
        assert_eq!(server_problem(&leaderless, None), None);
    }
}
