//! Distinguishes a slow server from a stuck one while it cannot be queried, by the CPU time and the
//! disk waits of the processes that have to do the work. Hung disks are detected separately.

use crate::server::Postgres;
use parking_lot::Mutex;
use pgherd_clock::boottime;
use pgherd_postmaster::{Postmaster, checkpointer, startup_process};
use pgherd_process::task::spawn_blocking;
use pgherd_process::{Stat, descendants};
use pgherd_state_file::names;
use pgherd_types::postgres::ControlState;
use pgherd_types::{DataDirectory, Instant, Server};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// An idle process is charged a single clock tick now and then.
const ACTIVE_TICKS_MIN: u64 = 2;

#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<Mutex<Sample>>);

#[derive(Debug, Default)]
struct Sample {
    cpu_ticks: BTreeMap<i32, u64>,
    active_at: Option<Instant>,
}

#[derive(Clone, Copy)]
enum Work {
    Recovery,
    Promotion,
    ShutdownCheckpoint,
    Any,
}

impl Activity {
    /// When the server was last seen working.
    pub async fn observe(
        &self,
        server: &Postgres,
        postmaster: Option<Postmaster>,
        data: &DataDirectory,
        state: &Server,
    ) -> Option<Instant> {
        let writes_checkpoint =
            matches!(data, DataDirectory::Present(it) if it.state == ControlState::ShuttingDown);
        let work = match state {
            Server::Starting => Work::Recovery,
            Server::Stopping if writes_checkpoint => Work::ShutdownCheckpoint,
            Server::Unresponsive(_) => Work::Any,
            Server::Running(it) | Server::Refusing(it) | Server::WarmStandby(it)
                if it.in_recovery =>
            {
                Work::Promotion
            }
            _ => return None,
        };
        let (last, postmaster) = (self.0.clone(), postmaster?);
        let promotion_marker = server.state.path().join(names::PROMOTING);
        let has_verified_wal = server
            .findings
            .has_verified_wal
            .swap(false, Ordering::Relaxed);
        let sample = move || {
            let mut last = last.lock();
            if has_verified_wal {
                last.active_at = Some(boottime());
            }
            let workers = match work {
                Work::Promotion if !promotion_marker.exists() => Vec::new(),
                Work::Recovery | Work::Promotion => recovery_processes(&postmaster),
                Work::ShutdownCheckpoint => Vec::from_iter(checkpointer(&postmaster)),
                Work::Any => descendants(postmaster.pid),
            };
            last.update(workers)
        };
        spawn_blocking(sample).await.ok()?
    }
}

/// The postmaster works only until recovery begins. Afterwards it merely rejects clients.
fn recovery_processes(postmaster: &Postmaster) -> Vec<i32> {
    let Some(startup) = startup_process(postmaster) else {
        return vec![postmaster.pid];
    };
    let mut processes = descendants(startup);
    processes.push(startup);
    processes.extend(checkpointer(postmaster));
    processes
}

impl Sample {
    fn update(&mut self, workers: Vec<i32>) -> Option<Instant> {
        let before = std::mem::take(&mut self.cpu_ticks);
        let (mut ticks, mut waits_for_disk) = (0, false);
        for pid in workers {
            let Some(stat) = Stat::read(pid) else {
                continue;
            };
            ticks += before
                .get(&pid)
                .map_or(0, |it| stat.cpu_ticks.saturating_sub(*it));
            waits_for_disk |= stat.waits_for_disk;
            self.cpu_ticks.insert(pid, stat.cpu_ticks);
        }
        if ticks >= ACTIVE_TICKS_MIN || waits_for_disk {
            self.active_at = Some(boottime());
        }
        self.active_at
    }
}
