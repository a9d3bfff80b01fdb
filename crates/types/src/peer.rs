//! The status of other members, as probed before an election.

use crate::{Error, Instant, Lsn, MemberName, Timeline};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerTarget {
    pub name: MemberName,
    /// `http(s)://host:port/patroni`.
    pub api_url: String,
    /// Shorter for a member whose key has already expired.
    pub timeout_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerResponse {
    /// The member is unreachable, or its PostgreSQL has no WAL position.
    Silent(Silence),
    /// The position is unavailable, but the member may be alive: its certificate is rejected, the
    /// response is an error or is malformed, or this node could not send the request. Holds the
    /// cause.
    Unreadable(Error),
    /// A valid status.
    Status(PeerStatus),
}

/// The end of a server's WAL, as `IDENTIFY_SYSTEM` reports it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct ServerWal {
    pub system_id: crate::SystemId,
    pub timeline: Timeline,
    pub flushed: Lsn,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Silence {
    /// The agent has responded.
    #[error("its status has no WAL position")]
    NoPosition,
    #[error(transparent)]
    Unreachable(Error),
}

impl<E: Into<Error>> From<E> for Silence {
    fn from(cause: E) -> Self {
        Self::Unreachable(cause.into())
    }
}

/// Whether a member would acquire the leader lock if it were free. Each member reports this itself,
/// because a member that defers to another must know that the other is not deferring too.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Candidacy {
    /// An ordinary candidate. This is assumed of a member that reports no candidacy.
    #[default]
    Runs,
    /// The member has stepped down and has no successor yet. Members with the same WAL take
    /// precedence.
    SteppedDown,
    /// The member recently released the lock because it could not serve. Any other eligible member
    /// takes precedence.
    LastResort,
    /// The member is currently ineligible, regardless of its WAL position.
    Barred,
}

impl Candidacy {
    const ALL: [Self; 4] = [
        Self::Runs,
        Self::SteppedDown,
        Self::LastResort,
        Self::Barred,
    ];

    /// The value in the status document.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
    /// An unknown value, as from a newer release, yields the default.
    pub fn parse(word: &str) -> Self {
        Self::ALL
            .into_iter()
            .find(|candidacy| candidacy.as_str() == word)
            .unwrap_or_default()
    }
}

/// The usable part of a peer's status document.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// PostgreSQL is not in recovery.
    pub is_primary: bool,
    /// The WAL position that is compared in an election; zero if unknown.
    pub position: Lsn,
    /// The replay position of a standby; zero if unknown.
    pub replayed: Lsn,
    pub replay_paused: bool,
    pub timeline: Option<Timeline>,
    /// Whether the peer is streaming WAL; `None` if not reported.
    pub streams: Option<bool>,
    /// Host and port of its `primary_conninfo`; `None` if it has none or does not report them.
    pub upstream: Option<(String, u16)>,
    /// Its recovery parameters differ from pgherd's, so it may stream under another name.
    pub recovery_parameters_outdated: bool,
    /// `failover_priority`, 0 with `nofailover`.
    pub priority: i32,
    /// Logical slots that are safe to use after the peer is promoted; `None` if not reported.
    pub safe_slots: Option<BTreeSet<String>>,
    /// The peer's required watchdog is unusable.
    pub watchdog_failed: bool,
    pub candidacy: Candidacy,
    /// How much longer the peer stays out of elections because it has given a failsafe
    /// acknowledgement, or may have given one before its agent started.
    pub failsafe_ack_ms: u64,
    /// When the peer observed its PostgreSQL, on *this* node's clock: the time of the response
    /// minus the reported age. For Patroni, which queries PostgreSQL for each request, it is the
    /// time of the request.
    pub observed_at: Instant,
}

impl PeerStatus {
    /// The logical slots in `needed` of which the peer has no safe copy; empty if it does not
    /// report its slots.
    pub fn lacks<'a>(&self, needed: &'a BTreeSet<String>) -> Vec<&'a str> {
        let safe = |name: &String| {
            self.safe_slots
                .as_ref()
                .is_none_or(|slots| slots.contains(name))
        };
        needed
            .iter()
            .filter(|name| !safe(name))
            .map(String::as_str)
            .collect()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerReport {
    pub name: MemberName,
    pub response: PeerResponse,
}
