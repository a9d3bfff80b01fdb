//! The other members: every one that was ever seen in the DCS, and their last responses.
//!
//! A member is remembered after its key has expired, because it may still be alive and must be
//! probed before an election.

use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};
use core::time::Duration;
use pgherd_types::{
    Instant, Lsn, Member, MemberName, PeerReport, PeerResponse, ProgressTimer, Role, Timeline,
};

/// How long a member with a member key may take to respond to a probe.
pub const PROBE_TIMEOUT_MS: u64 = 2000;
/// A round remains valid for one second after the timeout of the slowest member.
pub const ROUND_MAX_AGE: Duration = Duration::from_millis(PROBE_TIMEOUT_MS + 1000);
/// For this long after a primary is lost, only positions that were sampled since are accepted.
pub const FRESHNESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between probes while a decision waits for a newer position.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(50);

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
    site: Option<String>,
    server: Option<((String, u16), Option<Role>)>,
    /// The timeline on which the member was the primary, until it may have WAL from elsewhere.
    primary_on: Option<Timeline>,
    /// The last timeline that the member has reported in a response.
    responded_on: Option<Timeline>,
    /// The last timeline in its member key, and when that was first read.
    published_on: Option<(Timeline, Instant)>,
    seen_at: Instant,
    shutting_down: bool,
    runs_pgherd: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Peers {
    known: BTreeMap<MemberName, Peer>,
    round: Option<PeerRound>,
    primary_responded_at: Option<Instant>,
    /// The highest WAL position in any response.
    received: Option<ProgressTimer<Lsn>>,
}

impl Peers {
    /// The last completed round of probes.
    pub fn round(&self) -> Option<&PeerRound> {
        self.round.as_ref()
    }

    /// When the last probe was sent to which any primary responded.
    pub const fn primary_responded_at(&self) -> Option<Instant> {
        self.primary_responded_at
    }

    /// When the last probe was sent to which a member responded with more WAL than any before.
    pub fn received_wal_at(&self) -> Option<Instant> {
        self.received.map(|timer| timer.advanced_at())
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

    /// Whether the member has announced a clean stop, and has not started since.
    pub fn has_left(&self, name: &MemberName) -> bool {
        self.known.get(name).is_some_and(|peer| peer.shutting_down)
    }

    /// Whether the member may stop cleanly without leaving a record of that in the DCS.
    pub fn may_exit_silently(&self, name: &MemberName) -> bool {
        self.known
            .get(name)
            .is_some_and(|it| it.shutting_down || !it.runs_pgherd)
    }

    pub fn site(&self, name: &MemberName) -> Option<&str> {
        self.known.get(name)?.site.as_deref()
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

    /// The timelines that members have reported in responses, but had not published by this time.
    pub fn unpublished_timelines(
        &self,
        by: Instant,
    ) -> impl Iterator<Item = (&MemberName, Timeline)> {
        self.known.iter().filter_map(move |(name, peer)| {
            let timeline = peer.responded_on?;
            let is_published = |(on, at)| on == timeline && at <= by;
            (!peer.published_on.is_some_and(is_published)).then_some((name, timeline))
        })
    }

    /// The highest timeline that a member has last published or reported.
    pub fn highest_timeline(&self) -> Option<Timeline> {
        let of = |peer: &Peer| peer.responded_on.max(peer.published_on.map(|(on, _)| on));
        self.known.values().filter_map(of).max()
    }

    pub fn forget(&mut self, name: &MemberName) {
        self.known.remove(name);
    }

    pub fn forget_timelines(&mut self) {
        for peer in self.known.values_mut() {
            peer.responded_on = None;
        }
    }

    pub fn member_read(&mut self, member: &Member, now: Instant) {
        let peer = self.known.entry(member.name.clone()).or_default();
        (peer.seen_at, peer.shutting_down) = (now, member.doc.shutting_down);
        peer.site.clone_from(&member.doc.site);
        peer.runs_pgherd = member.doc.pgherd.is_some();
        if let Some(timeline) = member.doc.timeline {
            let known = peer.published_on.filter(|(on, _)| *on == timeline);
            peer.published_on = known.or(Some((timeline, now)));
        }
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
                peer.responded_on = status.timeline.or(peer.responded_on);
                let first = ProgressTimer::start(status.position, Instant::default());
                let received = self.received.get_or_insert(first);
                received.observe(status.position.max(*received.measure()), requested_at);
                if status.is_primary {
                    self.primary_responded_at = Some(requested_at);
                }
            }
        }
        self.round = Some(PeerRound {
            requested_at,
            reports,
        });
    }
}
