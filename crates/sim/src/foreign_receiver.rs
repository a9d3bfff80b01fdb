//! A WAL receiver outside the cluster that uses a member's `application_name`, as a standby cluster
//! does that was built from the same configuration files. It connects to the leader and
//! acknowledges WAL at once, but it can never be promoted.

use crate::network::End;
use crate::sync_rep::{Peer, STATUS_EVERY_MS, Sender};
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::{Instant, Lsn, MemberName, Server, ServerWal};
use std::time::Duration;

/// How long a leader may take to stop counting the receiver: a health check, a probe that times
/// out, a write of the `sync` key and a reload.
const REACTION_MS: u64 = 4_500;

#[derive(Debug)]
pub struct ForeignReceiver {
    /// The member whose name it uses.
    member: usize,
    /// It streams through the member's slot, and so locks the member out.
    uses_slot: bool,
    /// The node that it streams from, and its walsender there.
    connection: Option<(usize, u32)>,
    /// Until then the leader cannot be expected to have reacted (simulation time).
    tolerated_until: u64,
}

impl World {
    /// Starts a receiver with the name of `n`, or of the next member if `n` is the leader. Returns
    /// false if one is running.
    pub fn start_foreign_receiver(&mut self, n: usize, uses_slot: bool) -> bool {
        if self.foreign_receiver.is_some() {
            return false;
        }
        let is_leader = self.etcd.leader() == Some(n);
        self.foreign_receiver = Some(ForeignReceiver {
            member: (n + usize::from(is_leader)) % self.nodes.len(),
            uses_slot: uses_slot && self.setup.settings.use_slots,
            connection: None,
            tolerated_until: 0,
        });
        self.foreign_receiver_tick();
        true
    }

    pub fn stop_foreign_receiver(&mut self) {
        self.foreign_receiver = None;
        for node in &mut self.nodes {
            node.pg.sync.senders.retain(|it| it.peer == Peer::Member);
        }
    }

    /// Reconnects if the connection is lost, and sends the periodic status update.
    pub fn foreign_receiver_tick(&mut self) {
        let Some(mut receiver) = self.foreign_receiver.take() else {
            return;
        };
        let replied_at = receiver.connection.and_then(|(n, pid)| {
            let mut senders = self.nodes[n].pg.sync.senders.iter();
            Some(senders.find(|it| it.pid == pid)?.replied_at)
        });
        if replied_at.is_none() {
            receiver.connection = self.connect_foreign_receiver(&receiver);
        }
        let upstream = receiver.connection.map(|(n, _)| n);
        if replied_at.is_none() || upstream.is_some_and(|n| !self.can_manage_sync_standbys(n)) {
            receiver.tolerated_until = self.now + self.setup.write_every + REACTION_MS;
        }
        self.foreign_receiver = Some(receiver);
        if let Some(n) = upstream
            && let Some(observed) = &self.evidence(n).postgres
            && matches!(observed.server, Server::Unresponsive(_))
        {
            self.retry_health_check(n);
        }
        if let Some(n) = upstream
            && replied_at.is_none_or(|at| self.now >= at + STATUS_EVERY_MS)
        {
            self.ship_to_foreign_receiver(n);
        }
    }

    fn connect_foreign_receiver(&mut self, receiver: &ForeignReceiver) -> Option<(usize, u32)> {
        let (leader, member) = (self.etcd.leader()?, receiver.member);
        let slot = self.nodes[member].me.name.slot_name();
        let pg = &mut self.nodes[leader].pg;
        let accepts = pg.admits_sessions() && pg.stalled_until <= self.now;
        let data = pg.data.as_ref().filter(|_| accepts)?;
        let slot_is_active = pg.sync.senders.iter().any(|it| it.standby == member);
        if receiver.uses_slot && (slot_is_active || !data.slots.contains(&slot)) {
            return None;
        }
        self.connections += 1;
        pg.sync.senders.push(Sender {
            standby: member,
            peer: Peer::Foreign {
                uses_slot: receiver.uses_slot,
            },
            pid: self.connections,
            flushed: None,
            replied_at: self.now,
            flush_lag_ms: None,
            names: data.names.clone().unwrap_or_default(),
            ends_at: None,
            switch_point: None,
            is_catching_up: false,
        });
        self.trace.count("happened:foreign receiver connected");
        self.trace.line(self.now, || {
            let (leader, member) = (leader + 1, member + 1);
            format!("n{leader}    a foreign WAL receiver connects as n{member}")
        });
        Some((leader, self.connections))
    }

    /// Sends the WAL of node `n` to the receiver, if it streams from `n`.
    pub fn ship_to_foreign_receiver(&mut self, n: usize) {
        let connected = self.foreign_receiver.as_ref().and_then(|it| it.connection);
        let pg = &self.nodes[n].pg;
        if let Some((upstream, connection)) = connected
            && upstream == n
            && let Some(data) = &pg.data
        {
            let acked = Ev::Acked {
                n,
                pid: pg.pid,
                connection,
                end: data.wal_end,
            };
            self.push(self.now + 2, acked);
        }
    }

    /// The leader `n` reads the end of WAL from a member's PostgreSQL.
    pub fn query_standby(
        &mut self,
        n: usize,
        member: MemberName,
        sent_at: Instant,
        timeout: Duration,
    ) {
        let index = self.nodes.iter().position(|node| node.me.name == member);
        let wal = index.and_then(|m| {
            let (node, pg) = (&self.nodes[m], &self.nodes[m].pg);
            let serves = node.up && pg.admits_sessions() && pg.stalled_until <= self.now;
            let data = pg.data.as_ref();
            let data = data.filter(|_| serves && self.net.both(End::Node(n), End::Node(m)))?;
            Some(ServerWal {
                system_id: data.system,
                timeline: data.timeline,
                flushed: Lsn(data.wal_end),
            })
        });
        self.trace
            .count("happened:standby queried without its agent");
        let took = wal.map_or(self.ms(timeout), |_| 10);
        let fact = Box::new(Observation::StandbyQueried {
            member,
            sent_at,
            wal,
        });
        let inc = self.nodes[n].inc;
        self.push(self.now + took, Ev::Turn { n, inc, fact });
    }

    /// Is a commit that only the foreign receiver has acknowledged on node `n` outside the
    /// durability guarantee?
    pub fn tolerates_foreign_receiver(&self, n: usize) -> bool {
        let receiver = self.foreign_receiver.as_ref();
        receiver.is_none_or(|it| self.now < it.tolerated_until) || !self.can_manage_sync_standbys(n)
    }

    /// Can the agent of node `n` change the `sync` key and `synchronous_standby_names` without
    /// delay?
    fn can_manage_sync_standbys(&self, n: usize) -> bool {
        let (node, now) = (&self.nodes[n], self.now);
        let Some(agent) = &node.agent else {
            return false;
        };
        let evidence = self.evidence(n);
        let reaches_etcd = self.etcd.frozen_until <= now
            && self.is_well_connected(n)
            && evidence.cluster.is_some()
            && evidence.sync_revision == self.etcd.cluster.sync.revision();
        let reaches_postgres = node.pg.stalled_until.max(node.pg.refuses_until) <= now
            && node.sync_order_delayed_until <= now
            && agent.op.is_none();
        self.etcd.leader() == Some(n)
            && node.paused_until <= now
            && reaches_etcd
            && reaches_postgres
    }
}
