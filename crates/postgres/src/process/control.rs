//! Controls a running operation: the deadline until which it may make PostgreSQL writable, and its
//! cancellation.

use crate::process::error::{OperationError, Outcome};
use parking_lot::{Mutex, MutexGuard};
use pgherd_postmaster::GuardedUntil;
use pgherd_types::{Error, Instant, Promotion, bail, err};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long an operation waits until the guard process, or a required watchdog, is armed.
const GUARD_TIMEOUT: Duration = Duration::from_secs(1);
const GUARD_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Whether PostgreSQL may become writable although a watchdog is required. The keeper of the device
/// writes it, operations read it.
#[derive(Clone, Debug, Default)]
pub struct WatchdogGate(Arc<Mutex<Gate>>);

#[derive(Clone, Debug, Default)]
enum Gate {
    /// The device has not been opened for the current request yet.
    #[default]
    Unknown,
    /// The device is armed, or not needed now.
    Open,
    /// The device cannot be used, for this reason.
    Shut(Error),
}

impl WatchdogGate {
    /// The device is armed, or not needed now.
    pub fn open(&self) {
        self.set(Gate::Open);
    }
    /// The device cannot be used.
    pub fn shut(&self, cause: &Error) {
        self.set(Gate::Shut(cause.to_owned()));
    }
    /// No pending request needs the device.
    pub fn forget(&self) {
        self.set(Gate::Unknown);
    }
    fn set(&self, gate: Gate) {
        *self.0.lock() = gate;
    }
    /// `None` while the device is being opened.
    fn verdict(&self) -> Option<Outcome<()>> {
        match &*self.0.lock() {
            Gate::Unknown => None,
            Gate::Open => Some(Ok(())),
            Gate::Shut(cause) => Some(Err(err!(
                "PostgreSQL must not become writable, because the required watchdog is unavailable",
                source = cause
            )
            .into())),
        }
    }
}

/// Shared between an operation and the actor that started it.
#[derive(Debug)]
pub struct OperationControl {
    cancelled: AtomicBool,
    hurries: AtomicU8,
    /// Boot-time milliseconds; `u64::MAX` when there is no fence.
    fence_ms: AtomicU64,
    guarded: Option<GuardedUntil>,
    watchdog: Option<WatchdogGate>,
    progress: Notify,
    promotion: Mutex<Option<Promotion>>,
}

impl OperationControl {
    /// The operation may make PostgreSQL writable only before `fence`.
    pub fn new(fence: Option<Instant>) -> Self {
        let fence_ms = fence.map_or(u64::MAX, Instant::as_millis);
        Self {
            cancelled: AtomicBool::new(false),
            hurries: AtomicU8::new(0),
            fence_ms: AtomicU64::new(fence_ms),
            guarded: None,
            watchdog: None,
            progress: Notify::new(),
            promotion: Mutex::new(None),
        }
    }
    /// Also requires an armed guard process before PostgreSQL becomes writable.
    pub fn guarded_by(self, guarded: Option<GuardedUntil>) -> Self {
        Self { guarded, ..self }
    }
    /// Also requires an armed watchdog, if one is required.
    pub fn watched_by(self, watchdog: Option<WatchdogGate>) -> Self {
        Self { watchdog, ..self }
    }
    /// Extends the fence deadline after a lease renewal. The deadline never moves back, and an
    /// operation without a fence does not acquire one.
    pub fn extend(&self, fence: Instant) {
        self.fence_ms.fetch_max(fence.as_millis(), Ordering::SeqCst);
    }
    /// Cancels the operation at the next point where that leaves a consistent state.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::SeqCst);
    }
    /// Escalates a stop: a fast shutdown becomes an immediate shutdown, and an immediate shutdown
    /// becomes SIGKILL.
    pub fn hurry(&self) {
        self.hurries
            .update(Ordering::SeqCst, Ordering::SeqCst, |n| n.saturating_add(1));
    }
    /// How often `hurry` was called.
    pub fn hurries(&self) -> u8 {
        self.hurries.load(Ordering::SeqCst)
    }
    /// Makes the actor observe PostgreSQL now, because the operation has reached a new stage.
    pub(crate) fn notify_progress(&self) {
        self.progress.notify_one();
    }
    /// Reports that PostgreSQL accepts writes. Clients are waiting for that, while the operation
    /// itself continues for a while.
    pub(crate) fn notify_promotion(&self, promotion: Promotion) {
        *self.promotion() = Some(promotion);
        self.progress.notify_one();
    }
    /// The promotion reported by the last stage, if any.
    pub fn take_promotion(&self) -> Option<Promotion> {
        self.promotion().take()
    }
    fn promotion(&self) -> MutexGuard<'_, Option<Promotion>> {
        self.promotion.lock()
    }
    /// Waits for the next stage of the operation.
    pub async fn progress(&self) {
        self.progress.notified().await;
    }
    /// Has the fence deadline passed?
    pub fn too_late(&self) -> bool {
        pgherd_clock::boottime().as_millis() >= self.fence_ms.load(Ordering::SeqCst)
    }
    /// Fails once `cancel` was called.
    pub fn check_cancelled(&self) -> Outcome<()> {
        if self.cancelled.load(Ordering::SeqCst) {
            Err(OperationError::Cancelled)
        } else {
            Ok(())
        }
    }
    /// Every step that could make PostgreSQL writable calls this immediately before. It waits until
    /// the guard process and a required watchdog are armed.
    pub fn may_become_writable(&self) -> Outcome<()> {
        self.may_be_writable()?;
        if let Some(guarded) = &self.guarded {
            self.await_guard(guarded)?;
        }
        if let Some(watchdog) = &self.watchdog {
            self.await_watchdog(watchdog)?;
        }
        self.may_be_writable()
    }
    /// An operation calls this repeatedly while PostgreSQL is becoming writable. If the guard
    /// process dies meanwhile, pgherd replaces it. The server keeps running, because pgherd itself
    /// still monitors it.
    pub fn may_be_writable(&self) -> Outcome<()> {
        self.check_cancelled()?;
        if self.too_late() {
            Err(OperationError::TooLate)
        } else {
            Ok(())
        }
    }

    fn await_guard(&self, guarded: &GuardedUntil) -> Outcome<()> {
        let deadline = pgherd_clock::boottime() + GUARD_TIMEOUT;
        while !guarded.armed() {
            if pgherd_clock::boottime() >= deadline {
                bail!(
                    "PostgreSQL must not become writable, because the guard process was not armed \
                     within 1 s",
                    hint = "see the pgherd log and guard.log in the state directory"
                );
            }
            std::thread::sleep(GUARD_POLL_INTERVAL);
        }
        Ok(())
    }

    fn await_watchdog(&self, watchdog: &WatchdogGate) -> Outcome<()> {
        let deadline = pgherd_clock::boottime() + GUARD_TIMEOUT;
        loop {
            if let Some(verdict) = watchdog.verdict() {
                return verdict;
            }
            if pgherd_clock::boottime() >= deadline {
                bail!(
                    "the required watchdog was not armed within 1 s",
                    hint = "see the pgherd log"
                );
            }
            std::thread::sleep(GUARD_POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passed_fence_deadline_refuses_and_the_deadline_only_moves_forward() {
        let past = OperationControl::new(Some(Instant::from_millis(1)));
        assert_eq!(past.may_become_writable(), Err(OperationError::TooLate));
        past.extend(Instant::from_millis(u64::MAX - 1));
        assert_eq!(past.may_become_writable(), Ok(()));
        past.extend(Instant::from_millis(1));
        assert_eq!(past.may_become_writable(), Ok(()));
        past.cancel();
        assert_eq!(past.may_become_writable(), Err(OperationError::Cancelled));
    }

    #[test]
    fn without_a_required_watchdog_nothing_becomes_writable() {
        let gate = WatchdogGate::default();
        let control = OperationControl::new(None).watched_by(Some(gate.clone()));
        let refused = control.may_become_writable().unwrap_err();
        assert!(refused.to_string().contains("armed"), "{refused}");
        gate.shut(&"no such device".into());
        let refused = control.may_become_writable().unwrap_err();
        assert!(refused.to_string().contains("watchdog"), "{refused}");
        assert!(refused.to_string().contains("no such device"), "{refused}");
        gate.open();
        assert_eq!(control.may_become_writable(), Ok(()));
        gate.forget();
        assert!(control.may_become_writable().is_err());
    }

    #[test]
    fn an_unarmed_guard_blocks_becoming_writable_but_not_a_transition_in_progress() {
        let guarded = GuardedUntil::default();
        let control = OperationControl::new(None).guarded_by(Some(guarded.clone()));
        let later = pgherd_clock::boottime() + Duration::from_secs(3600);
        guarded.limit(Some(later));
        let refused = control.may_become_writable().unwrap_err();
        assert!(refused.to_string().contains("guard"), "{refused}");
        assert_eq!(control.may_be_writable(), Ok(()));
        // The guard is armed while the operation waits for it.
        let taken = std::thread::scope(|threads| {
            let waiting = threads.spawn(|| control.may_become_writable());
            guarded.set(Some(later));
            waiting.join().unwrap()
        });
        // On a busy machine the wait may already have timed out.
        assert_eq!(taken.or_else(|_| control.may_become_writable()), Ok(()));
        guarded.limit(None);
        assert!(!guarded.armed());
    }
}
