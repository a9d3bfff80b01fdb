//! The leader election: the cluster has no leader and PostgreSQL is running as a standby.
//!
//! The candidate probes every member that it remembers, also from before a restart, because a member
//! whose key has expired may still be alive, and may be the primary. A member with a key has 2 s to
//! respond. A member without one has 300 ms, so that a dead host does not delay the failover. If
//! this node has just lost the DCS or its own key too, the DCS was probably unreachable for all
//! members, and each has 2 s.
//!
//! - A response from a primary ends the election.
//! - The candidate defers to a member with more WAL, and probes it again after 1 s in case it has
//!   died.
//! - Members with less WAL and unresponsive members are ignored.
//! - A position that was sampled before the leader was lost may be stale. The member is probed
//!   every 50 ms until 2 s after the loss, and then ignored. The same limit applies to a standby
//!   that has just started and does not know the end of its WAL yet.
//! - An unusable response (a rejected certificate, or a different member at the address) may hide
//!   the most advanced standby. The member is retried until 2 s after the loss. After that, the
//!   position in its member key applies, which each member updates as soon as it loses its leader.
//!
//! With `primary_race_backoff`, a standby that is still receiving WAL waits for up to that time,
//! because the old primary may be alive.

use super::hosts;
use crate::election::ranking::{Rank, rank, recent_candidacy};
use crate::election::{
    after_handover, after_rollback, backoff, ballot, catch_up, copies, unreadable,
};
use crate::eligibility::conditions::failsafe_ack;
use crate::eligibility::facts::Facts;
use crate::eligibility::synchronous;
use crate::eligibility::table::Override;
use crate::situation::Situation;
use crate::state::peers::{
    FRESHNESS_TIMEOUT, PROBE_INTERVAL, PROBE_TIMEOUT_MS, PeerRound, ROUND_MAX_AGE,
};
use crate::steps::{acquire_once, probe_once};
use crate::sync::Ballot;
use crate::verdict::Verdict;
use crate::{Reason, View, registry, slots, standby_cluster};
use alloc::{string::String, vec::Vec};
use core::time::Duration;
use pgherd_types::{
    Candidacy, Cluster, FailoverKey, Instant, MemberName, Now, PeerReport, PeerResponse,
    PeerStatus, PeerTarget, RunningServer, Schedule, millis,
};

/// How long peer responses are used. A node that is not first then probes again, because the member
/// ahead of it may have failed.
const PEER_STATUS_MAX_AGE: Duration = Duration::from_secs(1);
/// How long after the loss of the leader a node defers to equally advanced members. This is enough
/// for a slow node that has to wait for an unresponsive member. A member that has not acquired the
/// lock by then is assumed to be unable to.
const ELECTION_BACKOFF_MAX: Duration = Duration::from_secs(4);
/// Delay after an unusable response. It is long because each attempt logs an error.
const UNREADABLE_PEER_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The response timeout for a peer whose member key has expired.
const EXPIRED_PEER_TIMEOUT_MS: u64 = 300;

/// One step of the election: checks this node's eligibility, compares its position with the other
/// members, and acquires the leader lock.
pub fn race(view: &View, cluster: &Cluster, running: &RunningServer, at: Now) -> Verdict {
    let now = at.mono;
    let request = request_in_force(view, cluster, at);
    let facts = Facts::local(view, cluster, request, now);
    let held_back = facts
        .obstacle(Override::No)
        .or_else(|| standby_cluster::stop_if_diverged(view, running, now));
    if let Some(verdict) = held_back {
        return verdict;
    }
    if let Some(verdict) = after_handover::to_candidate(view, cluster, running, request, now) {
        return verdict;
    }
    let lost_at = view.history.leaderless_since().unwrap_or(now);
    let responses = responses(view, lost_at, now);
    let observed_since_the_loss = view
        .postgres
        .when()
        .is_some_and(|observed_at| observed_at >= lost_at);
    if !observed_since_the_loss {
        return observe_and_probe(view, cluster, responses, now);
    }
    if let Some(verdict) = facts.obstacle(Override::Once) {
        return verdict;
    }
    if facts.is_forced() {
        return manual_failover(view, cluster, responses, now);
    }
    // A standby that has just started does not know the end of its WAL yet, and may be the most
    // advanced.
    if running.position().is_none() {
        return observe_and_probe(view, cluster, responses, now);
    }
    if let Some(Verdict { reason, .. }) = facts.obstacle(Override::Yes) {
        if matches!(reason, Reason::LagTooLarge { .. }) {
            return reduce_lag(view, cluster, running, responses, reason, now);
        }
        if matches!(reason, Reason::BehindShutdown { .. }) {
            // The last WAL may still be in transit.
            return reduce_lag(view, cluster, running, responses, reason, now).after_observation();
        }
        return Verdict::hold_until(reason, now + PEER_STATUS_MAX_AGE);
    }
    if let Some(until) = wal_still_arrives(view, running, lost_at, now) {
        let me = view.me.name.clone();
        return Verdict::hold_until(Reason::WalStillArrives { me }, until);
    }

    let ballot = match synchronous::ballot(view, cluster, request) {
        Ok(ballot) => ballot,
        Err((bar, members)) => return Verdict::hold(Reason::NotSynchronous { bar, members }),
    };
    let others = election_peers(view, cluster, now);
    let empty_round = PeerRound {
        requested_at: now,
        reports: Vec::new(),
    };
    let responses = if others.is_empty() {
        Some(&empty_round)
    } else {
        responses
    };
    match responses {
        Some(responses) => Election {
            view,
            cluster,
            running,
            request,
            ballot,
            others,
            responses,
            lost_at,
            now,
        }
        .step(),
        None => probe_once(view, others, now, Reason::AskingPeers),
    }
}

/// The operator has accepted the loss of commits, so no positions are compared. The other members are
/// probed only if one may be a primary without the lock, because a response refutes any statement.
fn manual_failover(
    view: &View,
    cluster: &Cluster,
    responses: Option<&PeerRound>,
    now: Instant,
) -> Verdict {
    let peers = election_peers(view, cluster, now);
    let may_have_primary = registry::omits_this_node(view, cluster)
        || !view.unfenced_members(cluster).is_empty()
        || view.absent_peers(cluster).next().is_some();
    if !may_have_primary || peers.is_empty() {
        return acquire_once(view, now, Reason::Acquiring);
    }
    let Some(round) = responses else {
        return probe_once(view, peers, now, Reason::AskingPeers);
    };
    let is_primary = |report: &&PeerReport| match &report.response {
        PeerResponse::Status(status) => status.is_primary,
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => false,
    };
    let reason = if copies::original_may_run(view, cluster, &round.reports) {
        Reason::NotInFailsafeTopology
    } else if let Some(primary) = round.reports.iter().find(is_primary) {
        let peer = primary.name.clone();
        Reason::PrimaryStillAlive { peer }
    } else {
        return acquire_once(view, now, Reason::Acquiring);
    };
    Verdict::hold_until(reason, round.requested_at + ROUND_MAX_AGE)
}

/// A lagging member becomes eligible if it can fetch the missing WAL from another standby.
fn reduce_lag(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    responses: Option<&PeerRound>,
    reason: Reason,
    now: Instant,
) -> Verdict {
    let peers = election_peers(view, cluster, now);
    if responses.is_none() && !peers.is_empty() {
        return probe_once(view, peers, now, reason);
    }
    let wait = |reason| Verdict::hold_until(reason, now + PEER_STATUS_MAX_AGE);
    responses
        .and_then(|it| catch_up::step(view, cluster, running, &it.reports, now, wait))
        .unwrap_or_else(|| wait(reason))
}

/// An election in which this node is eligible and the other members have responded.
struct Election<'a> {
    view: &'a View,
    cluster: &'a Cluster,
    running: &'a RunningServer,
    request: Option<&'a FailoverKey>,
    ballot: Option<Ballot>,
    others: Vec<PeerTarget>,
    responses: &'a PeerRound,
    lost_at: Instant,
    now: Instant,
}

impl Election<'_> {
    /// Positions sampled before the leader was lost may be stale, so at first only newer, usable
    /// responses are ranked. After `FRESHNESS_TIMEOUT` the election proceeds with the available
    /// information.
    fn step(&self) -> Verdict {
        let fresh_required_until = self.lost_at + FRESHNESS_TIMEOUT;
        let requires_fresh = self.now < fresh_required_until;
        if requires_fresh
            && let Some(reason) = unreadable::reason(self.cluster, &self.responses.reports)
        {
            let again_at = self.responses.requested_at + UNREADABLE_PEER_RETRY_INTERVAL;
            return self.probe_again(reason, again_at.min(fresh_required_until));
        }
        if copies::original_may_run(self.view, self.cluster, &self.responses.reports) {
            return self.retry(Reason::NotInFailsafeTopology);
        }
        let mut reports =
            unreadable::with_member_key_fallback(self.cluster, &self.responses.reports);
        // The listed address may be another name for this node's own.
        reports
            .to_mut()
            .retain(|report| report.name != self.view.me.name);
        if self.view.settings.standby_cluster.is_some() {
            after_handover::equalize_standby_positions(
                self.view,
                self.cluster,
                self.running,
                self.request,
                reports.to_mut(),
                self.now,
            );
        }
        let stale_before = if requires_fresh {
            self.lost_at
        } else {
            Instant::default()
        };
        if let Some(reason) = after_rollback::unrecorded_timeline(self.view, self.cluster, self.now)
        {
            return self.retry(reason);
        }
        let rank = match (self.view.rollback(), &self.ballot) {
            (Some(rollback), _) => after_rollback::rank(
                self.view,
                self.cluster,
                self.running,
                rollback,
                &reports,
                self.lost_at,
            ),
            (None, None) => rank(self.view, self.running, &reports, stale_before, self.now),
            (None, Some(ballot)) => ballot::rank(
                self.view,
                self.running,
                ballot,
                &reports,
                (self.lost_at, stale_before),
                self.now,
            ),
        };
        match rank {
            Rank::First => match self.objection() {
                Some(reason) => self.retry(reason),
                None => self.acquire_or_defer(&reports),
            },
            Rank::Undecided(peer) => self.probe_again(
                Reason::AwaitingPeerPosition { peer },
                self.responses.requested_at + PROBE_INTERVAL,
            ),
            // The missing WAL may have arrived here in the meantime.
            Rank::NotFirst(reason) => self
                .catch_up()
                .unwrap_or_else(|| self.retry(reason))
                .after_observation(),
        }
    }

    fn catch_up(&self) -> Option<Verdict> {
        let (reports, wait) = (&self.responses.reports, |reason| self.retry(reason));
        catch_up::step(
            self.view,
            self.cluster,
            self.running,
            reports,
            self.now,
            wait,
        )
    }

    /// A member key that stands in for an unusable response shows no acknowledgement, so only real
    /// responses are evidence against a copy.
    fn objection(&self) -> Option<Reason> {
        let (ballot, reports) = (self.ballot.as_ref(), &self.responses.reports);
        copies::objection(
            self.view,
            self.cluster,
            self.running,
            ballot,
            reports,
            self.lost_at,
        )
    }

    /// No candidate has more WAL, but an ineligible member may, and an equally advanced one may take
    /// precedence. Either could fail just after responding, so it is probed again, and each wait has
    /// a limit.
    fn acquire_or_defer(&self, reports: &[PeerReport]) -> Verdict {
        let waits_until = self.lost_at + hosts::CATCH_UP_TIMEOUT;
        if self.now < waits_until
            && let Some(better) =
                hosts::better_candidate(self.view, self.cluster, self.request, reports)
        {
            let to = better.clone();
            return self
                .retry(Reason::DeferringToPeer { to })
                .again_by(waits_until);
        }
        if self.now < waits_until
            && self.ballot.is_none()
            && self.view.settings.standby_cluster.is_none()
            && let Some(verdict) = self.catch_up()
        {
            return verdict.again_by(waits_until);
        }
        let backoff_ends_at = self.lost_at + ELECTION_BACKOFF_MAX;
        let deferral = || {
            backoff::has_precedence(
                self.view,
                self.running,
                self.request,
                self.ballot.as_ref(),
                reports,
                self.now,
            )
        };
        if self.now < backoff_ends_at
            && let Some(reason) = deferral()
        {
            return self.retry(reason).again_by(backoff_ends_at);
        }
        acquire_once(self.view, self.now, Reason::Acquiring)
    }

    fn retry(&self, reason: Reason) -> Verdict {
        self.probe_again(reason, self.responses.requested_at + PEER_STATUS_MAX_AGE)
    }

    fn probe_again(&self, reason: Reason, at: Instant) -> Verdict {
        if self.now < at {
            return Verdict::hold_until(reason, at);
        }
        probe_once(self.view, self.others.clone(), self.now, reason)
    }
}

/// This node's response to a probe by another member.
pub fn own_status(view: &View, now: Now) -> PeerStatus {
    let running = view.serving();
    let standby = running.filter(|it| it.in_recovery);
    PeerStatus {
        is_primary: running.is_some_and(|running| !running.in_recovery),
        position: running
            .and_then(|running| running.position())
            .unwrap_or_default(),
        replayed: standby
            .and_then(|it| it.position().and(Some(it.replayed)))
            .unwrap_or_default(),
        replay_paused: standby.is_some_and(|it| it.replay_paused),
        timeline: running.and_then(|running| running.timeline),
        streams: running.map(|running| running.streaming && running.upstream.is_some()),
        upstream: running.and_then(|running| running.upstream.clone()),
        recovery_parameters_outdated: running.is_some_and(|it| it.recovery_parameters_outdated),
        priority: view.me.tags.priority(),
        safe_slots: Some(slots::safe(view, now.mono)),
        watchdog_failed: view.watchdog_failed,
        candidacy: candidacy(view, now),
        failsafe_ack_ms: failsafe_ack_until(view, now.mono)
            .map_or(0, |until| millis(now.mono.until(until))),
        observed_at: view.postgres.when().unwrap_or_default(),
    }
}

/// Whether this node would acquire the lock if the cluster had no leader. It is published so that
/// no member waits for one that is ineligible or is itself deferring.
pub fn candidacy(view: &View, at: Now) -> Candidacy {
    let obstacle =
        |cluster| Facts::local(view, cluster, request_in_force(view, cluster, at), at.mono).bar();
    match Situation::of(view, at) {
        Situation::Leaving
        | Situation::Unusable(_)
        | Situation::NameTaken(_)
        | Situation::Foreign { .. }
        | Situation::Unregistered(..)
        | Situation::ReplicaWithoutDcs(..) => Candidacy::Barred,
        Situation::ReplicationSuspended(..) if view.serving().is_none() => Candidacy::Barred,
        Situation::Race(cluster, _) | Situation::ReplicationSuspended(cluster, _)
            if obstacle(cluster).is_some() =>
        {
            Candidacy::Barred
        }
        // A leader compares the hosts itself, because its operator may accept a difference.
        Situation::Following(cluster, _)
            if obstacle(cluster).is_some_and(|it| !matches!(it, Reason::HostUnfit { .. })) =>
        {
            Candidacy::Barred
        }
        _ => match recent_candidacy(view, at.mono) {
            // Equally advanced members need not wait for the end of an acknowledgement.
            Candidacy::Runs if failsafe_ack_until(view, at.mono).is_some() => {
                Candidacy::SteppedDown
            }
            candidacy => candidacy,
        },
    }
}

/// Until when a failsafe acknowledgement prevents this node from acquiring the lock. A leader needs
/// to know this before it hands over.
pub fn failsafe_ack_until(view: &View, now: Instant) -> Option<Instant> {
    match view.cluster.get() {
        Some(cluster) => failsafe_ack(&Facts::local(view, cluster, None, now))?.again_at,
        // An agent that has started during an outage gives acknowledgements, too.
        None => view.active_failsafe_ack(now).map(|(_, until)| until),
    }
}

/// The responses to a recent probe that was sent after the leader was lost.
fn responses(view: &View, lost_at: Instant, now: Instant) -> Option<&PeerRound> {
    view.peers
        .round()
        .filter(|round| round.requested_at >= lost_at && now < round.requested_at + ROUND_MAX_AGE)
}

/// Probes the other members concurrently with the local health check, since neither depends on the
/// other.
fn observe_and_probe(
    view: &View,
    cluster: &Cluster,
    responses: Option<&PeerRound>,
    now: Instant,
) -> Verdict {
    let peers = election_peers(view, cluster, now);
    if responses.is_some() || peers.is_empty() {
        return Verdict::hold(Reason::AwaitingOwnPosition).after_observation();
    }
    probe_once(view, peers, now, Reason::AwaitingOwnPosition).after_observation()
}

/// The manual request that currently applies. A scheduled request applies once it is due, with a
/// tolerance of `loop_wait` for clock skew.
pub(crate) fn request_in_force<'c>(
    view: &View,
    cluster: &'c Cluster,
    now: Now,
) -> Option<&'c FailoverKey> {
    let tolerance_ms = i64::try_from(view.settings.loop_wait.as_millis()).unwrap_or(i64::MAX);
    let is_current = |key: &&FailoverKey| match key.leader {
        Some(_) => view.rollback().is_none(),
        None => !view.is_restored_failover(key),
    };
    let request = cluster.manual().filter(is_current);
    request.filter(|key| match &key.schedule {
        None => true,
        Some(Schedule::At { at, .. }) => at.0 <= now.wall.0.saturating_add(tolerance_ms),
        Some(Schedule::Garbage(_)) => false,
    })
}

/// If WAL still arrives although the leader key is gone, the old primary may be alive, and the
/// election waits for at most `primary_race_backoff`. Returns when to check again. In a standby
/// cluster WAL comes from the remote primary, so it does not indicate a local leader.
fn wal_still_arrives(
    view: &View,
    running: &RunningServer,
    lost_at: Instant,
    now: Instant,
) -> Option<Instant> {
    let advanced_recently = view
        .server
        .moved_at()
        .is_some_and(|moved_at| moved_at >= lost_at && now < moved_at + view.settings.loop_wait);
    let arrives_from_old_leader =
        running.streaming && advanced_recently && view.settings.standby_cluster.is_none();
    let ends_at = lost_at + view.settings.primary_race_backoff;
    if arrives_from_old_leader && now < ends_at {
        Some(ends_at.min(now + PEER_STATUS_MAX_AGE))
    } else {
        None
    }
}

/// The original of a member that may be a copy is at the address in the `failsafe` key. A node that
/// is not listed at its own address probes all of those addresses, because after a long outage no
/// member key has them.
fn election_peers(view: &View, cluster: &Cluster, now: Instant) -> Vec<PeerTarget> {
    let mut peers = peers_to_probe(view, cluster, now);
    let is_omitted = registry::omits_this_node(view, cluster);
    for (name, api_url) in cluster.listed_members(&view.settings).into_iter().flatten() {
        let is_unknown = peers.iter().all(|peer| peer.name != *name);
        if registry::has_moved(view, cluster, name) || (is_omitted && is_unknown) {
            peers.push(PeerTarget {
                name: name.clone(),
                api_url: api_url.clone(),
                timeout_ms: PROBE_TIMEOUT_MS,
            });
        }
    }
    peers
}

/// All members that this node remembers: one whose key has just expired may still be alive, and may
/// be the primary. After a DCS outage all keys have expired, so every member gets the full timeout,
/// in case a busy one has the last commits.
pub(crate) fn peers_to_probe(view: &View, cluster: &Cluster, now: Instant) -> Vec<PeerTarget> {
    let all_expired =
        view.lease.expired_recently(view.settings.ttl, now) || view.shares_dcs_outage(now);
    let alive = |name: &MemberName| all_expired || cluster.members.contains_key(name);
    let target = |(name, api_url): (&MemberName, &String)| PeerTarget {
        name: name.clone(),
        api_url: api_url.clone(),
        timeout_ms: if alive(name) {
            PROBE_TIMEOUT_MS
        } else {
            EXPIRED_PEER_TIMEOUT_MS
        },
    };
    // At the address of its former name, this node would probe itself.
    let former = view.former_name(cluster);
    let is_other = |name: &MemberName| former.as_ref().is_none_or(|former| former.member() != name);
    let unseen = view.absent_peers(cluster);
    view.peers
        .api_urls()
        .chain(unseen.filter(|(name, _)| view.peers.api_url(name).is_none()))
        .filter(|(name, _)| is_other(name))
        .map(target)
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::state::failsafe::{FailsafeAcks, FailsafeMemory};
    use crate::testing::*;
    use pgherd_types::{
        Candidacy, Initialize, Instant, Lsn, PeerResponse, PeerStatus, Schedule, Timeline,
    };

    const SECOND: std::time::Duration = std::time::Duration::from_secs(1);

    #[test]
    fn peers_are_probed_before_the_lock_is_acquired() {
        check(replica().unlocked(), "Probe", "AskingPeers");
    }

    #[test]
    fn a_member_without_a_key_is_waited_for_if_this_node_lost_its_own_key_too() {
        let max_timeout = |gone_at: Option<u64>| {
            let without_keys = replica().unlocked().with_cluster(|c| c.members.clear());
            let (_, decision) = without_keys
                .with_view(move |v| {
                    v.lease.gone_at = gone_at.map(Instant::from_millis);
                    once_seen(v, "b");
                })
                .decide();
            let crate::Action::Probe { peers, .. } = decision.role else {
                panic!("{:?}", decision.role);
            };
            peers.iter().map(|peer| peer.timeout_ms).max()
        };
        assert_eq!(max_timeout(None), Some(300));
        assert_eq!(max_timeout(Some(30_000)), Some(300), "a ttl ago");
        assert_eq!(max_timeout(Some(30_001)), Some(2000));
    }

    #[test]
    fn a_member_without_a_key_is_waited_for_after_a_dcs_outage() {
        let (mut view, now) = replica().with_cluster(|c| c.members.clear()).build();
        once_seen(&mut view, "b");
        view.outages.dcs_regained(now.mono);
        let peers = super::peers_to_probe(&view, view.cluster.get().unwrap(), now.mono);
        assert_eq!(peers[0].timeout_ms, 2000);
    }

    #[test]
    fn the_most_advanced_member_acquires_the_lock() {
        check(
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", responded(1000))]),
            "Acquire",
            "Acquiring",
        );
        check(
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", responded(1001))]),
            "Hold",
            "PeerAhead",
        );
    }

    #[test]
    fn a_peer_that_is_ahead_is_probed_again_after_a_second() {
        let requested_at = |ms| {
            let case = replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", responded(1001))]);
            case.with_view(move |v| {
                v.history.election_begins(Instant::from_millis(58_500));
                probed_at(v, ms);
            })
        };
        check(requested_at(59_001), "Hold", "PeerAhead");
        check(requested_at(59_000), "Probe", "PeerAhead");
    }

    #[test]
    fn more_wal_on_an_older_timeline_ranks_lower() {
        let case = replica()
            .unlocked()
            .with_server(|s| s.timeline = Some(Timeline(2)));
        check(
            case.peers(vec![("b", silent()), ("c", responded(9999))]),
            "Acquire",
            "Acquiring",
        );
    }

    #[test]
    fn a_live_primary_blocks_the_race() {
        let alive = PeerResponse::Status(PeerStatus {
            is_primary: true,
            ..said(1)
        });
        check(
            replica()
                .unlocked()
                .peers(vec![("b", alive), ("c", responded(1))]),
            "Hold",
            "PrimaryStillAlive",
        );
    }

    #[test]
    fn equal_positions_are_settled_by_priority() {
        let preferred = PeerResponse::Status(PeerStatus {
            priority: 2,
            ..said(1000)
        });
        check(
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", preferred)]),
            "Hold",
            "PeerPreferred",
        );
        let late = |c: PeerResponse, lost_ms| {
            let case = replica().unlocked().peers(vec![("b", silent()), ("c", c)]);
            case.with_view(move |v| v.history.election_begins(Instant::from_millis(lost_ms)))
        };
        let preferred = || {
            PeerResponse::Status(PeerStatus {
                priority: 2,
                ..said(1000)
            })
        };
        check(late(preferred(), 56_001), "Hold", "PeerPreferred");
        check(late(preferred(), 56_000), "Acquire", "Acquiring");
        let barred = PeerResponse::Status(PeerStatus {
            priority: 0,
            ..said(5000)
        });
        check(
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", barred)]),
            "Start Follow",
            "CatchingUp",
        );
    }

    #[test]
    fn a_position_from_before_the_loss_of_the_leader_is_not_ranked() {
        let stale = PeerResponse::Status(PeerStatus {
            observed_at: Instant::from_millis(59_000),
            ..said(900)
        });
        check(
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", stale)]),
            "Hold",
            "AwaitingPeerPosition",
        );
    }

    #[test]
    fn the_local_position_must_be_sampled_after_the_loss_too() {
        let mut case = replica()
            .unlocked()
            .peers(vec![("b", silent()), ("c", responded(900))]);
        case.postgres.observed_at = Instant::from_millis(59_999);
        let decision = check(case, "Hold", "AwaitingOwnPosition");
        assert!(decision.upkeep.observe);
    }

    #[test]
    fn the_replay_position_alone_is_not_a_valid_position() {
        let started = || replica().unlocked().with_server(|s| s.received = Lsn(0));
        let case = started().peers(vec![("b", silent()), ("c", responded(900))]);
        assert!(check(case, "Hold", "AwaitingOwnPosition").upkeep.observe);
        check(
            with_request(started(), None, Some("a")),
            "Acquire",
            "Acquiring",
        );
    }

    #[test]
    fn a_member_with_an_unknown_position_is_probed_again_until_the_timeout() {
        let case = |lost_ms| {
            let case = replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", responded(0))]);
            case.with_view(move |v| v.history.election_begins(Instant::from_millis(lost_ms)))
        };
        check(case(58_001), "Hold", "AwaitingPeerPosition");
        check(case(58_000), "Acquire", "Acquiring");
    }

    #[test]
    fn peers_are_probed_concurrently_with_the_local_health_check() {
        let mut case = replica().unlocked();
        case.postgres.observed_at = Instant::from_millis(59_999);
        let (mut view, decision) = case.decide();
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.upkeep.observe),
            ("Probe", true)
        );
        assert_eq!(decision.reason.id(), "AwaitingOwnPosition");
        let (_, now) = replica().build();
        view.dispatched(&decision, now);
        let second = crate::decide(&view, now);
        assert_eq!(
            (name_of(&second.role).as_str(), second.reason.id()),
            ("Hold", "AwaitingOwnPosition")
        );
    }

    #[test]
    fn an_ineligible_node_does_not_run_for_leader() {
        check(
            replica()
                .unlocked()
                .with_view(|v| v.me.tags.nofailover = true),
            "Hold",
            "NotAllowedToPromote",
        );
        check(
            replica()
                .unlocked()
                .with_view(|v| v.me.tags.failover_priority = Some(0)),
            "Hold",
            "NotAllowedToPromote",
        );
        check(
            replica()
                .unlocked()
                .with_cluster(|c| c.initialize = Some(Initialize::Garbage)),
            "Hold",
            "InitializeIsGarbage",
        );
    }

    #[test]
    fn the_switchover_candidate_wins_ties_but_defers_to_members_with_more_wal() {
        let preferred = |position| {
            PeerResponse::Status(PeerStatus {
                priority: 2,
                ..said(position)
            })
        };
        let case = |position| {
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", preferred(position))])
        };
        check(
            with_request(case(1000), Some("b"), Some("a")),
            "Acquire",
            "Acquiring",
        );
        check(
            with_request(case(1001), Some("b"), Some("a")),
            "Hold",
            "PeerAhead",
        );
        check(
            with_request(replica().unlocked(), None, Some("a")),
            "Acquire",
            "Acquiring",
        );
    }

    #[test]
    fn members_defer_to_an_eligible_candidate_for_a_limited_time() {
        let case = |c: PeerResponse| {
            with_request(
                replica().unlocked().peers(vec![("b", silent()), ("c", c)]),
                Some("b"),
                Some("c"),
            )
        };
        check(case(responded(1000)), "Hold", "CandidateGoesFirst");
        // The candidate defers to this node, which has more WAL.
        check(case(responded(999)), "Acquire", "Acquiring");
        check(case(silent()), "Acquire", "Acquiring");
        for ineligible in [
            PeerStatus {
                priority: 0,
                ..said(1000)
            },
            PeerStatus {
                candidacy: Candidacy::Barred,
                ..said(1000)
            },
        ] {
            check(
                case(PeerResponse::Status(ineligible)),
                "Acquire",
                "Acquiring",
            );
        }
        let late = case(responded(1000))
            .with_view(|v| v.history.election_begins(Instant::from_millis(56_000)));
        check(late, "Acquire", "Acquiring");
    }

    #[test]
    fn the_former_leader_defers_to_other_members() {
        let case = |c: PeerResponse| {
            with_request(
                replica().unlocked().peers(vec![("b", silent()), ("c", c)]),
                Some("a"),
                None,
            )
        };
        check(case(responded(1000)), "Hold", "GivesWay");
        check(case(responded(999)), "Acquire", "Acquiring");
        check(case(silent()), "Acquire", "Acquiring");
    }

    #[test]
    fn a_node_that_stepped_down_loses_ties_unless_the_peer_stepped_down_too() {
        let case = |c: PeerResponse, ms| {
            let stepped_down =
                move |v: &mut crate::View| v.leadership.stepped_down(Instant::from_millis(ms));
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", c)])
                .with_view(stepped_down)
        };
        check(case(responded(1000), 30_001), "Hold", "GivesWay");
        check(case(responded(999), 30_001), "Acquire", "Acquiring");
        check(case(silent(), 30_001), "Acquire", "Acquiring");
        check(case(responded(1000), 30_000), "Acquire", "Acquiring");
        let also_deferring = PeerResponse::Status(PeerStatus {
            candidacy: Candidacy::SteppedDown,
            ..said(1000)
        });
        check(case(also_deferring, 30_001), "Acquire", "Acquiring");
    }

    #[test]
    fn a_node_that_stepped_down_stops_deferring_once_there_is_a_new_leader() {
        let (view, _) = replica()
            .with_view(|v| v.leadership.stepped_down(Instant::from_millis(59_000)))
            .build();
        assert_eq!(view.leadership.stepped_down_at(), None, "b is the leader");
    }

    #[test]
    fn a_node_that_failed_as_the_leader_defers_to_any_healthy_member() {
        let case = |c: PeerResponse, failed: bool| {
            let at = failed.then_some(Instant::from_millis(50_000));
            replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", c)])
                .with_view(move |v| {
                    at.into_iter()
                        .for_each(|at| v.leadership.failed_to_serve(at))
                })
        };
        let also_deferring = |position| {
            PeerResponse::Status(PeerStatus {
                candidacy: Candidacy::LastResort,
                ..said(position)
            })
        };
        check(case(responded(900), true), "Hold", "GivesWay");
        check(case(also_deferring(1001), false), "Acquire", "Acquiring");
        check(case(also_deferring(1001), true), "Hold", "PeerAhead");
        check(case(also_deferring(1000), true), "Acquire", "Acquiring");
    }

    #[test]
    fn an_ineligible_member_that_is_ahead_is_awaited_only_briefly() {
        let case = |lost_ms| {
            let ahead = PeerResponse::Status(PeerStatus {
                candidacy: Candidacy::Barred,
                ..said(1001)
            });
            let case = replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", ahead)]);
            case.with_view(move |v| v.history.election_begins(Instant::from_millis(lost_ms)))
        };
        check(case(58_001), "Hold", "AwaitingPeerPosition");
        check(case(58_000), "Start Follow", "CatchingUp");
        check(case(50_000), "Acquire", "Acquiring");
    }

    #[test]
    fn a_member_with_unusable_responses_is_retried_and_then_ranked_by_its_key() {
        let case = |lost_ms, position: u64| {
            let refused = PeerResponse::Unreadable("certificate refused".into());
            let case = replica()
                .unlocked()
                .peers(vec![("b", silent()), ("c", refused)]);
            let case =
                case.with_view(move |v| v.history.election_begins(Instant::from_millis(lost_ms)));
            case.with_member("c", |doc| doc.receive_lsn = Some(Lsn(position)))
        };
        let decision = check(case(58_001, 900), "Hold", "PeersUnreadable");
        assert_eq!(
            decision.reason,
            crate::Reason::PeersUnreadable {
                peers: vec![("c".into(), "certificate refused".into())]
            }
        );
        check(case(58_000, 1000), "Acquire", "Acquiring");
        check(case(58_000, 1001), "Hold", "PeerAhead");
        let gone = case(58_000, 1001).with_cluster(|c| _ = c.members.remove(&"c".into()));
        check(
            gone.with_view(|v| once_seen(v, "c")),
            "Acquire",
            "Acquiring",
        );
    }

    #[test]
    fn a_node_reports_its_candidacy() {
        let of = |case: Case| {
            let (view, now) = case.build();
            super::candidacy(&view, now)
        };
        let recently = Instant::from_millis(50_000);
        assert_eq!(of(replica()), Candidacy::Runs);
        assert_eq!(
            of(replica()
                .unlocked()
                .with_view(|v| v.leadership.stepped_down(recently))),
            Candidacy::SteppedDown
        );
        assert_eq!(
            of(replica().with_view(|v| v.leadership.failed_to_serve(recently))),
            Candidacy::LastResort
        );
        for barred in [
            replica().with_view(|v| v.leadership.promotion_vetoed(recently)),
            replica().with_view(|v| v.shutdown = Some(recently)),
            replica().with_view(|v| v.me.tags.nofailover = true),
            replica().with_cluster(|c| c.status.optime = Lsn(1 << 40)),
            failsafe(replica(), &["b", "c"]),
        ] {
            assert_eq!(of(barred), Candidacy::Barred);
        }
        let (mut view, now) = replica().build();
        view.dcs_lost_since = Some(recently);
        assert_eq!(super::candidacy(&view, now), Candidacy::Barred);
    }

    #[test]
    fn the_switchover_candidate_does_not_defer_after_stepping_down() {
        let case = |leader, c: PeerResponse| {
            let stepped_down =
                |v: &mut crate::View| v.leadership.stepped_down(Instant::from_millis(50_000));
            with_request(replica().unlocked(), leader, Some("a"))
                .peers(vec![("b", silent()), ("c", c)])
                .with_view(stepped_down)
        };
        check(case(Some("b"), responded(1000)), "Acquire", "Acquiring");
        check(case(None, responded(1000)), "Acquire", "Acquiring");
        check(case(Some("b"), responded(1001)), "Hold", "PeerAhead");
    }

    #[test]
    fn a_scheduled_request_does_not_affect_the_election_before_it_is_due() {
        let case = |at_ms: i64| {
            let at = pgherd_types::WallTime(1_700_000_000_000 + at_ms);
            let schedule = Some(Schedule::At {
                at,
                text: "then".into(),
            });
            with_request(replica().unlocked(), Some("b"), Some("c"))
                .peers(vec![("b", silent()), ("c", responded(1000))])
                .with_cluster(|c| c.failover.as_mut().unwrap().schedule = schedule)
        };
        check(case(10_001), "Acquire", "Acquiring");
        check(case(10_000), "Hold", "CandidateGoesFirst");
        check(case(-5000), "Hold", "CandidateGoesFirst");
    }

    fn failsafe(case: Case, members: &[&str]) -> Case {
        let members = members
            .iter()
            .map(|name| ((*name).into(), format!("http://{name}")))
            .collect();
        case.with_view(|v| v.settings.failsafe_mode = true)
            .with_cluster(|c| c.failsafe = Some(members))
    }

    #[test]
    fn only_a_final_handover_rules_out_an_unknown_acknowledgement() {
        let case = || {
            failsafe(replica().unlocked(), &["a", "b", "c"])
                .with_cluster(|it| it.status.ended_on = Some(Timeline(1)))
        };
        check(case(), "Probe", "AskingPeers");
        let promoted = || case().with_cluster(|it| it.timeline_reserved = Some(Timeline(2)));
        check(promoted(), "Hold", "MayHavePromised");
        let patroni = case().with_member("b", |it| {
            (it.pgherd, it.version) = (None, Some("4.0.0".into()))
        });
        check(patroni, "Hold", "MayHavePromised");

        let (mut view, now) = promoted().build();
        let restored = alloc::sync::Arc::new(case().cluster);
        view.read(restored.clone(), now);
        assert!(!view.no_primary_since_handover(&restored));
    }

    #[test]
    fn a_failsafe_acknowledgement_keeps_a_node_out_of_the_election() {
        let case = || failsafe(replica().unlocked(), &["a", "b", "c"]);
        check(case(), "Hold", "MayHavePromised");
        let known = || {
            case().with_view(|v| {
                v.settings.ttl = SECOND * 20;
                v.failsafe = FailsafeMemory::new(FailsafeAcks {
                    known_since: Instant::from_millis(1),
                    last: None,
                });
            })
        };
        check(known(), "Probe", "AskingPeers");
        let acknowledged = |ms| {
            known().with_view(move |v| {
                v.failsafe
                    .acknowledge("b".into(), SECOND * 20, Instant::from_millis(ms))
            })
        };
        check(acknowledged(40_001), "Hold", "FailsafePromised");
        check(acknowledged(40_000), "Probe", "AskingPeers");
        let off = acknowledged(40_001).with_view(|v| v.settings.failsafe_mode = false);
        check(off, "Hold", "FailsafePromised");
        let shorter_since = acknowledged(40_000).with_view(|v| v.settings.ttl = SECOND * 10);
        check(shorter_since, "Probe", "AskingPeers");
        let shorter_since = acknowledged(40_001).with_view(|v| v.settings.ttl = SECOND * 10);
        check(shorter_since, "Hold", "FailsafePromised");
        check(
            failsafe(replica().unlocked(), &["b", "c"]),
            "Hold",
            "NotInFailsafeTopology",
        );
    }

    #[test]
    fn a_race_waits_while_wal_still_arrives() {
        let case = |moved_ms| {
            replica().unlocked().with_view(move |v| {
                v.settings.primary_race_backoff = SECOND * 20;
                v.history.election_begins(Instant::from_millis(55_000));
                v.server.moved(Instant::from_millis(moved_ms));
                v.settings.loop_wait = SECOND * 2;
            })
        };
        let reason_id = |ms| {
            let (mut view, now) = case(ms).build();
            // The fixture's health check has overwritten this field.
            view.server.moved(Instant::from_millis(ms));
            crate::decide(&view, now).reason.id()
        };
        assert_eq!(
            (reason_id(58_001), reason_id(58_000), reason_id(54_999)),
            ("WalStillArrives", "AskingPeers", "AskingPeers")
        );
    }

    #[test]
    fn check_timeline_excludes_a_node_on_an_old_timeline() {
        let case = |ours: Option<u32>| {
            let row = pgherd_types::HistoryRow {
                timeline: Timeline(1),
                switch_lsn: Lsn(10),
                reason: String::new(),
                at: None,
                new_leader: None,
            };
            replica()
                .unlocked()
                .with_view(|v| v.settings.check_timeline = true)
                .with_cluster(|c| c.history = Some(vec![row]))
                .with_server(move |s| s.timeline = ours.map(Timeline))
        };
        check(case(Some(1)), "Hold", "TimelineBehind");
        check(case(None), "Hold", "TimelineBehind");
        check(case(Some(2)), "Probe", "AskingPeers");
    }

    #[test]
    fn an_unusable_required_watchdog_excludes_a_node() {
        check(
            replica().unlocked().with_view(|v| v.watchdog_failed = true),
            "Hold",
            "WatchdogUnusable",
        );
    }

    #[test]
    fn too_much_lag_excludes_a_replica() {
        let case = replica()
            .unlocked()
            .with_cluster(|c| c.status.optime = Lsn(1000 + 1_048_577));
        check(
            case.peers(vec![("b", silent()), ("c", silent())]),
            "Hold",
            "LagTooLarge",
        );
        let case = replica()
            .unlocked()
            .with_cluster(|c| c.status.optime = Lsn(1000 + 1_048_576));
        check(case, "Probe", "AskingPeers");
    }

    #[test]
    fn among_members_with_equal_wal_the_one_that_has_replayed_more_is_preferred() {
        let election = |replayed| {
            let mut peer = said(1000);
            peer.replayed = Lsn(replayed);
            replica()
                .unlocked()
                .with_server(|s| s.replayed = Lsn(900))
                .peers(vec![
                    ("b", silent()),
                    ("c", pgherd_types::PeerResponse::Status(peer)),
                ])
        };
        check(election(900), "Acquire", "Acquiring");
        assert_eq!(
            election(901).decide().1.reason,
            crate::Reason::DeferringToPeer { to: "c".into() }
        );
        check(
            election(901).with_view(|v| v.me.tags.failover_priority = Some(2)),
            "Acquire",
            "Acquiring",
        );
    }
}
