//! The old leader's side of an early failover. A primary that can reach neither the DCS nor the
//! standbys that a commit needs cannot acknowledge commits, and may already have been replaced.
//!
//! Such a primary polls the members, because a takeover needs enough that suspect it. If a
//! takeover is possible, `/primary` returns 503, the virtual IP address is removed, and the
//! processes of PostgreSQL are suspended. To detect this quickly, the primary reads the DCS every
//! second while too few standbys respond. PostgreSQL detects unresponsive standbys only when a
//! commit waits for them, so the agent also probes the voters every second.
//!
//! The server resumes once the DCS or the members rule out a takeover. If the lock is lost or the
//! fence deadline passes, it is killed without having run again. Nothing else is reversible, stops
//! readers and background workers too, and keeps a commit that waits for a standby invisible.
//!
//! A server that was killed at its fence deadline stays down until the DCS is reachable. If the
//! member is still the leader then, the server restarts as a standby, because it may have
//! unreplicated commits (docs/operate/durability.md).

use super::available::{available, has_older_agent, is_available, supports_challenges};
use super::memory::{EarlyStep, VOTER_PROBE_INTERVAL};
use crate::state::server_history::TimedState;
use crate::{LeaderLock, View};
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::early::PollMembers;
use pgherd_types::{
    Cluster, Instant, Member, PeerTarget, RunningServer, Server, StandbyNames, SyncKey, SyncMode,
    SyncName, millis,
};

/// How long the isolation must last before the primary acts on it.
const ISOLATION_DELAY: Duration = Duration::from_secs(1);

/// A challenge delays a takeover by at least this time.
const CHALLENGE_TIME: Duration = Duration::from_secs(1);

/// Outlasts the election of a new DCS leader, whose predecessor may have shared a voter's host.
const DCS_ELECTION_TIME: Duration = Duration::from_secs(4);

/// The interval between polls of the members, and the timeout of each.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long after commits became blocked the first poll may complete. That moment is noticed only
/// when a probe has timed out, and an unresponsive member delays the result of the whole poll.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(3);

/// A member that was in contact with this primary needs about this long to suspect it and to vote.
/// The time covers one lost poll.
const CONTACT_MAX_AGE: Duration = Duration::from_secs(2);

/// No takeover can happen this soon after the DCS has confirmed the leader lock, because the
/// voters' probes must fail first.
const LOCK_CONFIRMATION_MAX_AGE: Duration = Duration::from_secs(1);

/// Are too few standbys responsive to acknowledge a commit? If so, the primary needs to know
/// whether the DCS and the other members are still reachable.
pub fn commits_are_blocked(view: &View) -> bool {
    let keys = view.cluster.get().and_then(|it| available(view, it).ok());
    view.early.unacknowledged_since.is_some()
        || keys.is_some_and(|(_, key)| blocked_since(view, key).is_some())
}

/// Since when too few standbys have been acknowledging WAL, or responding to probes.
fn blocked_since(view: &View, key: &SyncKey) -> Option<Instant> {
    let evidence = [
        view.early.unacknowledged_since,
        view.early.voters_unreachable_since(key),
        (view.contacts.isolated_since()).filter(|_| view.dcs_lost_since.is_some()),
    ];
    evidence.into_iter().flatten().min()
}

/// The time after which this primary may have been replaced without noticing it, if nothing changes.
/// No member takes over while the failsafe acknowledgements of all members are valid.
pub fn isolated_at(view: &View) -> Option<Instant> {
    let Some(cluster) = view.cluster.get() else {
        // A restarted agent knows no members that could rule out a takeover.
        let blocked_since = view.early.unacknowledged_since?;
        return (view.may_be_succeeded_early()).then(|| blocked_since + ISOLATION_DELAY);
    };
    let (_, key) = available(view, cluster).ok()?;
    let blocked_since = blocked_since(view, key)?;
    let since = view.dcs_lost_since?.max(blocked_since);
    let members = in_contact_until(view, cluster, |_| true);
    let by_majority = members
        .get(cluster.members.len() / 2)
        .map(|until| until.unwrap_or_default().max(since + ISOLATION_DELAY));
    let by_challenge =
        supports_challenges(cluster).then(|| since + challenged_delay(view, cluster));
    let at = by_majority.into_iter().chain(by_challenge).min()?;
    let voters = in_contact_until(view, cluster, |name| key.standbys.contains(name));
    let awaits_poll = view.contacts.poll_completed_at() < Some(blocked_since);
    let protections = [
        // The voters may have begun to count one probe earlier.
        Some((blocked_since + view.settings.early_failover_timeout).minus(VOTER_PROBE_INTERVAL)),
        awaits_poll.then(|| blocked_since + FIRST_POLL_TIMEOUT),
        view.lease.kept_until(),
        voters.get(key.quorum as usize).copied().flatten(),
    ];
    Some(protections.into_iter().flatten().fold(at, Instant::max))
}

/// The delay if only a challenge could lead to a takeover. With more than two members, the primary
/// is then in contact with some, and the likely cause is the loss of a voter's host together with
/// the leader of the DCS.
fn challenged_delay(view: &View, cluster: &Cluster) -> Duration {
    match cluster.members.len() > 2 && acknowledges_nothing(view) {
        true => DCS_ELECTION_TIME,
        false => ISOLATION_DELAY + CHALLENGE_TIME,
    }
}

fn acknowledges_nothing(view: &View) -> bool {
    view.server.commits_wait() && !view.unreplicated.are_stranded()
}

/// A stop of the whole cluster isolates its last member, which still gets a clean shutdown. On a
/// replaced primary, the checkpoint would remove WAL that its rewind needs.
fn stops_with_cluster(view: &View) -> bool {
    let mut others = view
        .peers
        .last_seen()
        .filter(|(name, _)| **name != view.me.name);
    view.shutdown.is_some()
        && acknowledges_nothing(view)
        && (!view.server.is_suspended() || others.all(|(name, _)| view.peers.has_left(name)))
}

/// Whether PostgreSQL must not serve clients.
pub fn must_not_serve(view: &View, now: Instant) -> bool {
    isolated_at(view).is_some_and(|at| at <= now)
        && view.may_be_writable()
        && view.lock(now) != LeaderLock::NotHeld
        && !stops_with_cluster(view)
}

/// An operation or a shutdown could not complete on a suspended server.
pub fn can_suspend(view: &View) -> bool {
    let has_postmaster = view
        .postgres
        .get()
        .is_some_and(|it| it.server != Server::Orphaned);
    has_postmaster && view.operation.is_none() && view.shutdown.is_none()
}

/// Until when each of the selected members cannot take part in a takeover, earliest first.
fn in_contact_until(
    view: &View,
    cluster: &Cluster,
    selects: impl Fn(&SyncName) -> bool,
) -> Vec<Option<Instant>> {
    let others = cluster.members.keys().filter(|it| **it != view.me.name);
    let mut times: Vec<_> = others
        .map(SyncName::from)
        .filter(selects)
        .map(|name| Some(view.contacts.last(&name)? + CONTACT_MAX_AGE))
        .collect();
    times.sort_unstable();
    times
}

/// While commits are blocked: when to poll the members on whether they suspect this primary.
pub fn poll(view: &View, now: Instant) -> Option<(Instant, EarlyStep)> {
    if !(view.may_be_writable()
        && view.key_is_ours()
        && commits_are_blocked(view)
        && is_available(view))
    {
        return None;
    }
    let members = view.cluster.get()?.members.values();
    let others = members.filter(|member| member.name != view.me.name);
    let target = |member: &Member| {
        Some(PeerTarget {
            name: member.name.clone(),
            api_url: member.doc.api_url.clone()?,
            timeout_ms: millis(POLL_INTERVAL),
        })
    };
    let step = EarlyStep::PollMembers(PollMembers {
        round: view.requests.last_round + 1,
        leader: view.me.name.clone(),
        members: others.filter_map(target).collect(),
    });
    let last = view.contacts.polled_at();
    Some((last.map_or(now, |at| at + POLL_INTERVAL), step))
}

/// PostgreSQL is down and the DCS has not confirmed the leader lock recently. A voter may have
/// taken over in the meantime, so this node must not start PostgreSQL as a primary yet. The
/// existence of voters is deliberately not checked, because the last read may predate the `sync`
/// key.
///
/// Early failover cannot happen while the cluster contains an older agent. If that agent was
/// replaced after the last read, PostgreSQL is started prematurely but acknowledges nothing,
/// because even its first commit waits for standbys.
pub fn awaits_confirmation(view: &View, now: Instant) -> bool {
    let confirmed_at = view.lease.leader.map(|proof| proof.grant.sent_at);
    let lease_decides = view.cluster.get().is_some_and(|it| has_older_agent(it));
    view.may_be_succeeded_early()
        && !lease_decides
        && view.server.since(TimedState::Stopped).is_some()
        && view.operation.is_none()
        && confirmed_at < Some(now.minus(LOCK_CONFIRMATION_MAX_AGE))
        && !view.lease.agreed(now)
}

impl View {
    /// A voter that responds again may have taken over in the meantime. An isolation therefore
    /// lasts until the DCS is reachable, or the members' responses rule out a takeover.
    pub(crate) fn record_isolation(&mut self, now: Instant) {
        let is_isolated = isolated_at(self).is_some_and(|at| at <= now);
        let cluster = self.cluster.get().filter(|_| is_isolated);
        let keys = cluster.and_then(|it| available(self, it).ok());
        let since = keys.and_then(|(_, key)| blocked_since(self, key));
        self.contacts.set_isolated_since(since);

        let awaits_stop =
            self.lock(now) == LeaderLock::NotHeld && self.may_be_writable() && !self.settings.pause;
        let must_not_serve = must_not_serve(self, now);
        if must_not_serve && can_suspend(self) {
            self.server.suspend();
            self.unreplicated.primary_suspended();
        } else if !must_not_serve && !awaits_stop {
            self.server.resume(now);
        }
    }

    /// Records whether as many standbys are responsive as a commit on this primary needs. If not,
    /// those that are responsive have acknowledged the WAL that the others lack, so they are in
    /// contact even if their agents do not respond.
    pub(crate) fn record_unresponsive_standbys(&mut self, running: &RunningServer, at: Instant) {
        let names = StandbyNames::read(&running.sync.names);
        let responsive = self.sync.responsive_standbys(running, at);
        let listed = names.names.intersection(&responsive).count();
        let is_synchronous = !running.in_recovery && self.settings.sync_mode() != SyncMode::Off;
        let commits_are_blocked = is_synchronous && listed < names.number as usize;
        self.early.unacknowledged_since = if commits_are_blocked {
            self.early.unacknowledged_since.or(Some(at))
        } else {
            None
        };
        for name in responsive.into_iter().filter(|_| commits_are_blocked) {
            self.contacts.record(name, at);
        }
    }
}
