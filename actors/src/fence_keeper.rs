//! The fence stops PostgreSQL when its lease was not renewed in time, whatever the actors are
//! doing. It is an operating-system thread, and waits on the boot-time clock. So a machine that was
//! suspended beyond the deadline stops PostgreSQL first of all when it wakes up.
//!
//! Every deadline also goes to the guard process, which outlives this process and stops PostgreSQL
//! if nobody else does. The watchdog device belongs to this thread, too: it is armed together with
//! the fence, and kept alive when the lease is renewed.
//!
//! A second thread writes the lease record beside the data directory, for the agent that starts
//! after this one. It is separate, because a disk may hang and the fence must not.

mod watchdog_keeper;

pub use watchdog_keeper::Watch;

use crate::shared::Shared;
use actix::prelude::Recipient;
use pgherd_clock::Alarm;
use pgherd_guard::{GuardProgram, Link};
use pgherd_postgres::{Fencer, GuardedUntil, WatchdogGate};
use pgherd_protocol::coordinator::WatchdogChecked;
use pgherd_types::{FenceDue, FenceOrder, Instant, LeaseGrant, LeaseId};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use watchdog_keeper::{SharedListener, WatchdogKeeper};

const KILL_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause between two attempts to kill PostgreSQL.
const KILL_AGAIN: Duration = Duration::from_millis(50);
/// Pause between two attempts to write the lease record.
const RECORD_AGAIN: Duration = Duration::from_secs(1);

/// What the next agent must know if this process dies.
#[derive(Copy, Clone, PartialEq, Eq)]
struct Record {
    promise: Option<LeaseGrant>,
    paused: bool,
    /// PostgreSQL runs, and no agent has managed it yet.
    unmanaged: bool,
}

/// Files beside the lease record.
const PAUSED: &str = "paused";
const UNMANAGED: &str = "unmanaged";

/// The input of the fence thread.
#[derive(Copy, Clone, PartialEq, Eq)]
struct Standing {
    order: FenceOrder,
    /// The granted ttl of the lease behind the order. `None` until the first order of the
    /// coordinator.
    granted_ttl: Option<Option<Duration>>,
    /// The agent shuts down, and the guard process shall end with it.
    leaving: bool,
}

/// The coordinator's handle of the fence.
#[derive(Clone)]
pub struct FenceHandle {
    standing: Arc<Shared<Standing>>,
    record: Arc<Shared<Record>>,
    on_disk: watch::Receiver<Record>,
    guarded: Option<GuardedUntil>,
    watchdog_gate: Option<WatchdogGate>,
    watchdog_listener: SharedListener,
    dismissed: Arc<Mutex<Receiver<()>>>,
}

impl FenceHandle {
    /// Sets the deadline of the fence, and records the lease behind it.
    pub fn order(&self, order: FenceOrder, promise: Option<LeaseGrant>) {
        let granted_ttl = Some(promise.map(|promise| Duration::from_millis(promise.ttl_ms)));
        self.standing
            .change(|standing| (standing.order, standing.granted_ttl) = (order, granted_ttl));
        self.record.change(|record| record.promise = promise);
    }

    /// Waits until this lease is in the lease record, or with `None` until the record is removed.
    /// False after the timeout.
    pub fn when_recorded(
        &self,
        promise: Option<LeaseGrant>,
        timeout: Duration,
    ) -> impl Future<Output = bool> + use<> {
        let mut on_disk = self.on_disk.clone();
        async move {
            let recorded = on_disk.wait_for(|record| record.promise == promise);
            matches!(tokio::time::timeout(timeout, recorded).await, Ok(Ok(_)))
        }
    }

    /// Records whether maintenance mode is on. A restarted agent must know, because it must not
    /// stop a primary in maintenance mode.
    pub fn paused(&self, paused: bool) {
        self.record.change(|record| record.paused = paused);
    }

    /// Records whether no agent has managed PostgreSQL yet. A restarted agent must know, because it
    /// must not stop such a server.
    pub fn unmanaged(&self, unmanaged: bool) {
        self.record.change(|record| record.unmanaged = unmanaged);
    }

    /// The shutdown is complete: disarms the fence and ends the guard process. In maintenance mode
    /// the node keeps the leader key. Then the lease stays in the record, and the next agent takes
    /// it over.
    pub fn leave(&self, kept: Option<LeaseGrant>) {
        self.standing.set(Standing {
            order: FenceOrder::Disarmed,
            granted_ttl: Some(None),
            leaving: true,
        });
        self.record.change(|record| record.promise = kept);
    }

    /// Waits after `leave` until the guard process has ended. False after the timeout; the guard
    /// then ends by itself.
    pub fn wait_for_guard(&self, timeout: Duration) -> bool {
        self.dismissed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .recv_timeout(timeout)
            .is_ok()
    }

    /// Tells whether the guard process is armed. `None` if there is none.
    pub fn guarded(&self) -> Option<GuardedUntil> {
        self.guarded.clone()
    }

    /// Tells whether the watchdog is armed. `None` if it is not required.
    pub fn watchdog_gate(&self) -> Option<WatchdogGate> {
        self.watchdog_gate.clone()
    }

    /// Reports there whether a required watchdog can be used, now and whenever that changes.
    pub fn report_watchdog_to(&self, to: Recipient<WatchdogChecked>) {
        *self
            .watchdog_listener
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(to);
        self.standing.waker.wake();
    }
}

/// Starts the fence with the deadline of the recorded lease, and the guard process. The watchdog is
/// not touched before the first order of the coordinator.
pub fn start(
    fencer: Fencer,
    record_path: PathBuf,
    initial: FenceOrder,
    recorded: Option<LeaseGrant>,
    guard: Option<GuardProgram>,
    watch: Watch,
) -> std::io::Result<FenceHandle> {
    let (standing, alarm) = Shared::new(Standing {
        order: initial,
        granted_ttl: None,
        leaving: false,
    })?;
    let (paused, unmanaged) = (is_paused(&record_path), is_unmanaged(&record_path));
    let found = Record {
        promise: recorded,
        paused,
        unmanaged,
    };
    let (record, record_alarm) = Shared::new(found)?;
    let (written, on_disk) = watch::channel(found);
    let guarded = guard.is_some().then(GuardedUntil::default);
    let link = guard
        .zip(guarded.clone())
        .map(|(guard, by)| Link::new(guard, standing.waker.clone(), by));
    let (dismiss, dismissed) = sync_channel(1);
    let dismissed = Arc::new(Mutex::new(dismissed));
    let watchdog_listener = SharedListener::default();
    let watchdog = WatchdogKeeper::new(watch, watchdog_listener.clone());
    let handle = FenceHandle {
        standing: standing.clone(),
        record: record.clone(),
        on_disk,
        guarded,
        watchdog_gate: watchdog.gate(),
        watchdog_listener,
        dismissed,
    };
    let thread = |name: &str| {
        std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(256 << 10)
    };
    let mut fence = Fence {
        standing,
        alarm,
        fencer,
        stopped: false,
        survivors: Vec::new(),
        watchdog,
        link,
        dismiss,
    };
    thread("fence").spawn(move || fence.watch())?;
    thread("fence-record").spawn(move || keep(&record, &record_alarm, &record_path, &written))?;
    Ok(handle)
}

struct Fence {
    standing: Arc<Shared<Standing>>,
    alarm: Alarm,
    fencer: Fencer,
    /// The immediate stop was already sent.
    stopped: bool,
    /// Processes that did not end when they were killed. They wait for a disk, perhaps for long.
    survivors: Vec<i32>,
    watchdog: WatchdogKeeper,
    link: Option<Link>,
    dismiss: SyncSender<()>,
}

impl Fence {
    fn watch(&mut self) {
        loop {
            let standing = self.standing.get();
            let act_again_at = self.act(standing.order);
            let watch_again_at = standing.granted_ttl.and_then(|ttl| {
                self.watchdog
                    .tend(standing.order, ttl, pgherd_clock::boottime())
            });
            if standing.leaving {
                self.watchdog.leave();
            }
            let tend_again_at = self.tend(standing);
            let guard = self.link.as_ref().and_then(Link::fd);
            let until = act_again_at
                .into_iter()
                .chain(watch_again_at)
                .chain(tend_again_at)
                .min();
            if let Err(e) = self.alarm.wait_also(until, guard.as_slice()) {
                // Without a timer there is no fence. The guard process takes over, and the next
                // agent fences before anything else.
                log::error!(target: "critical", "the timer of the fence failed ({e}): pgherd aborts, and the guard process fences");
                log::logger().flush();
                std::process::abort();
            }
        }
    }

    /// Stops or kills PostgreSQL if that is due. Returns when to check again.
    fn act(&mut self, order: FenceOrder) -> Option<Instant> {
        let due = order.due(pgherd_clock::boottime());
        let stopped =
            std::mem::replace(&mut self.stopped, !matches!(due, FenceDue::Nothing { .. }));
        match due {
            FenceDue::Nothing { until } => {
                if until.is_some() {
                    self.fencer.prepare();
                }
                until
            }
            FenceDue::Stop { kill_at } => {
                if !stopped && self.fencer.stop_immediate() {
                    log::error!(target: "critical", "the lease was not renewed in time: stopped PostgreSQL immediately");
                }
                Some(kill_at)
            }
            FenceDue::Kill => {
                self.kill();
                Some(pgherd_clock::boottime() + KILL_AGAIN)
            }
        }
    }

    fn kill(&mut self) {
        if !self.fencer.anything_alive() {
            return;
        }
        match self.fencer.kill_all(KILL_TIMEOUT) {
            Ok(()) => {
                log::error!(target: "critical", "the lease was not renewed in time: killed PostgreSQL")
            }
            Err(e) if e.0 == self.survivors => {} // this was logged
            Err(e) => {
                log::error!(target: "critical", "processes {:?} of PostgreSQL survive SIGKILL; trying again", e.0);
                self.survivors = e.0;
            }
        }
    }

    /// Sends the order to the guard process. Returns when to check again. Never waits.
    fn tend(&mut self, Standing { order, leaving, .. }: Standing) -> Option<Instant> {
        let Some(link) = &mut self.link else {
            if leaving {
                let _ = self.dismiss.try_send(());
            }
            return None;
        };
        if !leaving || order != FenceOrder::Disarmed {
            return link.tend(order);
        }
        if link.dismiss() {
            let _ = self.dismiss.try_send(());
            return None;
        }
        link.tend_again_at()
    }
}

fn keep(shared: &Shared<Record>, alarm: &Alarm, path: &Path, written: &watch::Sender<Record>) {
    // On a full disk every attempt fails, and the log may be on that disk, too.
    let mut logged_error = None;
    loop {
        let wanted = shared.get();
        let mut again_at = None;
        if wanted != *written.borrow() {
            let marks = || {
                mark(path, PAUSED, wanted.paused)
                    .and_then(|()| mark(path, UNMANAGED, wanted.unmanaged))
            };
            match write_record(path, wanted.promise).and_then(|()| marks()) {
                Ok(()) => {
                    written.send_replace(wanted);
                    logged_error = None;
                }
                Err(e) => {
                    if logged_error.replace(e.kind()) != Some(e.kind()) {
                        let path = path.display();
                        log::error!(
                            "cannot write the lease record {path}: {e}; if pgherd restarts now, it stops PostgreSQL"
                        );
                    }
                    again_at = Some(pgherd_clock::boottime() + RECORD_AGAIN);
                }
            }
        }
        if let Err(e) = alarm.wait(again_at) {
            log::error!("the timer of the lease record failed: {e}; trying again");
            std::thread::sleep(RECORD_AGAIN);
        }
    }
}

/// One line: boot id, lease id, time when the renewal was sent (boot-time clock, ms), granted ttl
/// (ms), and the requested ttl (ms) if it is known.
fn write_record(path: &Path, promise: Option<LeaseGrant>) -> std::io::Result<()> {
    let Some(LeaseGrant {
        lease,
        sent_at,
        ttl_ms,
        asked_ttl_ms,
    }) = promise
    else {
        return match std::fs::remove_file(path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        };
    };
    let asked = asked_ttl_ms.map_or_else(String::new, |ms| format!(" {ms}"));
    let line = format!(
        "{} {} {} {ttl_ms}{asked}\n",
        pgherd_clock::boot_id(),
        lease.0,
        sent_at.as_millis()
    );
    // no fsync: the record must outlive this process, not this boot
    let fresh = path.with_extension("new");
    std::fs::write(&fresh, line)?;
    std::fs::rename(fresh, path)
}

fn mark(record_path: &Path, name: &str, wanted: bool) -> std::io::Result<()> {
    let marker = record_path.with_file_name(name);
    match wanted {
        true => std::fs::write(marker, ""),
        false => match std::fs::remove_file(marker) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        },
    }
}

/// Was maintenance mode on when the agent last ran?
pub fn is_paused(record_path: &Path) -> bool {
    record_path.with_file_name(PAUSED).exists()
}

/// Did the last agent leave a server that no agent has managed yet?
pub fn is_unmanaged(record_path: &Path) -> bool {
    record_path.with_file_name(UNMANAGED).exists()
}

/// Notes that no agent has managed this server yet. This must be the first file in the state
/// directory, because any other file would mean that an agent has managed the server.
pub fn note_unmanaged(record_path: &Path) -> std::io::Result<()> {
    mark(record_path, UNMANAGED, true)
}

/// The lease that an earlier agent recorded since the machine has booted.
pub fn read_record(path: &Path) -> Option<LeaseGrant> {
    let text = std::fs::read_to_string(path).ok()?;
    let mut words = text.split_whitespace();
    if words.next()? != pgherd_clock::boot_id() {
        return None;
    }
    let lease = LeaseId(words.next()?.parse().ok()?);
    let sent_at = Instant::from_millis(words.next()?.parse().ok()?);
    let ttl_ms = words.next()?.parse().ok()?;
    let asked_ttl_ms = words.next().and_then(|word| word.parse().ok());
    Some(LeaseGrant {
        lease,
        sent_at,
        ttl_ms,
        asked_ttl_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_this_boot_comes_back_and_others_do_not() {
        let path = std::env::temp_dir().join(format!("pgherd-record-{}", std::process::id()));
        let sent_at = Instant::from_millis(1234);
        for asked_ttl_ms in [None, Some(20_000)] {
            let promise = LeaseGrant {
                lease: LeaseId(-7),
                sent_at,
                ttl_ms: 30_000,
                asked_ttl_ms,
            };
            write_record(&path, Some(promise)).unwrap();
            assert_eq!(read_record(&path), Some(promise));
        }
        for damaged in [
            "",
            "another-boot 1 2 3",
            &format!("{} 1 x 3", pgherd_clock::boot_id()),
        ] {
            std::fs::write(&path, damaged).unwrap();
            assert_eq!(read_record(&path), None, "{damaged:?}");
        }
        write_record(&path, None).unwrap();
        write_record(&path, None).unwrap();
        assert!(!path.exists());
    }
}
