//! Logs the reason of a decision when it changes, and at least every `loop_wait`.

use pgherd_kernel::Reason;
use pgherd_types::{Error, HandoverKind, Instant, LeaderLoss, NodeStatus, err};
use std::time::Duration;

/// One slow request on a busy host makes the DCS inaccessible for less than this.
const BRIEF_OUTAGE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct ReasonLog(Option<Logged>);

struct Logged {
    subject: String,
    first_at: Instant,
    last_at: Instant,
}

impl ReasonLog {
    /// The debug level adds the reason id, which is stable across releases, unlike the message.
    pub fn decided(&mut self, reason: &Reason, status: &NodeStatus) {
        let (text, now) = (&*status.reason.text.to_string(), status.turned_at);
        let loop_wait = status.settings.loop_wait;
        let subject = match reason {
            Reason::ShuttingDown { .. } => text, // log every step
            _ => reason.id(),
        };
        let same = self.0.as_ref().filter(|it| it.subject == subject);
        let first_at = same.map_or(now, |it| it.first_at);
        let is_brief_at = |at: Instant| is_brief_outage(reason, at.since(first_at));
        let is_repeated = |it: &Logged| {
            now.since(it.last_at) < loop_wait && is_brief_at(it.last_at) == is_brief_at(now)
        };
        if same.is_some_and(is_repeated) {
            return;
        }
        let level = match reason {
            _ if is_brief_at(now) => log::Level::Info,
            // Members that are not the candidate lose a planned election for these reasons.
            Reason::QuorumNotReached { .. } | Reason::LagTooLarge { .. }
                if is_planned_election(status) =>
            {
                log::Level::Info
            }
            _ => severity(reason),
        };
        let shutdown = status.checkpoint.filter(|it| it.is_shutdown);
        match (status.progress, shutdown) {
            (Some(progress), _) => log::log!(level, "{text}: {progress}"),
            (None, Some(progress)) => log::log!(level, "{text}: {progress}"),
            (None, None) => log::log!(level, "{text}"),
        }
        if let Some(warning) = overdue(reason, now.since(first_at), status.settings.ttl) {
            log::warn!("{warning}");
        }
        log::debug!("reason id: {}", reason.id());
        self.0 = Some(Logged {
            subject: subject.to_owned(),
            first_at,
            last_at: now,
        });
    }
}

/// An outage of the DCS is logged at once, and again as a warning if it lasts.
fn is_brief_outage(reason: &Reason, lasted: Duration) -> bool {
    matches!(
        reason,
        Reason::DcsNotAccessible | Reason::LeaderHoldsWithoutDcs { .. }
    ) && lasted < BRIEF_OUTAGE
}

/// The warning for a reason that is routine unless it lasts. An election in the DCS can renew every
/// lease once.
fn overdue(reason: &Reason, lasted: Duration, ttl: Duration) -> Option<Error> {
    (matches!(reason, Reason::LeaderKeyNamesUsButIsNotOurs { .. }) && lasted > 2 * ttl).then(|| {
        err!(
            "the lease of the leader key has not expired in {} s",
            lasted.as_secs(),
            hint = "check whether two nodes have the same name"
        )
    })
}

/// Whether the leader has just released the lock on purpose, and a successor is still expected.
pub(super) fn is_planned_election(status: &NodeStatus) -> bool {
    const DURATION_MAX: Duration = Duration::from_secs(10);
    let is_planned = |loss: &LeaderLoss| {
        loss.cause.is_planned() && status.turned_at < loss.noticed_at + DURATION_MAX
    };
    status.cluster().is_some_and(|it| it.leader.is_none())
        && status.leader_loss.as_ref().is_some_and(is_planned)
}

/// An error needs an operator. A warning is a failure that pgherd handles, a loss of data or
/// redundancy, or a request that was not carried out. Planned changes and the steps of an ordinary
/// election are informational.
pub(super) fn severity(reason: &Reason) -> log::Level {
    match reason {
        Reason::Diverged(_)
        | Reason::ForeignData { .. }
        | Reason::NotAdopted { .. }
        | Reason::NameTaken { .. }
        | Reason::PeersUnreadable { .. }
        | Reason::DataUnusable { .. }
        | Reason::WalLost { .. }
        | Reason::BlockedByRemoteSite { .. }
        | Reason::BootstrapFailed
        | Reason::DataEmptyWhileLeading
        | Reason::InitializeIsGarbage => log::Level::Error,
        Reason::FencedLeaseRanOut
        | Reason::FencedLockLost
        | Reason::FencedWithoutLock { .. }
        | Reason::OrphanedBackends
        | Reason::LeaderWithForeignInitialize { .. }
        | Reason::LeaderKeyWithoutMember { .. }
        | Reason::LeaderKeyWithoutLease { .. }
        | Reason::RemovingKeyWithoutLease
        | Reason::ReleasingOutdatedLock
        | Reason::UnrecordedTimeline { .. }
        | Reason::DcsRolledBack { .. }
        | Reason::AcquireRefused { cause: Some(_) }
        | Reason::WriteRefused { .. }
        | Reason::DcsNotAccessible
        | Reason::ServingUnmanaged
        | Reason::PrimaryHasNoAgent
        | Reason::UnregisteredStandby
        | Reason::LeaderHoldsWithoutDcs { .. }
        | Reason::ReacquiringDeletedLock
        | Reason::ReacquiringExpiredLock
        | Reason::ManualRequestCleared { done: false, .. }
        | Reason::HandoverGivenUp { .. }
        | Reason::RestartCalledOff { .. }
        | Reason::WatchdogUnusable
        | Reason::SteppingDownUnresponsive
        | Reason::SteppingDownFailedLink
        | Reason::RestartingStalled { .. }
        | Reason::SteppingDownStalled { .. }
        | Reason::DiskHangs { .. }
        | Reason::DiskPreventsStart { .. }
        | Reason::DiskFailedAlone { .. }
        | Reason::NotStreaming { .. }
        | Reason::SourceReplaced { .. }
        | Reason::StartTimedOut
        | Reason::StartTimedOutAlone
        | Reason::StartFailedReleasing { .. }
        | Reason::WaitingBeforeRetry { .. }
        | Reason::Isolated
        | Reason::DemotedEarly
        | Reason::WatchdogLostWhileLeading
        | Reason::FailsafeActive { .. }
        | Reason::LockLostDuring { .. }
        | Reason::HandingOver {
            kind: HandoverKind::FailedDisk | HandoverKind::Unresponsive,
        }
        | Reason::ArchivingCutShort
        | Reason::ReleasedBecauseStopped
        | Reason::ReleasedBecauseStandby
        | Reason::ScheduledRestartWouldFail { .. }
        | Reason::LeaderIsNotReinitialized
        | Reason::PrimaryStillAlive { .. }
        | Reason::PromotionRefused
        | Reason::PromotionRefusedLately
        | Reason::PromotionBackoff { .. }
        | Reason::DiskUnfitForPrimary
        | Reason::AwaitingFence {
            is_unexpected: true,
            ..
        }
        | Reason::PrimaryMayBeRunning { .. }
        | Reason::NotInFailsafeTopology
        | Reason::AddressChanged { .. }
        | Reason::RestoreWouldLoseCommits
        | Reason::ReplicationLimitReached { .. }
        | Reason::QuorumNotReached { .. }
        | Reason::LagTooLarge { .. }
        | Reason::ReplicationSuspended { .. }
        | Reason::WalRemoved { .. }
        | Reason::ReplayHeldUp { .. }
        | Reason::RestartingToReplay { .. }
        | Reason::Rewinding { .. }
        | Reason::ReplacingDiverged { .. }
        | Reason::StartingPrimaryAfterFailure
        | Reason::RestartingAfterCrash { .. }
        | Reason::CrashBackoff { .. }
        | Reason::StoppedToFailOver
        | Reason::StartHeldUp { .. }
        | Reason::Unresponsive { .. }
        | Reason::BehindShutdown { .. }
        | Reason::ForeignTimeline { .. }
        | Reason::HostUnfit { .. }
        | Reason::TimelineBehind { .. } => log::Level::Warn,
        _ => log::Level::Info,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use log::Level;
    use pgherd_types::Lsn;

    #[test]
    fn a_duplicate_name_is_suspected_only_if_the_lease_does_not_expire() {
        let reason = Reason::LeaderKeyNamesUsButIsNotOurs { me: "a".into() };
        let ttl = Duration::from_secs(30);
        assert_eq!(overdue(&reason, ttl, ttl), None);
        assert!(overdue(&reason, 3 * ttl, ttl).is_some());
        assert_eq!(overdue(&Reason::StillStarting, 3 * ttl, ttl), None);
    }

    #[test]
    fn only_an_outage_of_the_dcs_is_informational_at_first() {
        let (moment, lasting) = (Duration::from_millis(900), Duration::from_secs(5));
        assert!(is_brief_outage(&Reason::DcsNotAccessible, moment));
        assert!(!is_brief_outage(&Reason::DcsNotAccessible, lasting));
        assert!(!is_brief_outage(&Reason::FencedLeaseRanOut, moment));
    }

    #[test]
    fn a_failure_is_never_informational_and_a_planned_change_always_is() {
        let (end, flushed) = (Lsn(1), Lsn(2));
        let handover = |kind| Reason::HandingOver { kind };
        for (reason, level) in [
            (Reason::WalLost { end, flushed }, Level::Error),
            (Reason::Isolated, Level::Warn),
            (Reason::DemotedEarly, Level::Warn),
            (Reason::WatchdogLostWhileLeading, Level::Warn),
            (handover(HandoverKind::FailedDisk), Level::Warn),
            (handover(HandoverKind::Switchover), Level::Info),
        ] {
            assert_eq!(severity(&reason), level, "{reason:?}");
        }
    }
}
