//! The fence stops PostgreSQL if the lease is not renewed in time, regardless of what the actors
//! are doing. It is an OS thread that waits on the boot-time clock, so a machine suspended past the
//! deadline stops PostgreSQL immediately on resume.
//!
//! Every deadline is also sent to the guard process, which outlives the agent and stops PostgreSQL
//! if the agent does not. This thread also owns the watchdog device, which is armed with the fence
//! and pinged at each lease renewal, and it suspends an isolated primary.
//!
//! A second thread writes the lease record next to the data directory, for the next agent. It is
//! separate because a hung disk must not block the fence.

mod stand_in;
mod watchdog_keeper;

pub use watchdog_keeper::Watch;

use crate::conditions::host::{GUARD_UNAVAILABLE, STATE_FILE_UNWRITABLE};
use crate::shared::Shared;
use actix::prelude::Recipient;
use parking_lot::Mutex;
use pgherd_clock::Alarm;
use pgherd_guard::{GuardProgram, Link, StandInConfigFile, StandInOrder};
use pgherd_messages::coordinator::WatchdogChecked;
use pgherd_postgres::WatchdogGate;
use pgherd_postmaster::{Fencer, GuardedUntil};
use pgherd_state_file::{StateFile, names};
use pgherd_types::{FenceDue, FenceOrder, Instant, LeaseGrant, LeaseId, NodeStatus, log_error};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use tokio::sync::watch;
use watchdog_keeper::{SharedListener, WatchdogKeeper};

const KILL_TIMEOUT: Duration = Duration::from_millis(200);
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const RECORD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What the next agent must know if this process dies.
#[derive(Copy, Clone, PartialEq, Eq)]
struct Record {
    leader_grant: Option<LeaseGrant>,
    paused: bool,
    /// PostgreSQL runs, and no agent has managed it yet.
    unmanaged: bool,
}

/// The input of the fence thread.
#[derive(Copy, Clone, PartialEq, Eq)]
struct FenceInput {
    order: FenceOrder,
    /// The granted ttl of the lease behind the order. `None` until the first order of the
    /// coordinator.
    granted_ttl: Option<Option<Duration>>,
    /// The agent is shutting down, and the guard process must exit with it.
    leaving: bool,
    stand_in: StandInOrder,
    suspends: bool,
}

/// The coordinator's handle of the fence.
#[derive(Clone)]
pub struct FenceHandle {
    input: Arc<Shared<FenceInput>>,
    record: Arc<Shared<Record>>,
    on_disk: watch::Receiver<Record>,
    guarded: Option<GuardedUntil>,
    watchdog_gate: Option<WatchdogGate>,
    watchdog_listener: SharedListener,
    dismissed: Arc<Mutex<Receiver<()>>>,
    stand_in_config: StandInConfigFile,
}

impl FenceHandle {
    /// Sets the deadline of the fence, and records the lease behind it.
    pub fn order(&self, order: FenceOrder, leader_grant: Option<LeaseGrant>) {
        let granted_ttl =
            Some(leader_grant.map(|leader_grant| Duration::from_millis(leader_grant.ttl_ms)));
        self.input
            .change(|input| (input.order, input.granted_ttl) = (order, granted_ttl));
        self.record
            .change(|record| record.leader_grant = leader_grant);
    }

    /// Suspends or resumes the processes of PostgreSQL. The deadline applies in either state.
    pub fn suspend_postgres(&self, suspends: bool) {
        self.input.change(|input| input.suspends = suspends);
    }

    /// Waits until this lease is in the lease record, or with `None` until the record is removed.
    /// False after the timeout.
    pub fn when_recorded(
        &self,
        leader_grant: Option<LeaseGrant>,
        timeout: Duration,
    ) -> impl Future<Output = bool> + use<> {
        let mut on_disk = self.on_disk.clone();
        async move {
            let recorded = on_disk.wait_for(|record| record.leader_grant == leader_grant);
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

    /// Sets the configuration of a stand-in that starts after this agent has died.
    pub fn configure_stand_in(&self, config: &[u8]) -> std::io::Result<()> {
        self.stand_in_config.replace(config)?;
        self.input.waker.wake();
        Ok(())
    }

    /// Tells the guard process to stop the previous agent's stand-in, without waiting for that.
    pub fn stop_stand_in(&self) {
        self.input
            .change(|input| input.stand_in = StandInOrder::Off);
    }

    /// Allows a stand-in for as long as this status passes the primary's health checks.
    pub fn published(&self, status: &NodeStatus) {
        let order = stand_in::order(status);
        self.input.change(|input| input.stand_in = order);
    }

    /// True if the fence has a deadline. At startup, this means that a primary is being adopted.
    pub fn is_armed(&self) -> bool {
        self.input.get().order != FenceOrder::Disarmed
    }

    /// Completes the shutdown: disarms the fence and terminates the guard process. In maintenance
    /// mode the node keeps the leader lock, so the lease stays recorded for the next agent to
    /// adopt.
    pub fn leave(&self, kept: Option<LeaseGrant>) {
        self.input.set(FenceInput {
            order: FenceOrder::Disarmed,
            granted_ttl: Some(None),
            leaving: true,
            stand_in: StandInOrder::Off,
            suspends: false,
        });
        self.record.change(|record| record.leader_grant = kept);
    }

    /// Waits after `leave` for the guard process to exit. Returns false on timeout; the guard then
    /// exits on its own.
    pub fn wait_for_guard(&self, timeout: Duration) -> bool {
        self.dismissed.lock().recv_timeout(timeout).is_ok()
    }

    /// Whether the guard process is armed. `None` if there is no guard process.
    pub fn guarded(&self) -> Option<GuardedUntil> {
        self.guarded.clone()
    }

    /// Whether the watchdog is armed. `None` if it is not required.
    pub fn watchdog_gate(&self) -> Option<WatchdogGate> {
        self.watchdog_gate.clone()
    }

    /// Reports to `to` whether a required watchdog is usable, now and after every change.
    pub fn report_watchdog_to(&self, to: Recipient<WatchdogChecked>) {
        *self.watchdog_listener.lock() = Some(to);
        self.input.waker.wake();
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
    let (input, alarm) = Shared::new(FenceInput {
        order: initial,
        granted_ttl: None,
        leaving: false,
        stand_in: StandInOrder::Keep,
        suspends: false,
    })?;
    let (paused, unmanaged) = (is_paused(&record_path), is_unmanaged(&record_path));
    let found = Record {
        leader_grant: recorded,
        paused,
        unmanaged,
    };
    let (record, record_alarm) = Shared::new(found)?;
    let (written, on_disk) = watch::channel(found);
    let guarded = guard.is_some().then(GuardedUntil::default);
    let stand_in_config = StandInConfigFile::default();
    let link = guard
        .zip(guarded.clone())
        .map(|(guard, by)| Link::new(guard, input.waker.clone(), by, stand_in_config.clone()));
    let (dismiss, dismissed) = sync_channel(1);
    let dismissed = Arc::new(Mutex::new(dismissed));
    let watchdog_listener = SharedListener::default();
    let watchdog = WatchdogKeeper::new(watch, watchdog_listener.clone());
    let handle = FenceHandle {
        input: input.clone(),
        record: record.clone(),
        on_disk,
        guarded,
        watchdog_gate: watchdog.gate(),
        watchdog_listener,
        dismissed,
        stand_in_config,
    };
    let thread = |name: &str| {
        std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(256 << 10)
    };
    let mut fence = Fence {
        input,
        alarm,
        fencer,
        stopped: false,
        is_suspended: false,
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
    input: Arc<Shared<FenceInput>>,
    alarm: Alarm,
    fencer: Fencer,
    /// The immediate stop was already sent.
    stopped: bool,
    is_suspended: bool,
    /// Processes that survived SIGKILL. They are blocked in disk I/O, possibly for a long time.
    survivors: Vec<i32>,
    watchdog: WatchdogKeeper,
    link: Option<Link>,
    dismiss: SyncSender<()>,
}

impl Fence {
    fn watch(&mut self) {
        loop {
            let input = self.input.get();
            let act_again_at = self.act(input.order);
            self.set_suspended(input.suspends);
            let watch_again_at = input.granted_ttl.and_then(|ttl| {
                self.watchdog
                    .tend(input.order, ttl, pgherd_clock::boottime())
            });
            if input.leaving {
                self.watchdog.leave();
            }
            let tend_again_at = self.tend(input);
            let guard = self.link.as_ref().and_then(Link::fd);
            let until = act_again_at
                .into_iter()
                .chain(watch_again_at)
                .chain(tend_again_at)
                .min();
            if let Err(e) = self.alarm.wait_also(until, guard.as_slice()) {
                // Without a timer there is no fence. The guard process takes over, and the next
                // agent fences before anything else.
                log_error!(
                    target: "critical",
                    "the fence timer failed: {e}; aborting, and the guard process will fence \
                     PostgreSQL",
                    hint = "check the open files limit"
                );
                log::logger().flush();
                std::process::abort();
            }
        }
    }

    /// Stops or kills PostgreSQL if that is due. Returns when to check again.
    fn act(&mut self, order: FenceOrder) -> Option<Instant> {
        self.fencer.expect_exit_from(match order {
            FenceOrder::Armed { stop_at, .. } => Some(stop_at),
            FenceOrder::Disarmed => None,
        });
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
                    log::error!(target: "critical", "the leader lock was lost or is about to expire: stopped PostgreSQL immediately");
                }
                Some(kill_at)
            }
            FenceDue::Kill => {
                self.kill();
                Some(pgherd_clock::boottime() + KILL_RETRY_INTERVAL)
            }
        }
    }

    fn set_suspended(&mut self, suspends: bool) {
        match (
            std::mem::replace(&mut self.is_suspended, suspends),
            suspends,
        ) {
            (false, true) if self.fencer.suspend() => log::warn!(
                "suspended PostgreSQL because this primary is isolated; sessions stay open"
            ),
            (true, false) if self.fencer.resume() => log::info!("resumed PostgreSQL"),
            _ => {}
        }
    }

    fn kill(&mut self) {
        if !self.fencer.anything_alive() {
            return;
        }
        match self.fencer.kill_all(KILL_TIMEOUT) {
            Ok(()) => {
                log::error!(target: "critical", "the leader lock was lost or is about to expire: killed PostgreSQL")
            }
            Err(e) if e.0 == self.survivors => {} // already logged
            Err(e) => {
                log_error!(
                    target: "critical",
                    "PostgreSQL processes {:?} survived SIGKILL; retrying",
                    e.0,
                    hint = "check for hung storage, or reset the host"
                );
                self.survivors = e.0;
            }
        }
    }

    /// Sends the order to the guard process. Returns when to check again. Never waits.
    fn tend(
        &mut self,
        FenceInput {
            order,
            leaving,
            stand_in,
            ..
        }: FenceInput,
    ) -> Option<Instant> {
        let Some(link) = &mut self.link else {
            if leaving {
                let _ = self.dismiss.try_send(());
            }
            return None;
        };
        if !leaving || order != FenceOrder::Disarmed {
            let was_unavailable = link.is_unavailable();
            let again_at = link.tend(order, stand_in);
            // The fence thread avoids the lock of the registry unless there is a change.
            if link.is_unavailable() != was_unavailable {
                GUARD_UNAVAILABLE.set(link.is_unavailable().then_some(
                    "the guard process is unavailable, so this node cannot be promoted, and is not \
                     fenced if the agent dies",
                ));
            }
            return again_at;
        }
        if link.dismiss() {
            let _ = self.dismiss.try_send(());
            return None;
        }
        link.tend_again_at()
    }
}

fn keep(shared: &Shared<Record>, alarm: &Alarm, path: &Path, written: &watch::Sender<Record>) {
    loop {
        let wanted = shared.get();
        let mut failure = None;
        if wanted != *written.borrow() {
            let marks = || {
                mark(path, names::PAUSED, wanted.paused)
                    .and_then(|()| mark(path, names::UNMANAGED, wanted.unmanaged))
            };
            match write_record(path, wanted.leader_grant).and_then(|()| marks()) {
                Ok(()) => {
                    written.send_replace(wanted);
                }
                Err(e) => {
                    failure = Some(format!(
                        "could not write the lease record {}: {e}; if pgherd restarts now, it will \
                         stop PostgreSQL",
                        path.display()
                    ));
                }
            }
        }
        let again_at = failure
            .is_some()
            .then(|| pgherd_clock::boottime() + RECORD_RETRY_INTERVAL);
        STATE_FILE_UNWRITABLE.set_for("lease", failure);
        if let Err(e) = alarm.wait(again_at) {
            log_error!(
                "the lease record timer failed: {e}; retrying",
                hint = "check the open files limit"
            );
            std::thread::sleep(RECORD_RETRY_INTERVAL);
        }
    }
}

/// One line: boot id, lease id, time when the renewal was sent (boot-time clock, ms), granted ttl
/// (ms), the requested ttl (ms) if it is known, and the identity of the directory.
fn write_record(path: &Path, leader_grant: Option<LeaseGrant>) -> std::io::Result<()> {
    // The record must outlive this process, not this boot.
    let file = StateFile::unsynced(path);
    let Some(LeaseGrant {
        lease,
        sent_at,
        ttl_ms,
        requested_ttl_ms,
    }) = leader_grant
    else {
        return file.remove();
    };
    let asked = requested_ttl_ms.map_or_else(String::new, |ms| format!(" {ms}"));
    let line = format!(
        "{} {} {} {ttl_ms}{asked} {}\n",
        pgherd_clock::boot_id(),
        lease,
        sent_at.as_millis(),
        directory_identity(path)?
    );
    file.write(line)
}

/// Device and inode of a record's directory. Containers on one host share the boot id, so only this
/// keeps an agent on a copy of the volume from taking the records of the running original for its own.
pub(crate) fn directory_identity(record_path: &Path) -> std::io::Result<String> {
    let directory = std::fs::metadata(record_path.with_file_name("."))?;
    Ok(format!("{}:{}", directory.dev(), directory.ino()))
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

/// True if maintenance mode was on when the agent last ran.
pub fn is_paused(record_path: &Path) -> bool {
    record_path.with_file_name(names::PAUSED).exists()
}

/// True if the previous agent left a server that no agent has managed yet.
pub fn is_unmanaged(record_path: &Path) -> bool {
    record_path.with_file_name(names::UNMANAGED).exists()
}

/// Notes that no agent has managed this server yet. This must be the first file in the state
/// directory, because any other file would mean that an agent has managed the server.
pub fn note_unmanaged(record_path: &Path) -> std::io::Result<()> {
    mark(record_path, names::UNMANAGED, true)
}

/// The lease that an earlier agent recorded in this directory since the machine has booted.
pub fn read_record(path: &Path) -> Option<LeaseGrant> {
    let text = std::fs::read_to_string(path).ok()?;
    let mut words = text.split_whitespace();
    if words.next()? != pgherd_clock::boot_id() {
        return None;
    }
    // Older agents did not record the directory.
    let written_in = words.clone().last().filter(|word| word.contains(':'));
    if written_in.is_some_and(|it| directory_identity(path).is_ok_and(|own| own != it)) {
        return None;
    }
    let lease = words.next()?.parse::<LeaseId>().ok()?;
    let sent_at = Instant::from_millis(words.next()?.parse().ok()?);
    let ttl_ms = words.next()?.parse().ok()?;
    let requested_ttl_ms = words.next().and_then(|word| word.parse().ok());
    Some(LeaseGrant {
        lease,
        sent_at,
        ttl_ms,
        requested_ttl_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_record_of_this_boot_is_read_back() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("file");
        let sent_at = Instant::from_millis(1234);
        for requested_ttl_ms in [None, Some(20_000)] {
            let leader_grant = LeaseGrant {
                lease: LeaseId::new(-7),
                sent_at,
                ttl_ms: 30_000,
                requested_ttl_ms,
            };
            write_record(&path, Some(leader_grant)).unwrap();
            assert_eq!(read_record(&path), Some(leader_grant));
        }
        let older = format!("{} 1 2 3 4", pgherd_clock::boot_id());
        std::fs::write(&path, &older).unwrap();
        assert_eq!(read_record(&path).map(|it| it.ttl_ms), Some(3));
        for damaged in [
            &format!("{older} 0:0"), // a copy of another directory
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
