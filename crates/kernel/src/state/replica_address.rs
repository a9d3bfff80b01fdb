//! What the member keys show about the replicas' virtual IP addresses.

use alloc::vec::Vec;
use core::net::IpAddr;
use pgherd_types::{Cluster, Instant, Member, MemberName, Role};

#[derive(Clone, Debug, Default)]
pub struct ReplicaAddressMemory {
    /// Ordered by name.
    candidates: Vec<MemberName>,
    unclaimed_since: Option<Instant>,
}

impl ReplicaAddressMemory {
    /// The replicas that may hold the addresses, ordered by name.
    pub fn candidates(&self) -> &[MemberName] {
        &self.candidates
    }

    /// Since when the present candidates have left the addresses unclaimed.
    pub fn unclaimed_since(&self) -> Option<Instant> {
        self.unclaimed_since
    }

    pub fn cluster_read(&mut self, cluster: &Cluster, addresses: &[IpAddr], now: Instant) {
        if addresses.is_empty() {
            return;
        }
        let members = cluster.members.values();
        let candidates = members.filter(|member| serves_reads(member, cluster));
        let is_held = |member: &Member| includes_any(&member.doc.virtual_ips, addresses);
        let is_claimed = candidates.clone().any(is_held);
        let names: Vec<_> = candidates.map(|member| member.name.clone()).collect();
        let since = self.unclaimed_since.filter(|_| names == self.candidates);
        self.unclaimed_since = (!is_claimed).then(|| since.unwrap_or(now));
        self.candidates = names;
    }
}

pub fn includes_any(held: &[IpAddr], addresses: &[IpAddr]) -> bool {
    held.iter().any(|address| addresses.contains(address))
}

/// Patroni members are excluded because they do not manage virtual IP addresses.
fn serves_reads(member: &Member, cluster: &Cluster) -> bool {
    let leads = cluster.is_led_by(&member.name);
    let doc = &member.doc;
    let serves = doc.is_running() && doc.role == Some(Role::Replica);
    serves && !leads && doc.pgherd.is_some() && !doc.tags.noloadbalance
}
