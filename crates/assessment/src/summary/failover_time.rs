//! How long would a failover take after a power loss of the leader's machine? The constants round up
//! the results of `make bench NAME=layouts`.

use super::observed::{Observed, ObservedMember};
use pgherd_api::explain::LeaseWait;
use pgherd_api::summary::FailoverTime;
use pgherd_types::Error;

/// With the default `early_failover_timeout`, if a majority of the members confirms the failure.
const EARLY_FAILOVER_S: u64 = 3;
/// Without that majority, the leader is first challenged through the DCS.
const CHALLENGE_S: u64 = 1;
/// From the end of a timeout to the first commit. Includes the delay with which a DCS expires keys.
const TAKEOVER_S: u64 = 2;
/// Up to twice etcd's default election timeout, although the managed store adds under 0.5 s.
const DCS_ELECTION_S: u64 = 2;
/// A rough rate of WAL replay. The real one depends on the workload and the storage.
const REPLAY_BYTES_PER_S: u64 = 100 << 20;

pub fn estimate(observed: &Observed, lease: &LeaseWait) -> Option<FailoverTime> {
    let leader = observed.leader()?.name();
    let settings = &observed.status.settings;
    let loses_dcs_leader = hosts_dcs_leader(observed, leader);
    let election_s = u64::from(loses_dcs_leader) * DCS_ELECTION_S;
    let ttl_s = lease
        .ttl_ms
        .map_or(settings.ttl.as_secs(), |ms| ms.div_ceil(1000));
    // A new DCS leader restarts the lease, which at worst was just renewed anyway.
    let expiry_s = ttl_s + TAKEOVER_S + election_s;
    let early_s = early_failover_s(observed) + election_s;
    let (cause, remedy) = match &lease.cause {
        Some(cause) => (Some(cause.to_string()), lease.remedy.clone()),
        None if settings.early_failover_timeout.as_secs() >= ttl_s => (
            Some("early_failover_timeout is not below ttl".to_owned()),
            Some("pgherd edit-config -s early_failover_timeout=0".to_owned()),
        ),
        None => (None, None),
    };
    let replay = observed
        .standbys()
        .filter_map(|it| Some((replay_s(observed, it)?, it.name())))
        .max();
    let seconds = if cause.is_some() { expiry_s } else { early_s } + replay.map_or(0, |it| it.0);
    let mut parts = vec![format!("about {seconds} s")];
    parts.extend(
        cause
            .iter()
            .map(|it| format!("the leader lock must expire because {it}")),
    );
    parts.extend(
        replay.map(|(seconds, name)| {
            format!("including {seconds} s for pending WAL replay on {name}")
        }),
    );
    if loses_dcs_leader {
        parts.push(format!(
            "the {} leader also runs on {leader}",
            observed.status.store
        ));
    }
    let text = Error::from(parts.join("; ")).with_hints(&remedy);
    Some(FailoverTime {
        seconds,
        cause,
        remedy,
        text,
    })
}

/// Any candidate may have the most WAL, or be needed for the first commit.
fn replay_s(observed: &Observed, standby: &ObservedMember) -> Option<u64> {
    let is_listed = observed
        .sync_key()
        .is_none_or(|key| key.has_member(&(&standby.key.name).into()));
    let xlog = standby.reported()?.xlog.get()?;
    let backlog = xlog.received_location?.ahead_of(xlog.replayed_location?);
    let mut conditions = standby.key.doc.conditions.iter();
    let is_stalled = xlog.paused == Some(true) || conditions.any(|it| it.id == "replay_stalled");
    let seconds = backlog / REPLAY_BYTES_PER_S + u64::from(is_stalled);
    (seconds > 0 && is_listed && standby.key.doc.is_eligible()).then_some(seconds)
}

fn early_failover_s(observed: &Observed) -> u64 {
    let running = observed.standbys().filter(|it| it.is_operational()).count();
    let lacks_majority = 2 * running <= observed.members.len();
    let timeout_s = observed.status.settings.early_failover_timeout.as_secs();
    EARLY_FAILOVER_S.max(timeout_s + TAKEOVER_S) + u64::from(lacks_majority) * CHALLENGE_S
}

/// With an external DCS, only the leader's own agent knows this.
fn hosts_dcs_leader(observed: &Observed, leader: &str) -> bool {
    let survey = &observed.status.dcs_survey;
    match observed.store {
        Some(store) => store.leader.as_deref() == Some(leader),
        None => survey.leader_here == Some(true) && survey.moved_to.is_none(),
    }
}
