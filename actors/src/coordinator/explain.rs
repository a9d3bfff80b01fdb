//! Serves `GET /explain`: recomputes the current decision and adds the underlying facts and the
//! failover candidates.

use super::Coordinator;
use actix::prelude::*;
use pgherd_api::explain::{Explained, Explanation, Fact};
use pgherd_assessment::prediction;
use pgherd_kernel::{LeaderLock, Node, Prediction};
use pgherd_messages::explain::RequestExplanation;
use pgherd_types::{Instant, Losses, MemberName, NodeStatus, Now, PeerResponse, SyncSeen, millis};
use serde_json::{Value, json};

impl Handler<RequestExplanation> for Coordinator {
    type Result = MessageResult<RequestExplanation>;

    fn handle(&mut self, request: RequestExplanation, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.explanation(&request, pgherd_clock::now()))
    }
}

impl Coordinator {
    fn explanation(&self, request: &RequestExplanation, now: Now) -> Explanation {
        let kernel = &self.kernel;
        let current = kernel.predict(now);
        let status = kernel.status(&current.reason, now);
        let failed = request.losses.as_ref().or(request.failed.as_ref());
        let (decision, election) = match &request.losses {
            None => (Some(current), prediction::current(kernel, failed, now)),
            Some(losses) => (
                (kernel.predict_without_leader(now)).filter(|_| losses.site.is_none()),
                prediction::without_leader(kernel, losses, now),
            ),
        };
        Explanation {
            scope: self.scope.clone(),
            decision: decision.map(|decision| self.explained(&decision, failed, now.mono)),
            facts: facts(kernel, &status, now.mono),
            ..election
        }
    }

    fn explained(&self, decision: &Prediction, failed: Option<&Losses>, now: Instant) -> Explained {
        let again_in_ms = millis(now.until(decision.step_again_at));
        Explained {
            action: decision.action.into(),
            reason: prediction::reason(
                &self.kernel,
                &self.kernel.me().name,
                &decision.reason,
                failed,
            ),
            again_in_ms,
        }
    }
}

fn facts(kernel: &Node, status: &NodeStatus, now: Instant) -> Vec<Fact> {
    let evidence = kernel.evidence(now);
    let read_at = status.cluster.as_ref().map(|(_, at)| *at);
    let age = |at: Option<Instant>| at.map(|at| millis(now.since(at)));
    let fact = |name: &str, value, age_ms| Fact {
        name: name.into(),
        value,
        age_ms,
    };
    let mut facts = vec![
        fact("cluster", cluster(kernel), age(read_at)),
        Fact::dcs(age(status.dcs_lost_since)),
        fact(
            "lease",
            lease(evidence.lock, now),
            age(evidence.lock_proven_at),
        ),
        fact(
            "postgresql",
            postgresql(status),
            age(kernel.postgres().map(|it| it.observed_at)),
        ),
        fact("sync", sync(kernel), age(read_at)),
    ];
    if let Some((fence, since)) = evidence.fence {
        facts.push(fact(
            "fence_evidence",
            json!(fence.as_str()),
            age(Some(since)),
        ));
    }
    if let Some(deadline) = kernel.last_standby_deadline(now) {
        let value = json!({
            "name": deadline.standby.as_str(),
            "dropped_in_ms": millis(now.until(deadline.at)),
            "cause": deadline.cause.as_str(),
        });
        facts.push(fact("last_sync_standby", value, None));
    }
    if let Some(round) = evidence.peers {
        facts.push(fact(
            "peers",
            peers(&round.reports),
            age(Some(round.requested_at)),
        ));
    }
    if let Some(operation) = status.operation {
        facts.push(fact(
            "operation",
            json!(operation),
            age(evidence.operation_since),
        ));
    }
    if let Some((failure, at)) = evidence.last_failure {
        facts.push(fact("last_failure", json!(failure), age(Some(at))));
    }
    if let Some(ack) = &kernel.failsafe_acks().last {
        facts.push(fact(
            "failsafe_promise",
            json!({"to": ack.to.as_str()}),
            age(Some(ack.at)),
        ));
    }
    if let Some(report) = &status.early {
        let value = json!({
            "suspects": report.suspects,
            "pledged_against": report.voted,
            "lease_decides": report.lease_decides,
        });
        facts.push(fact("early_failover", value, age(evidence.voted_at)));
    }
    if let Some(slow) = &status.slow_network {
        facts.push(fact("slow_network", json!(slow.warning()), None));
    }
    if status.settings.pause {
        facts.push(fact("maintenance_mode", json!(true), None));
    }
    facts
}

fn cluster(kernel: &Node) -> Value {
    let Some(cluster) = kernel.cluster() else {
        return json!("never read");
    };
    let members: Vec<&str> = cluster.members.keys().map(|name| name.as_str()).collect();
    let request = cluster.manual().map(|key| {
        let name = |name: &Option<MemberName>| name.as_ref().map(|name| name.as_str().to_owned());
        json!({"from": name(&key.leader), "to": key.target()})
    });
    json!({
        "leader": cluster.leader.as_ref().map(|leader| leader.name.as_str()),
        "members": members,
        "optime": cluster.status.optime.to_string(),
        "switchover": request,
    })
}

fn lease(lock: LeaderLock, now: Instant) -> Value {
    match lock {
        LeaderLock::Held { until } => {
            json!({"leader_key": "held", "for_ms": millis(now.until(until))})
        }
        LeaderLock::KeyMissing { until } => {
            json!({"leader_key": "deleted externally", "for_ms": millis(now.until(until))})
        }
        LeaderLock::NotHeld => json!({"leader_key": "not held"}),
    }
}

fn postgresql(status: &NodeStatus) -> Value {
    let running = status.serving();
    json!({
        "state": status.phase.as_str(),
        "role": status.role.as_str(),
        "timeline": running.and_then(|running| running.timeline),
        "position": running.and_then(|running| running.position()).map(|position| position.to_string()),
    })
}

fn sync(kernel: &Node) -> Value {
    let key = kernel.cluster().map(|cluster| &cluster.sync);
    let key = match key {
        None | Some(SyncSeen::Absent) => Value::Null,
        Some(SyncSeen::Garbage { .. }) => json!("invalid"),
        Some(SyncSeen::Valid(key)) => {
            let standbys: Vec<&str> = key.standbys.iter().map(|name| name.as_str()).collect();
            json!({"leader": key.leader.as_ref().map(|name| name.as_str()), "quorum": key.quorum, "standbys": standbys})
        }
    };
    json!({"mode": format!("{:?}", kernel.settings().sync_mode()).to_lowercase(), "key": key})
}

fn peers(reports: &[pgherd_types::PeerReport]) -> Value {
    let one = |report: &pgherd_types::PeerReport| {
        let reported = match &report.response {
            PeerResponse::Silent(cause) => json!({"silent": cause.to_string()}),
            PeerResponse::Unreadable(cause) => json!({"unreadable": cause}),
            PeerResponse::Status(reported) => json!({
                "primary": reported.is_primary,
                "position": reported.position.to_string(),
                "timeline": reported.timeline,
                "priority": reported.priority,
            }),
        };
        (report.name.as_str().to_owned(), reported)
    };
    Value::Object(reports.iter().map(one).collect())
}
