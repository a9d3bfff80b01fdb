//! Assignment of the replicas' virtual IP addresses. They follow the member keys, whose leases bound
//! how long a replica may still hold them.
//!
//! A serving replica keeps the addresses that it holds. Unclaimed addresses are offered to the
//! replicas in the order of their names, and last to the leader. A replica that cannot add them, for
//! lack of the configuration, the interface or the capability, thus only delays the next one.

use crate::state::replica_address::includes_any;
use crate::{LeaderLock, View};
use core::time::Duration;
use pgherd_types::{AddressClaim, Cluster, Instant, LeaseGrant, MemberName, PostgresState};

/// How long a replica has to add the addresses and publish that in its member key.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn claim(view: &View, postgres: &PostgresState, now: Instant) -> AddressClaim {
    let accepts_readers =
        view.shutdown.is_none() && !postgres.is_warm_standby() && !view.server.lacks_wal(now);
    let Some(serving) = postgres.serving().filter(|_| accepts_readers) else {
        return AddressClaim::Absent;
    };
    let (Some(cluster), Some(until)) = (view.cluster.get(), deadline(view, now)) else {
        return AddressClaim::Unchanged;
    };
    let has_turn = turn_at(view, now).is_some_and(|at| at <= now);
    let may_claim = has_turn && !holder_may_be_hidden(view, cluster, now);
    let is_mine = if serving.in_recovery && !view.leads(now) {
        let keeps = holder(view, cluster).map(|holder| *holder == view.me.name);
        let is_correct = now < view.currency.until && view.result_defects().is_empty();
        is_correct && !view.me.tags.noloadbalance && keeps.unwrap_or(may_claim)
    } else {
        let is_leader = view.lock(now) != LeaderLock::NotHeld
            || view.settings.pause && cluster.leader.iter().all(|it| it.name == view.me.name);
        let keeps = has_turn && includes_any(&view.virtual_ips, &view.me.replica_ips);
        is_leader && (rivals(view).next().is_none() || keeps || may_claim)
    };
    if is_mine && now < until {
        AddressClaim::Held { until: Some(until) }
    } else {
        AddressClaim::Absent
    }
}

/// When this node may claim the addresses, if they are unclaimed.
pub fn turn_at(view: &View, now: Instant) -> Option<Instant> {
    let since = view.replica_address.unclaimed_since()?;
    let is_candidate = view.replica_address.candidates().contains(&view.me.name);
    let ahead = rivals(view).filter(|name| !is_candidate || **name < view.me.name);
    // After a DCS outage, the holder needs time to write its member key again.
    let recovers = view.lease.expired_recently(view.settings.ttl, now);
    let turns = u32::try_from(ahead.count()).ok()? + u32::from(recovers);
    Some(since + CLAIM_TIMEOUT * turns)
}

fn rivals(view: &View) -> impl Iterator<Item = &MemberName> {
    let candidates = view.replica_address.candidates().iter();
    candidates.filter(|name| **name != view.me.name)
}

/// The first replica by name that holds the addresses. This node's own member key applies too,
/// because the others defer to it even if the addresses have expired during a DCS outage.
fn holder<'v>(view: &'v View, cluster: &Cluster) -> Option<&'v MemberName> {
    let addresses = &view.me.replica_ips;
    let publishes = |name: &&MemberName| {
        let member = cluster.members.get(*name);
        member.is_some_and(|member| includes_any(&member.doc.virtual_ips, addresses))
    };
    let published = view.replica_address.candidates().iter().filter(publishes);
    let local = includes_any(&view.virtual_ips, addresses).then_some(&view.me.name);
    published.chain(local).min()
}

/// The member keys are stale, or a member without a key may hold the addresses on a failsafe
/// acknowledgement.
fn holder_may_be_hidden(view: &View, cluster: &Cluster, now: Instant) -> bool {
    let mut listed = cluster.failsafe.iter().flat_map(|members| members.keys());
    view.dcs_lost_since.is_some()
        || view.active_failsafe_ack(now).is_some()
            && listed.any(|name| !cluster.members.contains_key(name))
}

/// Until when the holder may keep the addresses: as long as its member key exists, or as long as
/// the cluster runs without the DCS in failsafe or maintenance mode.
fn deadline(view: &View, now: Instant) -> Option<Instant> {
    let lease = view.lease.current.map(|grant| view.lease.stop_at(&grant));
    let ack = view.failsafe.acks().last.as_ref();
    let given = ack.map(|ack| {
        view.lease.stop_at(&LeaseGrant {
            lease: pgherd_types::LeaseId::new(0),
            sent_at: ack.at,
            ttl_ms: u64::try_from(ack.lasts.as_millis()).unwrap_or_default(),
            requested_ttl_ms: None,
        })
    });
    let failsafe = given.max(view.lease.kept_until()).filter(|at| now < *at);
    let is_frozen = view.settings.pause && view.dcs_lost_since.is_some();
    let maintenance = is_frozen.then(|| now + view.settings.ttl);
    lease.max(failsafe).max(maintenance)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Observation;
    use crate::testing::*;
    use pgherd_types::{MemberDoc, Now};
    use std::net::{IpAddr, Ipv4Addr};
    use std::sync::Arc;

    const READERS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 11));

    fn at(ms: u64) -> Now {
        Now {
            mono: Instant::from_millis(ms),
            ..Now::default()
        }
    }

    /// The view at 60 s. The lease was renewed at 58 s for 30 s.
    fn view(case: Case) -> View {
        let case = case.with_view(|v| v.me.replica_ips = vec![READERS]);
        case.build().0
    }

    fn holds(view: &View, ms: u64) -> bool {
        let claim = view.address_claims(at(ms).mono).replica;
        matches!(claim, AddressClaim::Held { .. })
    }

    fn member(case: Case, name: &str, change: impl FnOnce(&mut MemberDoc)) -> Case {
        case.with_cluster(|c| change(&mut c.members.get_mut(&name.into()).unwrap().doc))
    }

    fn held_by(case: Case, name: &str) -> Case {
        member(case, name, |doc| doc.virtual_ips = vec![READERS])
    }

    fn holding(case: Case) -> Case {
        held_by(case, "a").with_view(|v| v.virtual_ips = vec![READERS])
    }

    fn alone(case: Case) -> Case {
        case.with_cluster(|cluster| cluster.members.retain(|name, _| name.as_str() == "a"))
    }

    fn without_dcs(case: Case) -> View {
        let (mut view, now) = (view(case), at(60_000));
        view.apply(Observation::DcsLost { since: now.mono }, now);
        view
    }

    fn acknowledge(view: &mut View, ms: u64) {
        let (to, slots) = ("b".into(), Default::default());
        view.apply(Observation::FailsafeAcknowledged { to, slots }, at(ms));
    }

    #[test]
    fn one_replica_holds_the_address_and_keeps_it() {
        let has = |case: Case| holds(&view(case), 60_000);
        assert!(has(replica()), "a sorts before c");
        assert!(!has(held_by(replica(), "c")), "c already holds the address");
        assert!(has(holding(held_by(replica(), "c"))), "a wins a conflict");
        let stopped = member(held_by(replica(), "c"), "c", |c| c.state = "stopped".into());
        assert!(has(stopped), "c does not serve");
        assert!(!has(replica().stopped()));
        assert!(!has(replica().with_view(|v| v.me.tags.noloadbalance = true)));
    }

    #[test]
    fn a_replica_that_does_not_claim_the_address_is_skipped() {
        let mut last = view(replica().with_view(|v| v.me.name = "c".into()));
        assert_eq!(turn_at(&last, at(60_000).mono), Some(at(62_000).mono));
        let cluster = Arc::clone(last.cluster.get().unwrap());
        let read_at = at(61_000).mono;
        last.apply(Observation::Cluster { cluster, read_at }, at(61_000));
        assert!(!holds(&last, 61_999) && holds(&last, 62_000));
    }

    #[test]
    fn the_leader_holds_the_address_if_no_replica_does() {
        assert!(holds(&view(alone(primary())), 60_000));
        let ignored = view(primary());
        assert!(!holds(&ignored, 61_999) && holds(&ignored, 62_000));
        assert!(!holds(&view(holding(held_by(primary(), "c"))), 70_000));
    }

    #[test]
    fn a_replica_removes_the_address_before_its_member_key_can_expire() {
        let view = without_dcs(holding(replica()));
        assert!(holds(&view, 84_999) && !holds(&view, 85_000));
    }

    #[test]
    fn failsafe_acknowledgements_extend_the_holders_deadline() {
        let mut holder = without_dcs(holding(replica()));
        acknowledge(&mut holder, 80_000);
        assert!(holds(&holder, 106_999) && !holds(&holder, 107_000));
        holder.apply(Observation::VirtualIps(vec![]), at(107_000));
        acknowledge(&mut holder, 110_000);
        assert!(holds(&holder, 110_000), "the others still defer to it");
        let mut other = without_dcs(held_by(replica(), "c"));
        acknowledge(&mut other, 80_000);
        assert!(!holds(&other, 90_000));
    }

    #[test]
    fn the_address_is_not_claimed_while_a_failsafe_member_has_no_key() {
        let listed = ["a", "b", "d"].map(|name| (name.into(), String::new()));
        let mut view = view(replica().with_cluster(|c| c.failsafe = Some(listed.into())));
        assert!(holds(&view, 60_000));
        acknowledge(&mut view, 60_000);
        assert!(!holds(&view, 60_000));
    }

    #[test]
    fn in_maintenance_mode_the_holder_keeps_the_address_without_the_dcs() {
        let paused = |case: Case| without_dcs(case.with_view(|v| v.settings.pause = true));
        assert!(holds(&paused(holding(replica())), 600_000));
        assert!(holds(&paused(holding(alone(primary()))), 600_000));
        assert!(!holds(&paused(held_by(replica(), "c")), 600_000));
        assert!(!holds(&paused(holding(replica()).stopped()), 600_000));
    }

    #[test]
    fn a_replica_whose_wal_is_gone_releases_the_address() {
        for is_gone in [false, true] {
            let mut view = view(replica().with_server(|it| it.wal_removed = is_gone));
            view.virtual_ips = [READERS].into();
            assert_eq!(holds(&view, 60_000), !is_gone);
        }
    }
}
