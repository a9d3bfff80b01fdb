//! Keeps etcd's leader on the machine whose loss matters least.
//!
//! An etcd election blocks writes for a second or two, and resets every lease to its full TTL. If
//! etcd's leader fails with the primary or its site, that delays the failover. If it fails with a synchronous
//! standby, commits wait longer for the change of the `sync` key. Nothing waits for a witness.
//!
//! Only the agent of etcd's leader acts, and only in favor of a better machine. Within ten seconds
//! it transfers the leadership to a witness less than 20 ms away, or else off the primary's host,
//! and out of the primary's site if a voter elsewhere is healthy.

use crate::facts::{EtcdMember, Facts, Role};
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Backoff, Instant};

/// A transfer can drop a write, so it waits until the writes of a promotion are over.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The time between attempts doubles, because a member may keep losing the leadership.
const TRANSFER_BACKOFF: Backoff = Backoff::from_secs(5, 600);
/// The backoff is reset if no transfer was needed for this long after its end.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default)]
pub struct LeaderPlacement {
    /// The primary under which a transfer became necessary, and when it is due.
    pending: Option<(String, Instant)>,
    backoff: Duration,
    backoff_until: Instant,
}

impl LeaderPlacement {
    /// The member to which the local etcd must transfer its leadership now.
    pub fn step<'f>(&mut self, facts: &'f Facts) -> Option<&'f EtcdMember> {
        let (pending, now) = (self.pending.take(), facts.now);
        // Without a primary a lease may have to expire, and a transfer would extend it.
        let (primary, target) = primary(facts).zip(better_member(facts))?;
        let due_at = match pending {
            Some((name, at)) if name == *primary => at,
            _ => (now + SETTLE_TIME).max(self.backoff_until),
        };
        if now < due_at {
            self.pending = Some((primary.clone(), due_at));
            return None;
        }
        self.backoff = match now >= self.backoff_until + BACKOFF_RESET_AFTER {
            true => TRANSFER_BACKOFF.delay(1),
            false => TRANSFER_BACKOFF.after(self.backoff),
        };
        self.backoff_until = now + self.backoff;
        Some(target)
    }

    pub fn due_at(&self) -> Option<Instant> {
        self.pending.as_ref().map(|(_, at)| *at)
    }
}

/// `None` also while a deposed primary still reports its former role.
fn primary(facts: &Facts) -> Option<&String> {
    let others = facts.contacts().map(|(name, agent)| (name, agent.role));
    let all = others.chain([(&facts.me, facts.role)]);
    let mut primaries = all.filter(|(_, role)| *role == Role::Primary);
    let (name, _) = primaries.next()?;
    primaries.next().is_none().then_some(name)
}

fn better_member(facts: &Facts) -> Option<&EtcdMember> {
    let target = facts.local()?.member(facts.successor()?)?;
    let shares_site = [&facts.me, &target.name].map(|name| facts.is_in_primary_site(name));
    let is_better = match facts.role {
        _ if shares_site[0] != shares_site[1] => shares_site[0],
        Role::Primary => true,
        Role::Replica => facts.is_nearby_witness(target),
        Role::Witness => false,
    };
    (is_better && host(&target.peer_url) != host(&facts.peer_url)).then_some(target)
}

fn host(url: &str) -> &str {
    url.rsplit_once(':').map_or(url, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberId;
    use crate::facts::Role::{Primary, Replica, Witness};
    use crate::testing::member_of_three;

    /// `a` is etcd's leader.
    fn facts([a, b, c]: [Role; 3]) -> Facts {
        let mut facts = member_of_three();
        (facts.role, facts.probes[0].leader) = (a, Some(MemberId(1)));
        facts.peers.get_mut("b").unwrap().role = b;
        facts.peers.get_mut("c").unwrap().role = c;
        facts
    }

    /// The transfers in steps at these seconds, if none has any effect.
    fn transfers(mut facts: Facts, seconds: impl Iterator<Item = u64>) -> String {
        let mut placement = LeaderPlacement::default();
        let step = |second| {
            facts.now = Instant::from_millis(second * 1000);
            Some(format!("{}@{second}", placement.step(&facts)?.name))
        };
        seconds.filter_map(step).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_leadership_moves_only_to_a_better_machine_and_not_during_a_failover() {
        for (roles, expected) in [
            ([Primary, Replica, Replica], "b@3"),
            ([Primary, Replica, Witness], "c@3"),
            ([Replica, Primary, Witness], "c@3"),
            ([Replica, Primary, Replica], ""),
            ([Witness, Primary, Replica], ""),
            ([Replica, Replica, Witness], ""),
            ([Primary, Primary, Witness], ""),
        ] {
            assert_eq!(transfers(facts(roles), 0..5), expected, "{roles:?}");
        }
    }

    #[test]
    fn the_leadership_leaves_the_site_of_the_primary() {
        for (roles, [a, b, c], expected) in [
            ([Replica, Primary, Replica], ["x", "x", "y"], "c@3"),
            ([Primary, Witness, Replica], ["x", "x", "y"], "c@3"),
            ([Replica, Primary, Witness], ["y", "x", "x"], ""),
            ([Replica, Primary, Witness], ["x", "x", "x"], "c@3"),
        ] {
            let mut facts = facts(roles);
            facts.site = Some(a.into());
            facts.peers.get_mut("b").unwrap().site = Some(b.into());
            facts.peers.get_mut("c").unwrap().site = Some(c.into());
            assert_eq!(transfers(facts, 0..5), expected, "{roles:?} {a}{b}{c}");
        }
    }

    #[test]
    fn a_distant_or_unhealthy_witness_is_skipped() {
        for (a, b, expected) in [(Primary, Replica, "b@3"), (Replica, Primary, "")] {
            let (mut distant, mut unhealthy) = (facts([a, b, Witness]), facts([a, b, Witness]));
            distant.probes[2].response_time = Duration::from_millis(80);
            unhealthy.probes[2].has_quorum = false;
            assert_eq!(transfers(distant, 0..5), expected);
            assert_eq!(transfers(unhealthy, 0..5), expected);
        }
    }

    #[test]
    fn repeated_transfers_back_off() {
        let seconds = (0..60).chain(1000..1010);
        assert_eq!(
            transfers(facts([Primary, Replica, Replica]), seconds),
            "b@3 b@8 b@18 b@38 b@1000 b@1005"
        );
    }
}
