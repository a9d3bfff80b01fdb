//! Detects the failure of the leader and drives the takeover.

use super::available::available;
use super::heartbeat::confirms_failure;
use super::memory::{ELECTION_BACKOFF, EarlyStep, LEADER_PROBE_INTERVAL, SUSPECT_PROBE_INTERVAL};
use super::resignation::awaits_dcs_read;
use super::traffic::streams_from;
use super::voting::{may_vote, own_fencing_vote, receiver_stopped_since, revoke_vote};
use crate::election::preference::Preference;
use crate::election::race;
use crate::election::ranking::Slots;
use crate::lineage::lost_wal;
use crate::state::requests::TrackedRequest;
use crate::sync::{FencingVote, Tally, key_of_new_leader, tally};
use crate::{LeaderLock, View};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::early::{PollMembers, RequestFencingVotes};
use pgherd_types::{
    Candidacy, Cluster, Instant, LeaderKey, Lsn, MemberName, Now, PeerTarget, Reach, SyncKey,
    SyncName, SyncWrite, TakeOver,
};

/// Timeout for a member to report whether it can reach the leader.
const MEMBER_TIMEOUT_MS: u64 = 500;
/// Timeout for a voter to stop its WAL receiver and respond.
const VOTER_TIMEOUT_MS: u64 = 1500;
/// How often PostgreSQL is polled for the end of its WAL, or for traffic after a failed probe.
const WAL_END_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Older responses from members and voters are ignored.
const VOTER_STATUS_MAX_AGE: Duration = Duration::from_secs(1);
/// The members detect a dead leader at almost the same time, so the first polls follow quickly.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A partition that isolates only this standby can last for hours, so the members are eventually
/// polled at this lower rate.
const ISOLATED_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Replaying less WAL than this is faster than waiting for another voter.
const REPLAY_LEAD_MIN_BYTES: u64 = 16 << 20;

/// The steps that are due now, and when the next one is due.
#[derive(Debug, Default)]
pub struct Due {
    pub steps: Vec<EarlyStep>,
    pub next: Option<Instant>,
    /// Poll PostgreSQL for its WAL positions.
    pub observe: bool,
}

impl Due {
    fn wake(&mut self, at: Instant) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// Emits the step if `at` has passed, and otherwise schedules a wake-up.
    fn at(&mut self, at: Instant, now: Instant, step: impl FnOnce() -> EarlyStep) {
        if now < at {
            self.wake(at);
        } else {
            self.steps.push(step());
        }
    }
}

/// This node's response when another member polls it about `leader`.
pub fn reach(view: &View, leader: &MemberName, now: Instant) -> Reach {
    if view.early.suspects(leader, &view.settings) {
        Reach::No {
            lacks_slots: Slots::of(view, now).lacks_any(),
        }
    } else if view
        .early
        .responded_since(leader, now.minus(3 * LEADER_PROBE_INTERVAL))
    {
        Reach::Yes
    } else if view.cluster.get().is_some_and(|cluster| {
        let key = cluster.leader.as_ref();
        key.is_none_or(|key| key.name != *leader)
    }) {
        Reach::NotLeader
    } else {
        Reach::Unknown
    }
}

/// A standby probes its leader. If the failure of the leader is confirmed, the voters suspend
/// replication and one of them takes over. The leader probes its voters.
pub fn due(view: &View, at: Now) -> Due {
    let (mut due, now) = (Due::default(), at.mono);
    if view.key_is_ours() {
        probe_voters(view, now, &mut due);
        return due;
    }
    let is_standby = view.serving().is_some_and(|serving| serving.in_recovery);
    // A vote must also be revoked if PostgreSQL is down or was promoted manually.
    let takes_part = is_standby || view.early.fencing_vote.is_some();
    let Some(cluster) = view.cluster.get().filter(|_| takes_part) else {
        return due;
    };
    if view.lock(now) != LeaderLock::NotHeld || view.shutdown.is_some() {
        return due;
    }
    if let (Some(lock), Some(holder)) = (view.leader_lease.vanished(), view.former_lock_holder()) {
        let at = view
            .early
            .next_former_leader_probe_at(holder, lock.noticed_at, now);
        let leader = holder.clone();
        due.at(at, now, || EarlyStep::ProbeLeader { leader });
        return due;
    }
    let leader = cluster.leader.as_ref();
    let Some(leader) = leader.filter(|leader| leader.name != view.me.name) else {
        return due;
    };
    let available = available(view, cluster);
    if view.early.fencing_vote.is_none() && available.is_err() {
        return due;
    }
    due.at(view.early.next_probe_at(&leader.name, now), now, || {
        EarlyStep::ProbeLeader {
            leader: leader.name.clone(),
        }
    });
    if let Some(write) = revoke_vote(view) {
        let asked = view.early.revocation.as_ref();
        due.at(retry_at(asked, LEADER_PROBE_INTERVAL, now), now, || {
            EarlyStep::RevokeVote(write)
        });
        return due;
    }
    if !is_standby {
        return due;
    }
    let awaits_wal_end = receiver_stopped_since(view).is_some() && own_fencing_vote(view).is_none();
    let awaits_traffic = streams_from(view, &leader.name)
        && view
            .early
            .awaits_leader_traffic(&leader.name, &view.settings);
    if awaits_wal_end || awaits_traffic {
        observe_soon(view, now, &mut due);
    }
    if let Ok((leader, key)) = available
        && view.early.suspects(&leader.name, &view.settings)
        && view.dcs_lost_since.is_none()
        && !awaits_dcs_read(view)
    {
        Candidate {
            view,
            cluster,
            leader,
            key,
            at,
        }
        .step(&mut due);
    }
    due
}

/// The leader probes its voters so that it detects a partition quickly even without write traffic.
fn probe_voters(view: &View, now: Instant, due: &mut Due) {
    let cluster = view.cluster.get().filter(|_| view.shutdown.is_none());
    let Some((cluster, (_, key))) = cluster.and_then(|it| Some((it, available(view, it).ok()?)))
    else {
        return;
    };
    let is_voter = |name: &&MemberName| key.standbys.contains(&SyncName::from(*name));
    for voter in cluster.members.keys().filter(is_voter) {
        due.at(view.early.next_voter_probe_at(voter, now), now, || {
            EarlyStep::ProbeVoter {
                voter: voter.clone(),
            }
        });
        // An unreachable voter is removed from a quorum, and may mean isolation in a DCS outage.
        if (key.quorum > 0 || view.dcs_lost_since.is_some())
            && view.early.awaits_voter_traffic(voter)
        {
            observe_soon(view, now, due);
        }
    }
}

fn observe_soon(view: &View, now: Instant, due: &mut Due) {
    let last = view.early.observed_at;
    match last
        .map(|last| last + WAL_END_POLL_INTERVAL)
        .filter(|at| now < *at)
    {
        Some(at) => due.wake(at),
        None => due.observe = true,
    }
}

/// When a request may be repeated: `pause` after its response, or after a timeout if it is still
/// pending.
fn retry_at<T>(asked: Option<&TrackedRequest<T>>, pause: Duration, now: Instant) -> Instant {
    match asked {
        None => now,
        Some(ask) => match ask.response {
            Some((responded_at, _)) => responded_at + pause,
            None => ask.at + Duration::from_millis(2 * VOTER_TIMEOUT_MS),
        },
    }
}

/// A voter that suspects the leader.
struct Candidate<'v> {
    view: &'v View,
    cluster: &'v Cluster,
    leader: &'v LeaderKey,
    key: &'v SyncKey,
    at: Now,
}

impl Candidate<'_> {
    fn step(&self, due: &mut Due) {
        let (early, now) = (&self.view.early, self.at.mono);
        let me = SyncName::from(&self.view.me.name);
        let replication_suspended = early
            .fencing_vote
            .as_ref()
            .is_some_and(|vote| vote.revision == self.key.mod_revision);
        let may_vote = || {
            may_vote(
                self.view,
                self.key.mod_revision,
                &self.leader.name,
                self.at.mono,
            )
        };
        if !self.key.standbys.contains(&me) || !(replication_suspended || may_vote()) {
            return;
        }
        if race::candidacy(self.view, self.at) != Candidacy::Runs {
            return;
        }
        if !(is_fresh(early.members.as_ref(), now) && self.is_confirmed()) {
            let round = self.view.requests.last_round + 1;
            let pause = self.poll_interval();
            return due.at(retry_at(early.members.as_ref(), pause, now), now, || {
                EarlyStep::PollMembers(PollMembers {
                    round,
                    leader: self.leader.name.clone(),
                    members: self.others(|_| true, MEMBER_TIMEOUT_MS),
                })
            });
        }
        let mut fencing_votes: Vec<FencingVote> = own_fencing_vote(self.view).into_iter().collect();
        if is_fresh(early.voters.as_ref(), now) {
            fencing_votes.extend(early.fencing_votes.iter().cloned());
        }
        fencing_votes.retain(|it| {
            lost_wal::of_standby(self.cluster, it.voter.member(), it.timeline, it.position)
                .is_none()
        });
        if self.defers_to_peer(&fencing_votes) {
            return;
        }
        if let Some(write) = self.takeover_key(&me, &fencing_votes) {
            let timeout = self.view.settings.retry_timeout;
            let asked = self.view.requests.acquire.as_ref();
            let blocked_until = asked.and_then(|ask| ask.blocked_until(now, timeout));
            if self.view.lease.current.is_some()
                && !self.view.requests.lock_request_pending(now, timeout)
            {
                due.at(blocked_until.unwrap_or(now), now, || self.take_over(write));
            }
            return;
        }
        let is_listed = |name: &MemberName| self.key.standbys.contains(&SyncName::from(name));
        let round = self.view.requests.last_round + 1;
        due.at(
            retry_at(early.voters.as_ref(), LEADER_PROBE_INTERVAL, now),
            now,
            || {
                EarlyStep::RequestFencingVotes(RequestFencingVotes {
                    round,
                    revision: self.key.mod_revision,
                    leader: self.leader.name.clone(),
                    voters: self.others(is_listed, VOTER_TIMEOUT_MS),
                })
            },
        );
    }

    fn poll_interval(&self) -> Duration {
        let (early, settings) = (&self.view.early, &self.view.settings);
        let has_failed = |more| early.has_failed_probes(&self.leader.name, settings, more);
        let mut responses = early.reached.iter().map(|(_, it)| it);
        let is_undecided = responses.any(|it| matches!(it, Reach::Unknown | Reach::NotLeader));
        if has_failed(ELECTION_BACKOFF) {
            ISOLATED_PROBE_INTERVAL
        } else if is_undecided && !has_failed(1) {
            FIRST_POLL_INTERVAL
        } else {
            SUSPECT_PROBE_INTERVAL
        }
    }

    /// The leader must be unreachable from more than `quorum` voters, and reachable from no member.
    /// A partitioned standby cannot distinguish its own isolation from a failed leader, so a
    /// majority of the members or a challenge must confirm the failure.
    fn is_confirmed(&self) -> bool {
        let reached = &self.view.early.reached;
        if reached.iter().any(|(_, reach)| *reach == Reach::Yes) {
            return false;
        }
        let suspect = |(name, reach): &(MemberName, Reach)| {
            matches!(reach, Reach::No { .. }).then(|| SyncName::from(name))
        };
        let mut suspecting: BTreeSet<SyncName> = reached.iter().filter_map(suspect).collect();
        suspecting.insert(SyncName::from(&self.view.me.name));
        let voters = suspecting.intersection(&self.key.standbys).count();
        let is_majority = 2 * suspecting.len() > self.cluster.members.len();
        voters > self.key.quorum as usize
            && (is_majority || confirms_failure(self.view, self.cluster, self.at.mono))
    }

    /// Election backoff: briefly defers to a preferred voter that also suspects the leader, or that
    /// would be promoted much sooner.
    fn defers_to_peer(&self, fencing_votes: &[FencingVote]) -> bool {
        let (view, cluster) = (self.view, self.cluster);
        let lacks_slots = Slots::of(view, self.at.mono).lacks_any();
        // Slots take precedence over priority, but a voter of version 1.0 does not know that this
        // node lacks them and may itself be deferring.
        let backoff = if lacks_slots {
            2 * ELECTION_BACKOFF
        } else {
            ELECTION_BACKOFF
        };
        if view
            .early
            .has_failed_probes(&self.leader.name, &view.settings, backoff)
        {
            return false;
        }
        let request = race::request_in_force(view, cluster, self.at);
        // A poll shows only whether a voter lacks any slot.
        let ours = Preference {
            unsafe_slots: Some(lacks_slots.into()),
            replayed: view.serving().map(|standby| standby.replayed),
            ..Preference::of(view, cluster, request, &view.me.name)
        };
        let has_precedence = |name: &MemberName| {
            let lacks_slots = view
                .early
                .reached
                .iter()
                .find_map(|(member, reach)| match reach {
                    Reach::No { lacks_slots } if member == name => Some(*lacks_slots),
                    _ => None,
                });
            let vote = fencing_votes
                .iter()
                .find(|vote| vote.voter.member() == name);
            let replayed = vote.and_then(|vote| self.replayed_far_ahead(vote));
            let theirs = Preference {
                unsafe_slots: lacks_slots.map(usize::from),
                replayed,
                ..Preference::of(view, cluster, request, name)
            };
            (lacks_slots.is_some() || replayed.is_some()) && theirs.advantage_over(&ours).is_some()
        };
        cluster.other_members(&view.me.name).any(|member| {
            self.key.standbys.contains(&SyncName::from(&member.name))
                && has_precedence(&member.name)
        })
    }

    /// The replay position of an eligible voter that has the same WAL, and much less of it left to
    /// replay. Its member key has that position from when it stopped streaming.
    fn replayed_far_ahead(&self, vote: &FencingVote) -> Option<Lsn> {
        let (ours, peer) = (
            self.view.serving()?,
            self.cluster.doc_of(vote.voter.member())?,
        );
        let has_same_wal = (ours.timeline, ours.position()) == (vote.timeline, Some(vote.position));
        let is_far_ahead =
            |replayed: &Lsn| replayed.ahead_of(ours.replayed) > REPLAY_LEAD_MIN_BYTES;
        let replayed = peer.replay_lsn.filter(is_far_ahead);
        replayed.filter(|_| has_same_wal && peer.is_eligible())
    }

    fn others(
        &self,
        is_included: impl Fn(&MemberName) -> bool,
        timeout_ms: u64,
    ) -> Vec<PeerTarget> {
        let others =
            self.cluster.members.values().filter(|member| {
                member.name != self.view.me.name && member.name != self.leader.name
            });
        others
            .filter(|member| is_included(&member.name))
            .filter_map(|member| {
                Some(PeerTarget {
                    name: member.name.clone(),
                    api_url: member.doc.api_url.clone()?,
                    timeout_ms,
                })
            })
            .collect()
    }

    /// The `sync` key that this node writes when it takes over; `None` if the votes are
    /// insufficient.
    fn takeover_key(&self, me: &SyncName, fencing_votes: &[FencingVote]) -> Option<SyncWrite> {
        if tally(self.key, me, fencing_votes) != Tally::Enough {
            return None;
        }
        let write = key_of_new_leader(self.key, me);
        Some(SyncWrite {
            leader: write.leader,
            quorum: write.quorum,
            standbys: write.standbys,
            seen: write.seen,
        })
    }

    fn take_over(&self, sync: SyncWrite) -> EarlyStep {
        let config = self.cluster.config.as_ref();
        EarlyStep::TakeOver(TakeOver {
            from: self.leader.clone(),
            config: config.map(|config| config.mod_revision),
            sync,
        })
    }
}

fn is_fresh(asked: Option<&TrackedRequest<u64>>, now: Instant) -> bool {
    asked
        .and_then(|ask| ask.response)
        .is_some_and(|(responded_at, _)| now < responded_at + VOTER_STATUS_MAX_AGE)
}
