//! Early failover state (probe results and fencing votes), and the steps and facts exchanged with
//! the driver.

use super::challenge::Challenge;
use crate::state::requests::TrackedRequest;
use crate::sync::FencingVote;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::early::{PollMembers, RequestFencingVotes};
use pgherd_types::{
    Cluster, Contact, Instant, LeaseGrant, MemberName, Reach, Revision, Settings, SyncKey,
    SyncName, SyncWrite, TakeOver, millis,
};

/// The interval between leader probes, and also the timeout of each probe.
pub const LEADER_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the leader probes each voter.
pub const VOTER_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter interval that applies after the first sign of a leader failure.
pub(super) const SUSPECT_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Consecutive refused connections or resignations after which the leader is suspected.
const REFUSAL_THRESHOLD: u32 = 2;
/// Consecutive probe timeouts after which the leader is suspected. This is a count rather than a
/// duration, because an agent that was itself frozen has sent only one probe.
const TIMEOUT_THRESHOLD: u32 = 3;
/// Additional failed probes after which a voter stops deferring to a preferred voter.
pub(super) const ELECTION_BACKOFF: u32 = 3;

/// An action for the driver.
#[derive(Clone, PartialEq, Debug)]
pub enum EarlyStep {
    /// Probe the leader's agent, and its PostgreSQL port if the agent does not respond.
    ProbeLeader { leader: MemberName },
    /// Probe a voter in the same way. Only the leader does this.
    ProbeVoter { voter: MemberName },
    /// Poll the members on whether they can reach the leader.
    PollMembers(PollMembers),
    /// Request fencing votes from these voters. This step also gives this node's own vote.
    RequestFencingVotes(RequestFencingVotes),
    /// Take the leader key and the `sync` key in one transaction.
    TakeOver(TakeOver),
    /// Revoke the votes: rewrite the `sync` key unchanged with a compare-and-swap, so that any
    /// transaction that compares the old revision fails.
    RevokeVote(SyncWrite),
}

/// The result of a command in an early failover, or a request from another member.
#[derive(Clone, PartialEq, Debug)]
pub enum EarlyFact {
    /// The result of a probe of the leader, or of a voter.
    Contacted {
        member: MemberName,
        contact: Contact,
    },
    /// All members have responded or timed out.
    MembersPolled {
        round: u64,
        responses: Vec<(MemberName, Reach)>,
    },
    /// All voters have responded or timed out.
    FencingVotesReceived {
        round: u64,
        fencing_votes: Vec<FencingVote>,
    },
    /// Another voter requested this node's fencing vote, and the request was granted.
    Voted {
        revision: Revision,
        leader: MemberName,
    },
    /// The takeover succeeded: this node holds the leader lock, and the `sync` key has this
    /// revision.
    TookOver {
        grant: LeaseGrant,
        write: SyncWrite,
        revision: Revision,
    },
    /// Whether the `sync` key was rewritten.
    VoteRevoked(bool),
}

/// This voter acknowledges nothing to the old leader as long as the `sync` key has this revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnFencingVote {
    pub revision: Revision,
    pub leader: MemberName,
    /// When the vote was given, or when this agent started with a recorded vote.
    pub at: Instant,
}

/// The probe history of one member.
#[derive(Clone, PartialEq, Debug, Default)]
struct Probes {
    requested_at: Option<Instant>,
    /// The last probe has not completed.
    is_pending: bool,
    /// Replication was interrupted after the last probe was sent.
    is_due: bool,
    responded_at: Option<Instant>,
    /// When the last probe was sent, if it was refused.
    refused_at: Option<Instant>,
    refusals: u32,
    timeouts: u32,
    /// When the first of the consecutive failed probes was sent.
    failing_since: Option<Instant>,
    /// When the first probe after the last response failed. Later traffic is a sign of life.
    first_failure_at: Option<Instant>,
    /// The result of the last probe, and when it arrived.
    last: Option<(Contact, Instant)>,
    /// No member has responded to the last poll about these failures.
    is_isolated: bool,
    /// Lasts only as long as the probes of the leader fail.
    challenge: Option<Challenge>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct EarlyMemory {
    /// Persisted before the vote is sent to any member.
    pub fencing_vote: Option<OwnFencingVote>,
    /// The state directory is new, so this agent has no record of earlier votes.
    pub record_is_missing: bool,
    /// The leader to which `probes` refers.
    leader: MemberName,
    probes: Probes,
    /// The voters that this node has probed as the leader.
    voter_probes: BTreeMap<MemberName, Probes>,
    /// The latest poll of the members; `reached` holds the responses.
    pub(super) members: Option<TrackedRequest<u64>>,
    pub(super) reached: Vec<(MemberName, Reach)>,
    /// The latest request for fencing votes; `fencing_votes` holds the responses.
    pub(super) voters: Option<TrackedRequest<u64>>,
    pub(super) fencing_votes: Vec<FencingVote>,
    pub(super) revocation: Option<TrackedRequest<()>>,
    /// When PostgreSQL was last polled for the end of its WAL.
    pub(super) observed_at: Option<Instant>,
    /// Since when too few standbys have been acknowledging WAL to this primary.
    pub(super) unacknowledged_since: Option<Instant>,
}

impl EarlyMemory {
    /// Did `leader` respond to the last probe, at or after `since`?
    pub fn responded_since(&self, leader: &MemberName, since: Instant) -> bool {
        let probes = &self.probes;
        self.leader == *leader && probes.responded_at >= Some(since) && probes.failures() == 0
    }

    /// Has a probe of `leader` completed at or after `since`, and is no failure on record?
    pub(super) fn is_cleared_since(&self, leader: &MemberName, since: Instant) -> bool {
        let probes = &self.probes;
        self.leader == *leader
            && probes.last.is_some_and(|(_, at)| at >= since)
            && probes.failures() == 0
    }

    /// When `leader` last showed a sign of life.
    pub(crate) fn responded_at(&self, leader: &MemberName) -> Option<Instant> {
        self.probes.responded_at.filter(|_| self.leader == *leader)
    }
    pub fn suspects(&self, leader: &MemberName, settings: &Settings) -> bool {
        self.has_failed_probes(leader, settings, 0)
    }

    /// Did both its agent and its PostgreSQL refuse the last probe, which was sent after `since`?
    pub(crate) fn refuses_since(&self, leader: &MemberName, since: Instant) -> bool {
        self.leader == *leader && self.probes.refused_at >= Some(since)
    }

    /// The votes that the other voters have returned.
    pub(crate) fn votes(&self) -> &[FencingVote] {
        &self.fencing_votes
    }

    /// Have `more` probes failed beyond the number needed to suspect the leader?
    pub(super) fn has_failed_probes(
        &self,
        leader: &MemberName,
        settings: &Settings,
        more: u32,
    ) -> bool {
        let probes = &self.probes;
        // A refused connection or a resignation is definite, so the timeout does not apply.
        let timeout_ms = millis(settings.early_failover_timeout);
        let timeouts = timeout_ms
            .div_ceil(millis(LEADER_PROBE_INTERVAL))
            .max(TIMEOUT_THRESHOLD.into());
        let is_suspected = probes.refusals >= REFUSAL_THRESHOLD + more
            || u64::from(probes.timeouts) >= timeouts + u64::from(more);
        self.leader == *leader && is_suspected
    }

    pub(super) fn next_probe_at(&self, leader: &MemberName, now: Instant) -> Instant {
        let probes = &self.probes;
        match probes.requested_at.filter(|_| self.leader == *leader) {
            // The driver times out the probe, but may report that late.
            Some(at) if probes.is_pending => at + 3 * LEADER_PROBE_INTERVAL,
            Some(at) if (1..REFUSAL_THRESHOLD).contains(&probes.refusals) => {
                at + SUSPECT_PROBE_INTERVAL
            }
            Some(_) if probes.is_due && probes.refusals == 0 => now,
            Some(at) => at + LEADER_PROBE_INTERVAL,
            None => now,
        }
    }

    /// When to probe a former leader whose lock vanished at `since`.
    pub(super) fn next_former_leader_probe_at(
        &self,
        leader: &MemberName,
        since: Instant,
        now: Instant,
    ) -> Instant {
        let probes = &self.probes;
        if probes.requested_at < Some(since) && !probes.is_pending {
            return now;
        }
        self.next_probe_at(leader, now)
    }

    pub(super) fn next_voter_probe_at(&self, voter: &MemberName, now: Instant) -> Instant {
        let Some(probes) = self.voter_probes.get(voter) else {
            return now;
        };
        let pause = match probes.failing_since {
            Some(_) => LEADER_PROBE_INTERVAL,
            None => VOTER_PROBE_INTERVAL,
        };
        probes.requested_at.map_or(now, |at| at + pause)
    }

    /// Since when more than `quorum` voters have been unreachable. A voter that has never responded
    /// is ignored, because it may be behind a firewall.
    pub(super) fn voters_unreachable_since(&self, key: &SyncKey) -> Option<Instant> {
        let is_voter = |name: &MemberName| key.standbys.contains(&SyncName::from(name));
        let probed = self.voter_probes.iter().filter(|(name, _)| is_voter(name));
        let mut failing: Vec<Instant> = probed
            .filter(|(_, probes)| probes.responded_at.is_some())
            .filter_map(|(_, probes)| probes.failing_since)
            .collect();
        failing.sort_unstable();
        failing.get(key.quorum as usize).copied()
    }

    /// The voters whose probes fail, with the first failure since their last response, and the number
    /// of failures since their last sign of life. A voter that has never responded is ignored.
    pub(super) fn failing_voters(&self) -> impl Iterator<Item = (SyncName, (Instant, u32))> {
        self.voter_probes.iter().filter_map(|(name, probes)| {
            probes.responded_at.and(probes.failing_since)?;
            Some((name.into(), (probes.first_failure_at?, probes.failures())))
        })
    }

    /// Did the leader resign in its last response?
    pub(super) fn leader_has_resigned(&self) -> bool {
        self.probes.has_resigned()
    }

    pub(super) fn leader_resigned_since(&self) -> Option<Instant> {
        self.probes
            .failing_since
            .filter(|_| self.probes.has_resigned())
    }

    /// A resignation applies to one revision of the `sync` key, unless the leader repeats it.
    pub(crate) fn forget_resignation(&mut self) {
        if self.probes.has_resigned() {
            self.probes.clear_failures();
        }
    }

    pub(super) fn challenge(&self) -> Option<&Challenge> {
        self.probes.challenge.as_ref()
    }

    pub(super) fn challenge_mut(&mut self) -> Option<&mut Challenge> {
        self.probes.challenge.as_mut()
    }

    /// Records a write of this standby's member key.
    pub(crate) fn heartbeat_sent(&mut self, value: Option<u64>, settings: &Settings, now: Instant) {
        // The first write waits for an earlier one, which may have been stuck in the DCS.
        let is_late = self.has_failed_probes(&self.leader, settings, 2);
        match (&mut self.probes.challenge, value) {
            (Some(challenge), Some(value)) => challenge.sent(value, now),
            (challenge, value) => *challenge = value.map(|it| Challenge::new(it, is_late, now)),
        }
    }

    pub(super) fn probed_leader(&self) -> &MemberName {
        &self.leader
    }

    /// Could traffic from `leader` still prevent a suspicion?
    pub(super) fn awaits_leader_traffic(&self, leader: &MemberName, settings: &Settings) -> bool {
        self.leader == *leader && self.probes.timeouts > 0 && !self.suspects(leader, settings)
    }

    /// Have the probes of `voter` just begun to fail?
    pub(super) fn awaits_voter_traffic(&self, voter: &MemberName) -> bool {
        self.voter_probes.get(voter).is_some_and(|probes| {
            probes.responded_at.is_some() && (1..TIMEOUT_THRESHOLD).contains(&probes.failures())
        })
    }

    /// WAL has arrived from the probed leader after `since`.
    pub(super) fn leader_sent_data(&mut self, since: Instant) {
        self.probes.data_arrived(since);
    }

    /// The voter has acknowledged WAL after `since`.
    pub(super) fn voter_sent_data(&mut self, voter: &SyncName, since: Instant) {
        let mut probed = self.voter_probes.iter_mut();
        if let Some((_, probes)) = probed.find(|(name, _)| SyncName::from(*name) == *voter) {
            probes.data_arrived(since);
        }
    }

    /// Records a step before the driver executes it.
    pub fn dispatched(&mut self, step: &EarlyStep, now: Instant) {
        match step {
            EarlyStep::ProbeLeader { leader } => {
                if self.leader != *leader {
                    self.leader = leader.clone();
                    self.probes = Probes::default();
                }
                self.voter_probes.clear();
                self.probes.sent(now);
            }
            EarlyStep::ProbeVoter { voter } => {
                self.voter_probes
                    .entry(voter.clone())
                    .or_default()
                    .sent(now);
            }
            EarlyStep::PollMembers(PollMembers { round, .. }) => {
                self.members = Some(TrackedRequest::new(*round, now));
            }
            EarlyStep::RequestFencingVotes(RequestFencingVotes {
                round,
                revision,
                leader,
                ..
            }) => {
                self.voters = Some(TrackedRequest::new(*round, now));
                self.fencing_vote(*revision, leader, now);
                self.probes.challenge.iter_mut().for_each(Challenge::voted);
            }
            EarlyStep::TakeOver(_) => {}
            EarlyStep::RevokeVote(_) => self.revocation = Some(TrackedRequest::new((), now)),
        }
    }

    /// The leader's node may have failed, so the next probe is not delayed.
    pub(crate) fn replication_lost(&mut self) {
        self.probes.is_due = true;
    }

    /// Records that PostgreSQL is about to be polled.
    pub(crate) fn observed(&mut self, now: Instant) {
        self.observed_at = Some(now);
    }

    /// Gives a fencing vote, which suspends replication. An existing vote for the same revision is
    /// kept.
    pub fn fencing_vote(&mut self, revision: Revision, leader: &MemberName, now: Instant) {
        if self.fencing_vote.as_ref().map(|vote| vote.revision) != Some(revision) {
            self.fencing_vote = Some(OwnFencingVote {
                revision,
                leader: leader.clone(),
                at: now,
            });
        }
    }

    pub(crate) fn apply(&mut self, fact: EarlyFact, now: Instant) {
        match fact {
            EarlyFact::Contacted { member, contact } => {
                if let Some(probes) = self.voter_probes.get_mut(&member) {
                    // A former leader may not know yet that it is a voter.
                    let is_resigned = contact == Contact::Resigned;
                    probes.record(
                        if is_resigned {
                            Contact::Responded
                        } else {
                            contact
                        },
                        now,
                    );
                } else if member == self.leader {
                    self.probes.record(contact, now);
                }
            }
            EarlyFact::TookOver { .. } => {}
            EarlyFact::MembersPolled { round, responses } => {
                if let Some(ask) = self.members.as_mut().filter(|ask| ask.what == round) {
                    ask.responded(now, true);
                    // Probes that failed while no member responded may reflect this node's outage.
                    let is_isolated = responses.is_empty() && self.probes.failures() > 0;
                    let was_isolated =
                        core::mem::replace(&mut self.probes.is_isolated, is_isolated);
                    if was_isolated && !responses.is_empty() {
                        self.probes.clear_failures();
                    }
                    self.reached = responses;
                }
            }
            EarlyFact::FencingVotesReceived {
                round,
                fencing_votes,
            } => {
                if let Some(ask) = self.voters.as_mut().filter(|ask| ask.what == round) {
                    ask.responded(now, true);
                    self.fencing_votes = fencing_votes;
                }
            }
            EarlyFact::Voted { revision, leader } => self.fencing_vote(revision, &leader, now),
            EarlyFact::VoteRevoked(done) => {
                if let Some(ask) = &mut self.revocation {
                    ask.responded(now, done);
                }
            }
        }
    }

    /// A later revision of the `sync` key releases the vote, because no transaction that compares
    /// the old revision can succeed. An earlier revision means that the DCS was restored from a
    /// backup, but only if the read began after the vote; otherwise the read is merely stale.
    pub(crate) fn cluster_read(&mut self, cluster: &Cluster, read_at: Instant) {
        let present = cluster.sync.revision();
        self.fencing_vote.take_if(|fencing_vote| {
            let is_later =
                present.is_some_and(|it| it.is_written_after(Some(fencing_vote.revision)));
            let is_another = present != Some(fencing_vote.revision);
            is_later || is_another && read_at >= fencing_vote.at
        });
    }

    /// Called when a newly started agent finds that the standby has an upstream server. The
    /// upstream is removed from the configuration before a vote is sent, so no earlier agent has
    /// sent one, regardless of the record.
    pub(crate) fn forget_unsent_vote(&mut self) {
        (self.fencing_vote, self.record_is_missing) = (None, false);
    }

    /// Probe results and votes apply to one leader only, not to its successor, even if that is this
    /// node.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            unacknowledged_since: self.unacknowledged_since,
            ..Self::default()
        };
    }
}

impl Probes {
    fn sent(&mut self, now: Instant) {
        (self.requested_at, self.is_pending, self.is_due) = (Some(now), true, false);
    }

    fn has_resigned(&self) -> bool {
        matches!(self.last, Some((Contact::Resigned, _)))
    }

    fn failures(&self) -> u32 {
        self.refusals + self.timeouts
    }

    fn record(&mut self, contact: Contact, now: Instant) {
        (self.is_pending, self.last) = (false, Some((contact, now)));
        self.refused_at = self.requested_at.filter(|_| contact == Contact::Refused);
        match contact {
            Contact::Responded => {
                (self.responded_at, self.first_failure_at) = (Some(now), None);
                return self.clear_failures();
            }
            Contact::Inconclusive => return self.clear_failures(),
            Contact::Refused | Contact::Resigned => self.refusals += 1,
            Contact::Silent => self.timeouts += 1,
        }
        self.failing_since = self.failing_since.or(self.requested_at);
        self.first_failure_at.get_or_insert(now);
    }

    /// A leader that has resigned is known to be alive, and must be replaced nevertheless.
    fn data_arrived(&mut self, since: Instant) {
        if self.first_failure_at.is_some_and(|at| at <= since) && !self.has_resigned() {
            self.responded_at = self.responded_at.map(|_| since);
            self.clear_failures();
        }
    }

    fn clear_failures(&mut self) {
        (self.refusals, self.timeouts, self.is_isolated) = (0, 0, false);
        (self.refused_at, self.failing_since, self.challenge) = (None, None, None);
    }
}
