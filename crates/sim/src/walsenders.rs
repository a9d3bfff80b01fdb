//! The timing of synchronous replication. The postmaster reloads the configuration on a signal, and
//! the checkpointer and each walsender follow within 100 ms. Commits start to wait once the
//! checkpointer has reloaded. When its standby acknowledges WAL, a walsender releases commits
//! according to the `synchronous_standby_names` that it has read itself.

use crate::archive::SEGMENT_BYTES;
use crate::checkers::exemptions::Exemption;
use crate::network::End;
use crate::postgres::{Proc, Receiver};
use crate::remote::REMOTE;
use crate::sync_rep::{Peer, STATUS_EVERY_MS, Sender, Waiting};
use crate::world::{Ev, World};
use pgherd_types::MemberName;

/// The maximum delay between the reload signal and a process reading the configuration file.
pub const RELOAD_DELAY_MAX_MS: u64 = 100;
/// The number of concurrent clients. Each one waits for its commit.
const CLIENTS: usize = 8;
/// How long the walsender of a diverged standby is visible.
const DIVERGED_SENDER_MS: u64 = 200;

impl World {
    /// The member names, by node index.
    pub fn names(&self) -> Vec<MemberName> {
        self.nodes.iter().map(|node| node.me.name.clone()).collect()
    }

    /// Connects standby `n` to its upstream, which starts a walsender.
    pub fn connect(&mut self, n: usize, upstream: usize) {
        self.connections += 1;
        let (connection, now, slots) = (self.connections, self.now, self.setup.settings.use_slots);
        let data = self.nodes[n].pg.data.as_ref();
        let has_member_name = data.is_some_and(|data| !data.has_manual_conninfo);
        let is_catching_up = self.has_backlog(n, upstream);
        let server = &mut self.nodes[upstream].pg;
        let names = server
            .data
            .as_ref()
            .and_then(|data| data.names.clone())
            .unwrap_or_default();
        let senders = &mut server.sync.senders;
        senders.retain(|sender| sender.standby != n || sender.switch_point.is_none());
        if slots {
            // A slot has one holder.
            senders.retain(|sender| sender.standby != n || sender.peer != Peer::Member);
        }
        let sender = Sender {
            standby: n,
            peer: Peer::Member,
            pid: connection,
            flushed: None,
            replied_at: now,
            flush_lag_ms: None,
            names,
            ends_at: None,
            switch_point: None,
            is_catching_up,
        };
        if has_member_name {
            server.sync.senders.push(sender);
        }
        let upstream_pid = server.pid;
        self.nodes[n].pg.receiver = Some(Receiver {
            upstream,
            upstream_pid,
            connection,
        });
        self.reply(n);
    }

    /// Standby `n` requests a former timeline from a primary, although it has more WAL of that
    /// timeline. PostgreSQL accepts the request if it starts before the switch point, and takes the
    /// standby's position for an acknowledgement.
    pub fn connect_diverged(&mut self, n: usize, primary: usize) {
        let (now, names) = (self.now, self.names());
        let Some(here) = self.nodes[n].pg.data.clone() else {
            return;
        };
        let pg = &mut self.nodes[primary].pg;
        let Some(there) = pg.data.as_ref().filter(|_| pg.writable) else {
            return;
        };
        let switch_point = there.end_on(here.timeline);
        let start = here.wal_end - here.wal_end % SEGMENT_BYTES;
        let is_former = here.system == there.system && here.timeline != there.timeline;
        if !is_former
            || here.has_manual_conninfo
            || !(start + 1..here.wal_end).contains(&switch_point)
        {
            return;
        }
        self.connections += 1;
        let senders = &mut pg.sync.senders;
        senders.retain(|sender| sender.standby != n || sender.peer != Peer::Member);
        senders.push(Sender {
            standby: n,
            peer: Peer::Member,
            pid: self.connections,
            flushed: Some(here.wal_end),
            replied_at: now,
            flush_lag_ms: None,
            names: there.names.clone().unwrap_or_default(),
            ends_at: Some(now + DIVERGED_SENDER_MS),
            switch_point: Some(switch_point),
            is_catching_up: false,
        });
        self.trace.count("happened:diverged standby connected");
        if let Some(released) = pg.sync.replicated_by(self.connections, &names) {
            pg.sync.falsely_released = pg.sync.falsely_released.max(released);
            self.check_release(primary, released);
            self.release(primary, released);
        }
    }

    /// Sends the standby's flush position to its upstream.
    pub fn reply(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let Some(receiver) = pg
            .receiver
            .filter(|r| self.setup.follows_standbys() && r.upstream != REMOTE)
        else {
            return;
        };
        let Some(end) = pg.data.as_ref().map(|data| data.wal_end) else {
            return;
        };
        pg.replied_at = self.now;
        let Receiver {
            upstream,
            upstream_pid: pid,
            connection,
        } = receiver;
        if let Some(delay) = self
            .net
            .delay(&mut self.sync_rng, End::Node(n), End::Node(upstream))
        {
            self.push(
                self.now + delay,
                Ev::Acked {
                    n: upstream,
                    pid,
                    connection,
                    end,
                },
            );
        } else {
            // TCP retransmits the reply.
            self.nodes[n].pg.replied_at = 0;
        }
    }

    /// Sends the periodic status updates of idle standbys, and lets walsenders detect lost
    /// standbys.
    pub fn status_replies(&mut self) {
        if !self.setup.follows_standbys() {
            return;
        }
        for n in 0..self.nodes.len() {
            let pg = &self.nodes[n].pg;
            if pg.stalled_until <= self.now && self.now >= pg.replied_at + STATUS_EVERY_MS {
                self.reply(n);
            }
            self.find_lost_standbys(n);
        }
    }

    /// A walsender notices at once that its standby's process has exited. It detects a host or
    /// network failure only after a delay.
    pub fn find_lost_standbys(&mut self, n: usize) {
        let now = self.now;
        let mut senders = std::mem::take(&mut self.nodes[n].pg.sync.senders);
        for sender in senders
            .iter_mut()
            .filter(|it| it.ends_at.is_none() && it.peer == Peer::Member)
        {
            let there = &self.nodes[sender.standby];
            let connected = there
                .pg
                .receiver
                .is_some_and(|receiver| receiver.connection == sender.pid);
            if !connected {
                let closes_connection =
                    there.up && self.net.up(End::Node(sender.standby), End::Node(n));
                let took = if closes_connection {
                    self.sync_rng.below(20)
                } else {
                    self.sync_rng.range(500, 8000)
                };
                sender.ends_at = Some(now + took);
            }
        }
        senders.retain(|sender| sender.ends_at.is_none_or(|at| at > now));
        self.nodes[n].pg.sync.senders = senders;
    }

    /// Handles a commit record that ends at `end`. The commit is acknowledged immediately unless it
    /// must wait for standbys.
    pub fn commit(&mut self, n: usize, end: u64) {
        let now = self.now;
        let pg = &self.nodes[n].pg;
        let record = pg.data.as_ref().map(|data| (data.timeline, end));
        self.checks.commit_records.extend(record);
        if pg.sync.in_force.is_none() {
            self.check_commit_may_skip_wait(n);
        }
        let pg = &mut self.nodes[n].pg;
        if pg.sync.in_force.is_none() || end <= pg.sync.falsely_released {
            return self.acknowledge(n, end);
        }
        self.backends += 1;
        pg.sync.waiting.push(Waiting {
            end,
            since: now,
            backend: self.backends,
        });
        self.trace.count("happened:a commit waited");
    }

    /// Are all clients blocked on their commits?
    pub fn clients_wait(&self, n: usize) -> bool {
        self.nodes[n].pg.sync.waiting.len() >= CLIENTS
    }

    /// Handles a standby's reply.
    pub fn acked(&mut self, n: usize, connection: u32, end: u64) {
        let (now, names) = (self.now, self.names());
        let pg = &mut self.nodes[n].pg;
        let Some(sender) = pg
            .sync
            .senders
            .iter_mut()
            .find(|sender| sender.pid == connection)
        else {
            return;
        };
        let newly = |it: &&Waiting| it.end <= end && Some(it.end) > sender.flushed;
        let newest = pg.sync.waiting.iter().rfind(newly);
        sender.flush_lag_ms = newest.map(|it| now - it.since).or(sender.flush_lag_ms);
        sender.flushed = sender.flushed.max(Some(end));
        sender.replied_at = now;
        let (standby, peer) = (sender.standby, sender.peer);
        if peer != (Peer::Foreign { uses_slot: false }) {
            pg.confirmed.insert(standby, end);
        }
        let released = pg.sync.released_by(connection, &names);
        if peer == Peer::Member {
            self.slot_flushed(n, standby, end);
        }
        let Some(released) = released else { return };
        if self.foreign_receiver.is_none() || !self.tolerates_foreign_receiver(n) {
            return self.release(n, released);
        }
        if let Some(replicated) = self.nodes[n].pg.sync.replicated_by(connection, &names) {
            self.release(n, replicated.min(released));
        }
        // The clients of the other commits get their response, too, but no guarantee covers them.
        let waiting = &mut self.nodes[n].pg.sync.waiting;
        if waiting.iter().any(|it| it.end <= released) {
            waiting.retain(|it| it.end > released);
            self.note_exemption(Exemption::ForeignReceiver);
            self.trace
                .count("happened:commit acknowledged by a foreign receiver");
        }
    }

    /// Acknowledges the waiting commits up to `released`.
    fn release(&mut self, n: usize, released: u64) {
        let pg = &mut self.nodes[n].pg;
        let serves = pg.writable && matches!(pg.proc, Proc::Running | Proc::Stopping | Proc::Dying);
        if !serves {
            return;
        }
        let last = pg
            .sync
            .waiting
            .iter()
            .map(|it| it.end)
            .filter(|end| *end <= released)
            .max();
        pg.sync.waiting.retain(|it| it.end > released);
        if let Some(end) = last {
            self.acknowledge(n, end);
        }
    }

    /// The postmaster reloads the configuration and signals its children.
    pub fn reload(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let Some(data) = pg.data.as_ref() else { return };
        pg.sync.shown = data.names.clone().unwrap_or_default();
        let pid = pg.pid;
        let who: Vec<Option<u32>> = pg
            .sync
            .senders
            .iter()
            .map(|sender| Some(sender.pid))
            .chain(std::iter::once(None))
            .collect();
        for who in who {
            let took = self.sync_rng.below(RELOAD_DELAY_MAX_MS);
            self.push(self.now + took, Ev::NamesRead { n, pid, who });
        }
    }

    /// The checkpointer (`None`) or a walsender reloads the configuration.
    pub fn names_read(&mut self, n: usize, who: Option<u32>) {
        let pg = &mut self.nodes[n].pg;
        let names = pg
            .data
            .as_ref()
            .and_then(|data| data.names.clone())
            .unwrap_or_default();
        match who {
            None if pg.sync.checkpoint_until > self.now => {
                let (at, pid) = (pg.sync.checkpoint_until, pg.pid);
                self.push(at, Ev::NamesRead { n, pid, who });
            }
            None => {
                let is_empty = names.is_none();
                pg.sync.in_force = names;
                if is_empty {
                    // The checkpointer wakes all waiting backends.
                    self.release(n, u64::MAX);
                }
            }
            Some(pid) => {
                if let Some(sender) = pg.sync.senders.iter_mut().find(|sender| sender.pid == pid) {
                    sender.names = names;
                }
            }
        }
    }

    /// Has every process read the current configuration file?
    pub fn all_have_read(&self, n: usize) -> bool {
        let pg = &self.nodes[n].pg;
        let names = pg
            .data
            .as_ref()
            .and_then(|data| data.names.clone())
            .unwrap_or_default();
        // A change waits for a checkpoint only if a primary's commits must begin to wait.
        let may_lag = pg.sync.checkpoint_until > self.now
            && (pg.in_recovery || names.is_none() || !pg.sync.in_force.is_none());
        pg.sync.shown == names
            && (pg.sync.in_force == names || may_lag)
            && pg.sync.senders.iter().all(|it| it.names == names)
    }
}
