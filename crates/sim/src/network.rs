//! The network model: partitions, delays and lost responses.

use crate::dcs::Kind;
use crate::new_connections::ConnectFailure;
use crate::rng::Rng;
use pgherd_types::DcsWrite;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// The whole etcd cluster.
    Etcd,
    Node(usize),
}

/// The impaired links. Each entry begins with the index of the fault that caused it.
#[derive(Debug, Default)]
pub struct Network {
    /// Directed links that drop all messages.
    pub cuts: Vec<(usize, End, End)>,
    /// Slow endpoints, with the maximum additional delay in milliseconds.
    pub slow: Vec<(usize, End, u64)>,
    /// Endpoints that lose responses, with the probability in permille.
    pub lossy: Vec<(usize, End, u64)>,
    /// Nodes for which new connections to and from other members fail.
    pub blocked: Vec<(usize, usize, ConnectFailure)>,
    /// Nodes whose reads of the cluster get no response, and whether that has begun.
    pub without_reads: Vec<(usize, usize, bool)>,
    /// No more responses are lost.
    pub calm: bool,
}

impl Network {
    pub fn up(&self, from: End, to: End) -> bool {
        !self.cuts.iter().any(|(_, f, t)| (*f, *t) == (from, to))
    }
    /// Is the link up in both directions, and can a connection be opened?
    pub fn both(&self, a: End, b: End) -> bool {
        self.up(a, b) && self.up(b, a) && self.connect_failure(a, b).is_none()
    }
    pub fn connect_failure(&self, a: End, b: End) -> Option<ConnectFailure> {
        let (End::Node(a), End::Node(b)) = (a, b) else {
            return None;
        };
        let mut blocked = self.blocked.iter().filter(|_| a != b);
        blocked.find(|(_, n, _)| [a, b].contains(n)).map(|it| it.2)
    }
    /// Like `delay`, for a request between members, which needs a new connection.
    pub fn request_delay(&self, rng: &mut Rng, from: usize, to: usize) -> Option<u64> {
        let (from, to) = (End::Node(from), End::Node(to));
        self.delay(rng, from, to)
            .filter(|_| self.connect_failure(from, to).is_none())
    }
    /// Draws the latency of a message, or returns `None` if the message is lost.
    pub fn delay(&self, rng: &mut Rng, from: End, to: End) -> Option<u64> {
        if !self.up(from, to) {
            return None;
        }
        let slow = self
            .slow
            .iter()
            .filter(|(_, end, _)| *end == from || *end == to)
            .map(|(_, _, ms)| *ms)
            .max()
            .unwrap_or(0);
        let usual = if rng.permille(20) {
            rng.range(5, 60)
        } else {
            rng.range(1, 4)
        };
        Some(usual + if slow > 0 { rng.below(slow) } else { 0 })
    }
    /// Draws whether a response to this endpoint is lost. Until the faults are healed, at least one
    /// in a thousand is.
    pub fn loses_reply(&self, rng: &mut Rng, to: End) -> bool {
        let chance = self
            .lossy
            .iter()
            .filter(|(_, end, _)| *end == to)
            .map(|(_, _, p)| *p)
            .max()
            .unwrap_or(0);
        rng.permille(if self.calm { 0 } else { chance.max(1) })
    }
    /// Whether this call of a node gets no response.
    pub fn loses_call(&mut self, node: usize, call: &Kind) -> bool {
        let mut faults = self.without_reads.iter_mut();
        let Some((.., has_begun)) = faults.find(|(_, affected, _)| *affected == node) else {
            return false;
        };
        *has_begun |= matches!(call, Kind::Write(write) if matches!(**write, DcsWrite::Sync(_)));
        *has_begun && matches!(call, Kind::Read)
    }
    /// Removes the effects of a fault. Returns whether it had partitioned or slowed a link.
    pub fn heal(&mut self, fault: usize) -> bool {
        let impaired = self.cuts.len() + self.slow.len() + self.blocked.len();
        self.blocked.retain(|(f, ..)| *f != fault);
        self.cuts.retain(|(f, ..)| *f != fault);
        self.slow.retain(|(f, ..)| *f != fault);
        self.lossy.retain(|(f, ..)| *f != fault);
        self.without_reads.retain(|(f, ..)| *f != fault);
        self.cuts.len() + self.slow.len() + self.blocked.len() < impaired
    }
}
