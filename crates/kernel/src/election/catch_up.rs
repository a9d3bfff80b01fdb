//! An election can require WAL that only an ineligible member has: for a quorum, or after a
//! rollback of the DCS. The best candidate then streams it from that member, and wins afterwards.
//! It also catches up from a member whose host has more defects, or that has asynchronous commits
//! which would be lost.
//!
//! An asynchronous election limits the catch-up to ten seconds, but exceeds that limit while the
//! lag bars the candidate.

use crate::eligibility::facts::Facts;
use crate::lineage::origin::is_unverified_primary;
use crate::steps::set_upstream;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{
    Candidacy, Cluster, Instant, PeerReport, PeerResponse, Role, RunningServer, Upstream,
};

/// Connects to the source, if there is one. `wait` gives the verdict from then on.
pub(super) fn step(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    reports: &[PeerReport],
    now: Instant,
    wait: impl FnOnce(Reason) -> Verdict,
) -> Option<Verdict> {
    let source = source(view, cluster, running, reports)?;
    let peer = source.member.clone();
    let reason = Reason::CatchingUp { peer };
    let verdict = match running.follows(&source) {
        true => wait(reason),
        false => set_upstream(view, now, Some(source), reason),
    };
    Some(verdict.after_observation())
}

/// The member to stream from. There is none if an eligible member is ahead, because it could be
/// promoted below the new position. WAL of another timeline may not continue the local WAL.
fn source(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    reports: &[PeerReport],
) -> Option<Upstream> {
    let ours = (Some(running.timeline?), running.position()?);
    let mut best = None;
    for PeerReport { name, response } in reports {
        let PeerResponse::Status(status) = response else {
            continue;
        };
        if !status.is_primary && (status.timeline, status.position) <= ours {
            continue;
        }
        let facts = Facts::reported(&view.settings, cluster, name, status);
        let is_barred = status.candidacy == Candidacy::Barred || facts.is_barred();
        let waits = cluster.defect_count(name) > cluster.defect_count(&view.me.name);
        if status.is_primary || status.timeline != ours.0 || !(is_barred || waits) {
            return None;
        }
        best = best.max(facts.votes().then_some((status.position, name)));
    }
    let member = cluster.members.get(best?.1)?;
    let may_stream = member.doc.role == Some(Role::Replica)
        && !view.me.tags.nostream
        && !is_unverified_primary(view);
    may_stream.then_some(Upstream {
        has_slot: false,
        ..member.upstream()?
    })
}
