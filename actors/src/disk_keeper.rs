//! Checks the file systems of data and WAL, and reports to the coordinator and the log how they are. This task touches no disk itself:
//! the threads that write there may hang.

use actix::prelude::Recipient;
use arc_swap::ArcSwap;
use pgherd_clock::Cadence;
use pgherd_disks::Disks;
use pgherd_postgres::Postgres;
use pgherd_protocol::coordinator::DisksChanged;
use pgherd_types::{Disk, DiskTrouble, DiskUse, NodeStatus, Settings};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The longest time between two checks of disks that are in order.
const INTERVAL_IN_ORDER: Duration = Duration::from_secs(10);
/// The same while a disk is in trouble, or nothing is known about it.
const INTERVAL_IN_TROUBLE: Duration = Duration::from_secs(3);
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Starts the task and its threads. They end with the coordinator. Needs a running actix system.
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
        Ok(disks) => drop(actix_rt::spawn(keeper.keep(disks))),
        Err(e) => log::error!(
            "cannot start the threads that check the disks: {e}; a full disk is not reported"
        ),
    }
}

struct Keeper {
    to: Recipient<DisksChanged>,
    /// Has the settings in force.
    status: Arc<ArcSwap<NodeStatus>>,
    reported: Vec<Disk>,
    /// What was logged last.
    troubles: BTreeMap<DiskUse, DiskTrouble>,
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

    /// Once for each kind of trouble, and once at its end.
    fn log(&mut self, found: &[Disk]) {
        for disk in found {
            let trouble = disk.trouble();
            let kind = trouble.as_ref().map(|(kind, _)| *kind);
            if kind == self.troubles.get(&disk.holds).copied() {
                continue;
            }
            match trouble {
                Some((kind, text)) => {
                    log::warn!("{text}; {}", advice(kind));
                    self.troubles.insert(disk.holds, kind);
                }
                None => {
                    log::info!("the disk of {} is in order again", disk.holds.directory());
                    self.troubles.remove(&disk.holds);
                }
            }
        }
    }
}

/// The time between two checks. A silence is timed from the last check before it, so it may be shorter by one interval than it seems.
/// The rest of the lease makes up for that: with the default margin more than a third of it is left when the renewals stop.
fn interval(settings: &Settings, disks: &[Disk]) -> Duration {
    let is_in_order = !disks.is_empty() && disks.iter().all(|disk| disk.trouble().is_none());
    let longest = if is_in_order {
        INTERVAL_IN_ORDER
    } else {
        INTERVAL_IN_TROUBLE
    };
    if settings.disk_stall_timeout.is_zero() {
        return longest;
    }
    (settings.disk_stall_timeout.min(settings.ttl) / 3).clamp(INTERVAL_MIN, longest)
}

fn advice(trouble: DiskTrouble) -> &'static str {
    match trouble {
        DiskTrouble::Short => "make room there: without it PostgreSQL cannot write",
        DiskTrouble::Full => "make room there: PostgreSQL cannot write until then",
        DiskTrouble::Failing => {
            "check the device, and whether its file system has become read-only"
        }
        DiskTrouble::Silent => "check the storage: commits may hang",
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
        let in_order = [Disk::default()];
        assert_eq!(interval_s(30, 30, &in_order), 10);
        assert_eq!(interval_s(30, 12, &in_order), 4);
        assert_eq!(interval_s(6, 30, &in_order), 2);
        assert_eq!(interval_s(30, 1, &in_order), 1);
        assert_eq!(interval_s(300, 300, &in_order), 10);
        assert_eq!(interval_s(6, 0, &in_order), 10, "only warnings are wanted");
    }

    #[test]
    fn a_disk_in_trouble_or_an_unknown_one_is_checked_more_often() {
        let silent = Disk {
            silent_since: Some(Instant::default()),
            ..Disk::default()
        };
        assert_eq!(interval_s(30, 30, &[Disk::default(), silent]), 3);
        assert_eq!(interval_s(30, 30, &[]), 3);
    }
}
