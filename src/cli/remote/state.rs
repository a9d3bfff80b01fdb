//! Reconstructs the keys of the DCS from the documents of the REST API, as far as those show them.

use pgherd_api::cluster::{ClusterMember, ClusterStatus, Lag};
use pgherd_api::status::Status;
use pgherd_api::summary::Summary;
use pgherd_dcs::Layout;
use pgherd_dcs::codec::{self, KeyValue};
use pgherd_types::{Cluster, LeaseId, Lsn, MemberName};
use serde_json::{Value, json};

pub fn cluster(
    view: &ClusterStatus,
    status: &Status,
    history: Value,
    config: Option<Value>,
) -> Cluster {
    let with_role = |roles: &[&str]| -> Vec<&str> {
        let has_role = |it: &&ClusterMember| roles.contains(&it.role.as_deref().unwrap_or(""));
        let members = view.members.iter().filter(has_role);
        members.filter_map(|it| it.name.as_deref()).collect()
    };
    let leader = with_role(&["leader", "standby_leader"]).pop();
    let standbys = with_role(&["sync_standby", "quorum_standby"]);
    let mode = match with_role(&["quorum_standby"]).is_empty() {
        true => json!(!standbys.is_empty()),
        false => json!("quorum"),
    };
    let config = config.unwrap_or(json!({"pause": view.pause, "synchronous_mode": mode}));
    // Without a leader, the key's leader is unknown. A present member keeps the roles visible.
    let sync_leader = leader.or(standbys.first().copied());
    let sync = json!({"leader": sync_leader, "sync_standby": standbys.join(",")});
    let failovers = view.pgherd.failovers.iter().map(|it| failover(it.json()));
    let mut documents = vec![
        ("config".to_owned(), config),
        ("history".to_owned(), history),
        ("failover_history".to_owned(), failovers.collect()),
        ("status".to_owned(), json!({"optime": optime(view, status)})),
        ("sync".to_owned(), sync),
    ];
    if let Some(switchover) = &view.scheduled_switchover {
        let to = switchover.to.as_deref();
        let site = to.and_then(|it| it.strip_prefix("site "));
        let key = json!({"scheduled_at": switchover.at, "leader": switchover.from,
            "member": to.filter(|_| site.is_none()), "site": site});
        documents.push(("failover".to_owned(), key));
    }
    for member in &view.members {
        let name = member.name.as_deref().unwrap_or_default();
        let mut key = member_key(member);
        if Some(name) == leader {
            key["pgherd_standbys"] = measured_lags(view);
        }
        documents.push((format!("members/{name}"), key));
    }
    let texts = [
        ("leader", leader),
        ("initialize", status.database_system_identifier.as_deref()),
    ];
    let texts = texts.map(|(name, text)| Some((name.to_owned(), text?.to_owned())));
    let documents = documents.into_iter().map(|(key, it)| (key, it.to_string()));
    let layout = Layout::new("/", "remote", MemberName::default());
    let key = |(name, value): (String, String)| KeyValue {
        key: layout.key(&name).into_bytes(),
        value: value.into_bytes(),
        create_revision: 1,
        mod_revision: 1,
        // A key without a lease would be reported as a fault.
        lease: Some(LeaseId::new(1)),
    };
    let keys = Vec::from_iter(documents.chain(texts.into_iter().flatten()).map(key));
    codec::cluster(&layout, 1, &keys).0
}

/// Adds the fields of the member keys that only the summary shows.
pub fn add_agents(cluster: &mut Cluster, summary: &Summary) {
    for entry in summary.members.iter().map(|it| it.json()) {
        let name = MemberName::from(entry["name"].as_str().unwrap_or_default());
        if let Some(member) = cluster.members.get_mut(&name) {
            let addresses = serde_json::from_value(entry["virtual_ips"].clone());
            member.doc.virtual_ips = addresses.unwrap_or_default();
            member.doc.pgherd = entry["pgherd_version"].as_str().map(str::to_owned);
        }
    }
}

/// The cluster operation, the members' conditions, and the members that an election waits for.
pub fn notes(view: &ClusterStatus, summary: Option<&Summary>) -> Vec<String> {
    let operation = summary.and_then(|it| it.operation.as_ref());
    let operation = operation.map(|it| format!("In progress: {}", it.text));
    // Only a problem that comes from a condition has a start time.
    let problems = summary.into_iter().flat_map(|it| &it.problems);
    let conditions = problems.filter(|it| it.since.is_some());
    let awaited = view.pgherd.waiting_for.as_ref();
    let awaited = awaited.map(|it| format!("Waiting for: {} (synchronous members)", it.join(", ")));
    let conditions = conditions.map(|it| it.text.to_string());
    (operation.into_iter().chain(conditions).chain(awaited)).collect()
}

fn member_key(member: &ClusterMember) -> Value {
    let conn_url = |(host, port): (&str, u16)| match host.contains(':') {
        true => format!("postgres://[{host}]:{port}/postgres"),
        false => format!("postgres://{host}:{port}/postgres"),
    };
    let replication_state = (member.state.as_deref())
        .filter(|state| ["streaming", "in archive recovery"].contains(state));
    json!({
        "conn_url": member.host.as_deref().zip(member.port).map(conn_url),
        "api_url": member.api_url,
        "site": member.site,
        "state": replication_state.map_or(member.state.as_deref(), |_| Some("running")),
        "replication_state": replication_state,
        "role": match member.role.as_deref() {
            Some("leader") => "primary",
            Some("standby_leader") => "standby_leader",
            _ => "replica",
        },
        "timeline": member.timeline,
        "tags": member.tags,
        "xlog_location": lsn(&member.lsn),
        "receive_lsn": lsn(&member.receive_lsn),
        "replay_lsn": lsn(&member.replay_lsn),
        "pending_restart": member.pending_restart,
        "pending_restart_reason": member.pending_restart_reason,
        "scheduled_restart": member.scheduled_restart,
        "pgherd_progress": member.pgherd.progress,
    })
}

fn lsn(text: &Option<String>) -> Option<u64> {
    Some(text.as_ref()?.parse::<Lsn>().ok()?.0)
}

fn bytes(lag: &Option<Lag>) -> u64 {
    lag.as_ref().and_then(Lag::bytes).unwrap_or(0)
}

/// The leader's position, from which the lags follow that no upstream has measured.
fn optime(view: &ClusterStatus, status: &Status) -> u64 {
    let unmeasured = view.members.iter().filter(|it| it.pgherd.lag_ms.is_none());
    let positions =
        unmeasured.flat_map(|it| [(&it.lsn, &it.lag), (&it.replay_lsn, &it.replay_lag)]);
    let (behind, current): (Vec<_>, Vec<_>) = positions
        .filter_map(|(position, lag)| Some((lsn(position)?, bytes(lag))))
        .partition(|(_, lag)| *lag > 0);
    let exact = behind
        .iter()
        .map(|(lsn, lag)| lsn.saturating_add(*lag))
        .max();
    let own = || Some(status.xlog.get()?.location?.0);
    let upper_bound = current.iter().map(|(lsn, _)| *lsn).min();
    exact.or(upper_bound).or_else(own).unwrap_or(0)
}

/// The lags in the API already include those of a cascading standby's upstreams.
fn measured_lags(view: &ClusterStatus) -> Value {
    let lags = view.members.iter().filter_map(|member| {
        let lag = json!({
            "receive": {"bytes": bytes(&member.receive_lag), "ms": 0},
            "replay": {"bytes": bytes(&member.replay_lag), "ms": member.pgherd.lag_ms?},
        });
        Some((member.name.clone()?, lag))
    });
    Value::Object(lags.collect())
}

/// The key has the time in milliseconds.
fn failover(document: &Value) -> Value {
    let at = document["at"].as_str().and_then(codec::parse_timestamp);
    let mut fields = document.as_object().cloned().unwrap_or_default();
    fields.insert("at".to_owned(), json!(at.map_or(0, |it| it.0)));
    fields.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::members::{lag_lines, members_tsv, service_lines};

    #[test]
    fn roles_lags_and_notes_are_those_of_the_document() {
        let standby = |name: &str, role: &str, state: &str, lag: u64| {
            json!({"name": name, "role": role, "state": state, "host": "::1", "port": 5432 + lag,
                "timeline": 2, "receive_lsn": "0/3000000", "receive_lag": lag << 20,
                "replay_lsn": "0/2000000", "replay_lag": (lag + 16) << 20})
        };
        let mut measured = standby("b", "quorum_standby", "streaming", 3);
        measured["pgherd"] = json!({"lag_ms": 4000});
        let view = json!({
            "members": [
                {"name": "a", "role": "leader", "state": "running", "timeline": 2},
                measured,
                standby("c", "replica", "stopped", 7),
            ],
            "pause": true,
            "scheduled_switchover": {"at": "2027-01-01T00:00:00+00:00", "from": "a", "to": "site x"},
        });
        let view = serde_json::from_value(view).unwrap();
        let cluster = cluster(&view, &Status::default(), json!([[1, 7, "none"]]), None);
        let table = members_tsv("s", (&cluster, None), false).replace('\t', ",");
        assert_eq!(
            Vec::from_iter(table.lines().skip(1)),
            [
                "s,a,,Leader,running,2,,,,",
                "s,b,::1:5435,Quorum Standby,streaming,2,0/3000000,3,0/2000000,19",
                "s,c,::1:5439,Replica,stopped,2,0/3000000,7,0/2000000,23",
            ]
        );
        let lags = lag_lines(&cluster, pgherd_clock::wall());
        let notes = service_lines(&cluster).into_iter().chain(lags);
        let notes = Vec::from_iter(notes.map(|it| it.line())).join("\n");
        for part in ["Maintenance mode: on", "to: site x", "b: replay lag is 4 s"] {
            assert!(notes.contains(part), "{notes}");
        }
        assert_eq!(cluster.history.unwrap().len(), 1);
    }
}
