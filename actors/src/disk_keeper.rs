//! Checks the file systems of the data directory and WAL, and reports their state to the
//! coordinator and the log. This task does no disk I/O itself, because the probe threads may hang.

use actix::prelude::Recipient;
use arc_swap::ArcSwap;
use pgherd_clock::Cadence;
use pgherd_disks::Disks;
use pgherd_log_once::LogOnce;
use pgherd_messages::coordinator::DisksChanged;
use pgherd_postgres::Postgres;
use pgherd_process::task;
use pgherd_types::{Disk, DiskTrouble, DiskUse, NodeStatus, Settings, log_warning};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum interval between checks of healthy disks.
const HEALTHY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum interval while a disk is unhealthy or its state is unknown.
const UNHEALTHY_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Starts the task and its threads, which exit with the coordinator. Requires a running actix
/// system.
pub fn start(
    server: &Postgres,
    status: Arc<ArcSwap<NodeStatus>>,
    cadence: Cadence,
    to: Recipient<DisksChanged>,
) {
    let keeper = Keeper {
        to,
        status,
        reported: Vec::new(),
        troubles: BTreeMap::new(),
    };
    match Disks::watch(
        &server.options().data_dir,
        server.state_dir().path(),
        cadence,
    ) {
        Ok(disks) => drop(task::spawn(keeper.keep(disks))),
        Err(e) => log::error!(
            "could not start the disk check threads: {e}; full disks will not be reported"
        ),
    }
}

struct Keeper {
    to: Recipient<DisksChanged>,
    /// Provides the current settings.
    status: Arc<ArcSwap<NodeStatus>>,
    reported: Vec<Disk>,
    troubles: BTreeMap<DiskUse, LogOnce<DiskTrouble>>,
}

impl Keeper {
    async fn keep(mut self, mut disks: Disks) {
        while self.to.connected() {
            let interval = interval(&self.status.load().settings, &self.reported);
            let found = disks.next_check(interval).await;
            self.log(&found);
            self.report(found);
        }
    }

    fn report(&mut self, found: Vec<Disk>) {
        if found != self.reported && crate::mailbox::try_send(&self.to, DisksChanged(found.clone()))
        {
            self.reported = found;
        }
    }

    /// Logs each kind of problem once, and the recovery once.
    fn log(&mut self, found: &[Disk]) {
        for disk in found {
            let logged = self.troubles.entry(disk.holds).or_default();
            match disk.trouble() {
                Some((kind, text)) if logged.is_new(&kind) => {
                    let effect = match kind {
                        DiskTrouble::Silent => "; commits may hang",
                        _ => "",
                    };
                    log_warning!("{text}{effect}", hint = "{}", hint(kind));
                }
                None if logged.resolve() => {
                    log::info!("the disk of {} is healthy again", disk.holds.directory())
                }
                _ => {}
            }
        }
    }
}

/// The interval between checks. A stall is measured from the last check before it, so it may be
/// overestimated by one interval. The remaining lease compensates: with the default margin more
/// than a third of it is left when renewals stop.
///
/// In a synchronous mode a failover waits neither for the lease nor, on a full disk, for the
/// timeout. The checks are then frequent, and an error is confirmed before the failover.
fn interval(settings: &Settings, disks: &[Disk]) -> Duration {
    if settings.fails_over_on_full_disk() {
        return match disks.iter().any(Disk::is_full) {
            true => settings.disk_full_timeout() / 3,
            false => CHECK_INTERVAL_MIN,
        };
    }
    let is_healthy = !disks.is_empty() && disks.iter().all(|disk| disk.trouble().is_none());
    let longest = if is_healthy {
        HEALTHY_CHECK_INTERVAL
    } else {
        UNHEALTHY_CHECK_INTERVAL
    };
    if settings.disk_stall_timeout.is_zero() {
        return longest;
    }
    (settings.disk_stall_timeout.min(settings.ttl) / 3).clamp(CHECK_INTERVAL_MIN, longest)
}

fn hint(trouble: DiskTrouble) -> &'static str {
    match trouble {
        DiskTrouble::Short => {
            "free disk space or inodes (df -h, df -i) before PostgreSQL runs out of them"
        }
        DiskTrouble::Full => "free disk space or inodes (df -h, df -i), or raise the quota",
        DiskTrouble::Failing => {
            "check the kernel log for device errors and for a file system that was shut \
             down or remounted read-only"
        }
        DiskTrouble::Silent => "check the storage",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::Instant;

    fn interval_s(ttl_s: u64, timeout_s: u64, disks: &[Disk]) -> u64 {
        let settings = Settings {
            ttl: Duration::from_secs(ttl_s),
            disk_stall_timeout: Duration::from_secs(timeout_s),
            ..Settings::default()
        };
        interval(&settings, disks).as_secs()
    }

    #[test]
    fn three_checks_fit_into_the_timeout_and_into_the_lease() {
        let healthy = [Disk::default()];
        assert_eq!(interval_s(30, 30, &healthy), 10);
        assert_eq!(interval_s(30, 12, &healthy), 4);
        assert_eq!(interval_s(6, 30, &healthy), 2);
        assert_eq!(interval_s(30, 1, &healthy), 1);
        assert_eq!(interval_s(300, 300, &healthy), 10);
        assert_eq!(interval_s(6, 0, &healthy), 10, "only warnings are wanted");
    }

    #[test]
    fn a_synchronous_mode_checks_every_second() {
        let mut settings = Settings::default();
        settings.sync.mode = pgherd_types::SyncMode::On;
        assert_eq!(interval(&settings, &[Disk::default()]).as_secs(), 1);
    }

    #[test]
    fn an_unhealthy_or_unknown_disk_is_checked_more_often() {
        let stalled = Disk {
            unresponsive_from: Some(Instant::default()),
            ..Disk::default()
        };
        assert_eq!(interval_s(30, 30, &[Disk::default(), stalled]), 3);
        assert_eq!(interval_s(30, 30, &[]), 3);
    }
}
