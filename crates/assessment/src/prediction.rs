//! The election that would follow a failure of the leader. The kernel's own rules decide it; this
//! module only adds the failures that the member keys do not show yet.

use pgherd_api::explain::{ExplainedMember, ExplainedReason, Explanation, LeaseWait};
use pgherd_api::probe::{Probe, Survey};
use pgherd_kernel::{Candidate, Node, Reason};
use pgherd_types::{Error, Losses, Member, MemberName, NodeStatus, Now, err};

/// The members that cannot take part in an election, although their keys show them as running.
pub fn losses(status: &NodeStatus, survey: &Survey, site: Option<&str>) -> Losses {
    let members = status
        .cluster()
        .into_iter()
        .flat_map(|cluster| cluster.members.values());
    let failed = members
        .filter(|member| member.doc.is_operational())
        .filter_map(|member| {
            let cause = failure(status, member, survey.get(&member.name)?)?;
            Some((member.name.clone(), cause))
        });
    Losses {
        site: site.map(str::to_owned),
        members: failed.collect(),
    }
}

fn failure(status: &NodeStatus, member: &Member, probe: &Probe) -> Option<Error> {
    let document = match probe {
        Probe::Responded(document) => document,
        Probe::Unreachable(_) => return Some(err!("it is unreachable")),
        // An election then relies on the member key too.
        Probe::Invalid(_) => return None,
    };
    let timing = document.pgherd.get().map(|extension| &extension.timing);
    match document.state.as_str() {
        Some(state) if state != "running" && state != member.doc.state => {
            Some(err!("PostgreSQL is not running (state: {state})"))
        }
        _ if timing?.dcs_lost_ms.is_present() => Some(err!("it cannot reach {}", status.store)),
        _ => None,
    }
}

/// Every member, and whether it could become the leader.
pub fn current(kernel: &Node, failed: Option<&Losses>, now: Now) -> Explanation {
    of_candidates(kernel, kernel.candidates(now), failed)
}

/// The election if the leader failed now, together with `losses`.
pub fn without_leader(kernel: &Node, losses: &Losses, now: Now) -> Explanation {
    let successors = kernel.successors(losses, now);
    let winners = successors.iter().filter(|member| member.could_lead);
    let cause = kernel.early_failover_obstacle();
    Explanation {
        condition: Some("leader-lost".to_owned()),
        next_leader: Some(winners.map(|member| member.name.clone()).collect()),
        lease: Some(LeaseWait {
            must_expire: Some(cause.is_some()),
            cause: cause.map(Into::into),
            remedy: kernel.early_failover_remedy(),
            ttl_ms: kernel.granted_ttl_ms(),
        }),
        ..of_candidates(kernel, successors, Some(losses))
    }
}

fn of_candidates(
    kernel: &Node,
    candidates: Vec<Candidate>,
    failed: Option<&Losses>,
) -> Explanation {
    let member = |candidate: Candidate| ExplainedMember {
        name: candidate.name.as_str().into(),
        leads: candidate.leads,
        could_lead: candidate.could_lead,
        reason: reason(kernel, &candidate.name, &candidate.reason, failed),
        outranked: candidate.is_outranked().then_some(true),
        obstacle: candidate.obstacle.map(Into::into),
        host_defects: Some(candidate.host_defects).filter(|defects| !defects.is_empty()),
    };
    Explanation {
        name: kernel.me().name.as_str().into(),
        members: candidates.into_iter().map(member).collect(),
        ..Explanation::default()
    }
}

/// The ID and the text of a member's reason.
pub fn reason(
    kernel: &Node,
    member: &MemberName,
    reason: &Reason,
    failed: Option<&Losses>,
) -> ExplainedReason {
    ExplainedReason {
        id: reason.id().into(),
        text: kernel
            .message_about(member, reason, failed)
            .to_string()
            .into(),
    }
}
