//! The other members: every one that was ever seen in the DCS, and their last responses.
//!
//! A member is remembered after its key has expired, because it may still be alive and must be
//! probed before an election.

use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};
use pgherd_types::{Instant, Member, MemberName, PeerReport, PeerResponse, Role, Timeline};

/// The result of one round of peer probes.
#[derive(Clone, PartialEq, Debug)]
pub struct PeerRound {
    pub requested_at: Instant,
    pub reports: Vec<PeerReport>,
}

/// The last published value of each attribute.
#[derive(Clone, Debug, Default)]
struct Peer {
    api_url: Option<String>,
    server: Option<((String, u16), Option<Role>)>,
    /// The timeline on which the member was the primary, until it may have WAL from elsewhere.
    primary_on: Option<Timeline>,
    /// The timeline in the member's last response, until its member key shows it.
    unpublished_timeline: Option<Timeline>,
    seen_at: Instant,
}

#[derive(Clone, Debug, Default)]
pub struct Peers {
    known: BTreeMap<MemberName, Peer>,
    round: Option<PeerRound>,
}

impl Peers {
    /// The last completed round of probes.
    pub fn round(&self) -> Option<&PeerRound> {
        self.round.as_ref()
    }

    pub fn reports(&self) -> &[PeerReport] {
        self.round.as_ref().map_or(&[], |round| &round.reports)
    }

    /// Each member, and when its key was last seen.
    pub fn last_seen(&self) -> impl Iterator<Item = (&MemberName, Instant)> {
        self.known.iter().map(|(name, peer)| (name, peer.seen_at))
    }

    pub fn api_urls(&self) -> impl Iterator<Item = (&MemberName, &String)> {
        let known = self.known.iter();
        known.filter_map(|(name, peer)| Some((name, peer.api_url.as_ref()?)))
    }

    pub fn api_url(&self, name: &MemberName) -> Option<&String> {
        self.known.get(name)?.api_url.as_ref()
    }

    /// The host and port of the member's PostgreSQL server.
    pub fn endpoint(&self, name: &MemberName) -> Option<&(String, u16)> {
        let (endpoint, _) = self.known.get(name)?.server.as_ref()?;
        Some(endpoint)
    }

    /// The last published role of the server at this address; `None` if it belongs to no member.
    pub fn role_at(&self, endpoint: &(String, u16)) -> Option<Option<Role>> {
        let mut servers = self.known.values().filter_map(|peer| peer.server.as_ref());
        let (_, role) = servers.find(|(known, _)| known == endpoint)?;
        Some(*role)
    }

    /// Was the server at this address a primary, with no sign of a later timeline since?
    pub fn was_primary_at(&self, endpoint: &(String, u16)) -> bool {
        let is_at = |peer: &&Peer| peer.server.as_ref().is_some_and(|(at, _)| at == endpoint);
        let peer = self.known.values().find(is_at);
        peer.is_some_and(|peer| peer.primary_on.is_some())
    }

    /// The timelines that members have reported in responses, and not yet in a later read.
    pub fn unpublished_timelines(&self) -> impl Iterator<Item = (&MemberName, Timeline)> {
        let known = self.known.iter();
        known.filter_map(|(name, peer)| Some((name, peer.unpublished_timeline?)))
    }

    pub fn forget_timelines(&mut self) {
        for peer in self.known.values_mut() {
            peer.unpublished_timeline = None;
        }
    }

    pub fn member_read(&mut self, member: &Member, now: Instant) {
        let peer = self.known.entry(member.name.clone()).or_default();
        peer.seen_at = now;
        peer.unpublished_timeline
            .take_if(|it| member.doc.timeline == Some(*it));
        peer.primary_on = match member.doc.role {
            Some(Role::Primary) => member.doc.timeline.or(peer.primary_on),
            Some(Role::StandbyLeader) => None,
            _ => peer
                .primary_on
                .filter(|on| member.doc.timeline <= Some(*on)),
        };
        if let Some(api_url) = &member.doc.api_url {
            peer.api_url = Some(api_url.clone());
        }
        if let Some(endpoint) = member.doc.endpoint() {
            peer.server = Some((endpoint, member.doc.role));
        }
    }

    pub fn responded(&mut self, requested_at: Instant, reports: Vec<PeerReport>) {
        for PeerReport { name, response } in &reports {
            if let PeerResponse::Status(status) = response {
                let peer = self.known.entry(name.clone()).or_default();
                peer.unpublished_timeline = status.timeline.or(peer.unpublished_timeline);
            }
        }
        self.round = Some(PeerRound {
            requested_at,
            reports,
        });
    }
}
