//! Members that are alive but whose status cannot be read, because their certificate is rejected or
//! the response is not their status document. Such a member may have the most WAL. It is probed
//! again for as long as a member with a stale response would be. After that its member key is used,
//! where a member publishes its position as soon as it loses the leader.

use crate::Reason;
use alloc::borrow::Cow;
use alloc::vec::Vec;
use pgherd_types::{
    Candidacy, Cluster, Error, Instant, Lsn, Member, MemberName, PeerReport, PeerResponse,
    PeerStatus, Result, Role, bail,
};

/// The promotable members whose responses are unreadable, with the causes; `None` if there are
/// none.
pub fn reason(cluster: &Cluster, reports: &[PeerReport]) -> Option<Reason> {
    let allows_promotion = |name: &MemberName| {
        cluster
            .doc_of(name)
            .is_none_or(|it| it.tags.allows_promotion())
    };
    let peers: Vec<(MemberName, Error)> = unreadable(reports)
        .filter(|(name, _)| allows_promotion(name))
        .map(|(name, cause)| (name.clone(), cause.clone()))
        .collect();
    (!peers.is_empty()).then_some(Reason::PeersUnreadable { peers })
}

fn unreadable(reports: &[PeerReport]) -> impl Iterator<Item = (&MemberName, &Error)> {
    reports.iter().filter_map(|report| match &report.response {
        PeerResponse::Unreadable(cause) => Some((&report.name, cause)),
        PeerResponse::Status(_) | PeerResponse::Silent(_) => None,
    })
}

/// The reports, with each unreadable response replaced by the status from the member key.
pub fn with_member_key_fallback<'r>(
    cluster: &Cluster,
    reports: &'r [PeerReport],
) -> Cow<'r, [PeerReport]> {
    if unreadable(reports).next().is_none() {
        return Cow::Borrowed(reports);
    }
    let judge = |report: &PeerReport| match (&report.response, cluster.members.get(&report.name)) {
        (PeerResponse::Unreadable(_), Some(member)) => {
            // The age of the key is unknown, so it does not count as a vote.
            let response = status_from_member_key(member, Instant::default())
                .map_or_else(|it| PeerResponse::Silent(it.into()), PeerResponse::Status);
            PeerReport {
                name: report.name.clone(),
                response,
            }
        }
        _ => report.clone(),
    };
    Cow::Owned(reports.iter().map(judge).collect())
}

/// The status according to the member key; `Err` if the member's PostgreSQL is not running.
pub fn status_from_member_key(member: &Member, observed_at: Instant) -> Result<PeerStatus> {
    let doc = &member.doc;
    if !doc.is_operational() {
        bail!("PostgreSQL state is {}", doc.state);
    }
    Ok(PeerStatus {
        is_primary: matches!(doc.role, Some(Role::Primary | Role::Promoted)),
        position: member.position(),
        // The key is too old for a comparison of replay positions.
        replayed: Lsn(0),
        timeline: doc.timeline,
        streams: None,
        recovery_parameters_outdated: false,
        upstream: None,
        priority: doc.tags.priority(),
        safe_slots: None,
        watchdog_failed: false,
        candidacy: match doc.ineligible {
            Some(_) => Candidacy::Barred,
            None => Candidacy::default(),
        },
        failsafe_ack_ms: 0,
        observed_at,
        replay_paused: false,
    })
}
