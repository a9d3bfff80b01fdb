//! The loss of a leader, and the summary of the failover or switchover that follows it.

use crate::{Error, Instant, MemberName, Timeline, WallTime, err};
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many summaries the DCS stores. Every member reads all of them with every read.
pub const FAILOVERS_MAX: usize = 16;

/// Why a member no longer holds the leader lock. The serialized names are stable ids.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailoverCause {
    Switchover,
    /// The leader's agent has handed over in order to exit.
    Shutdown,
    ManualFailover,
    LeaseExpired,
    EarlyFailover,
    SteppedDown,
    LockRemoved,
    DcsRestored,
    #[serde(other)]
    Unknown,
}

impl FailoverCause {
    /// An operator has requested the change.
    pub const fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Switchover | Self::Shutdown | Self::ManualFailover
        )
    }

    pub const fn text(self) -> &'static str {
        match self {
            Self::Switchover => "a switchover was requested",
            Self::Shutdown => "the leader's service was stopped",
            Self::ManualFailover => "a manual failover was requested",
            Self::LeaseExpired => "the leader's lease expired",
            Self::EarlyFailover => {
                "the leader was unresponsive or unable to serve (early failover)"
            }
            Self::SteppedDown => "the leader released the lock after PostgreSQL failed or stopped",
            Self::LockRemoved => "the leader lock was removed before its lease expired",
            Self::DcsRestored => "the DCS has gone back in time",
            Self::Unknown => "the loss of the leader was not observed",
        }
    }
}

/// A member was seen to have lost the leader lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderLoss {
    pub leader: MemberName,
    pub cause: FailoverCause,
    pub noticed_at: Instant,
    /// Known only to the former leader itself.
    pub stall: Option<Stall>,
}

/// A primary was replaced in an early failover, and then responded again within its lease.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Stall {
    /// The time without contact to the synchronous standbys. It includes one probe interval.
    pub ms: u64,
}

impl Stall {
    /// The value of `early_failover_timeout` that would have avoided the failover.
    pub const fn tolerated_by_s(self) -> u64 {
        self.ms.div_ceil(1000) + 1
    }
}

impl Stall {
    pub fn warning(&self) -> Error {
        err!(
            "it was only stalled or unreachable for about {}.{} s",
            self.ms / 1000,
            self.ms % 1000 / 100,
            hint = "`pgherd edit-config -s early_failover_timeout={}` tolerates that if the lease \
                    (ttl) outlasts the stall, and delays every early failover as long",
            self.tolerated_by_s()
        )
    }
}

/// Whether the new primary lacks WAL that the former primary had written.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WalLoss {
    /// The former primary published the end of its WAL, and the new timeline includes it.
    None,
    /// The new timeline lacks WAL that the former primary had published as flushed.
    Certain,
    #[serde(other)]
    Possible,
}

/// A completed failover or switchover, as measured by the new primary. The serialized form is an
/// element of the `failover_history` key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailoverSummary {
    /// When the new primary began to accept writes.
    pub at: WallTime,
    pub former: MemberName,
    pub leader: MemberName,
    /// The timeline of the new primary.
    pub timeline: Timeline,
    pub cause: FailoverCause,
    /// From the last sign that the former leader was healthy until it had lost the lock.
    pub detection_ms: Option<u64>,
    /// From then until the new leader held the lock.
    pub election_ms: Option<u64>,
    /// From then until the new leader accepted writes.
    pub promotion_ms: Option<u64>,
    pub wal_loss: WalLoss,
    /// A lower bound.
    pub lost_bytes: Option<u64>,
    /// The election followed the `sync` key, which listed at least one standby, and no known
    /// setting of `synchronous_commit` skipped the wait for it.
    #[serde(default)]
    pub synchronous: bool,
}

impl FailoverSummary {
    /// `None` if the duration of a phase is unknown.
    pub fn total_ms(&self) -> Option<u64> {
        let phases = [self.detection_ms, self.election_ms, self.promotion_ms];
        phases
            .into_iter()
            .try_fold(0_u64, |total, phase| total.checked_add(phase?))
    }
}

fn seconds(ms: Option<u64>) -> String {
    ms.map_or("unknown".to_owned(), |ms| {
        format!("{}.{:03} s", ms / 1000, ms % 1000)
    })
}

impl fmt::Display for FailoverSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, first_phase) = match self.cause {
            FailoverCause::Switchover | FailoverCause::Shutdown => ("switchover", "shutdown"),
            _ => ("failover", "detection"),
        };
        let (former, leader, timeline) = (&self.former, &self.leader, self.timeline);
        match former == leader {
            true => write!(f, "re-election of the primary {leader} completed")?,
            false => write!(f, "{kind} from {former} to {leader} completed")?,
        }
        if let total @ Some(_) = self.total_ms() {
            write!(f, " in {}", seconds(total))?;
        }
        write!(
            f,
            " on timeline {timeline} ({first_phase} {}, election {}, promotion {}); cause: {}; ",
            seconds(self.detection_ms),
            seconds(self.election_ms),
            seconds(self.promotion_ms),
            self.cause.text(),
        )?;
        match (self.wal_loss, self.lost_bytes) {
            (WalLoss::None, _) => return f.write_str("no WAL was lost"),
            (WalLoss::Possible, _) => f.write_str("WAL may have been lost")?,
            (WalLoss::Certain, None) => f.write_str("WAL was lost")?,
            (WalLoss::Certain, Some(bytes)) => {
                write!(f, "at least {bytes} bytes of WAL were lost")?
            }
        }
        if self.synchronous {
            f.write_str(", but synchronously replicated commits are preserved")?;
        }
        Ok(())
    }
}
