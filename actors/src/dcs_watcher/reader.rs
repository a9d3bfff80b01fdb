//! Reads the cluster from etcd and sends it to the coordinator. Only one reading runs at a time.
//! Changes that are reported during a reading cause one more, so a burst of changes costs two
//! readings. While etcd fails, the reading is repeated.
//!
//! A member that only reports a new WAL position is no reason to read. Each member does so once per
//! `loop_wait`, and if all members read each time, the readings would grow with the square of the
//! members. The next regular reading shows the positions.

use crate::mailbox::{send, try_send};
use actix::prelude::*;
use pgherd_clock::{Cadence, boottime, left_until};
use pgherd_dcs::{Complaint, Dcs, Reading};
use pgherd_protocol::coordinator::{ClusterObserved, DcsLost};
use pgherd_protocol::dcs_watcher::ChangeTimes;
use pgherd_types::{Cluster, DcsError, Instant};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Pause after a failed reading: it doubles from the first to the second value.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// How often an outage is reported, and how long the watch may take to report a change.
const SECOND: Duration = Duration::from_secs(1);

pub(super) struct Reader {
    dcs: Rc<dyn Dcs>,
    observed: Recipient<ClusterObserved>,
    lost: Recipient<DcsLost>,
    times: Cell<ChangeTimes>,
    cadence: RefCell<Cadence>,
    wake: Notify,
    /// Read at least up to this revision.
    wanted: Cell<i64>,
    wanted_anyhow: Cell<bool>,
    /// The revision of the last reading.
    revision: Cell<i64>,
    /// The newest revision that the watch has reported.
    heard: Cell<i64>,
    /// A revision that the watch has not reported within a second.
    overdue: Cell<i64>,
    overdue_check: Cell<bool>,
    missed_change: Rc<Notify>,
    /// The cluster, and when it is to be published again even if it has not changed.
    published: RefCell<Option<(Arc<Cluster>, Instant)>>,
    reported: RefCell<BTreeMap<String, i64>>,
}

/// An outage of etcd.
struct Outage {
    since: Instant,
    told_at: Instant,
    pause: Duration,
}

impl Reader {
    pub fn new(
        dcs: Rc<dyn Dcs>,
        times: ChangeTimes,
        observed: Recipient<ClusterObserved>,
        lost: Recipient<DcsLost>,
    ) -> Self {
        Self {
            dcs,
            observed,
            lost,
            times: Cell::new(times),
            cadence: RefCell::default(),
            wake: Notify::new(),
            wanted: Cell::new(0),
            wanted_anyhow: Cell::new(false),
            revision: Cell::new(0),
            heard: Cell::new(0),
            overdue: Cell::new(0),
            overdue_check: Cell::new(false),
            missed_change: Rc::new(Notify::new()),
            published: RefCell::new(None),
            reported: RefCell::new(BTreeMap::new()),
        }
    }

    /// The cluster as it was last published.
    pub fn last(&self) -> Option<Arc<Cluster>> {
        self.published
            .borrow()
            .as_ref()
            .map(|(cluster, _)| cluster.clone())
    }

    /// Notified when the watch missed a change.
    pub fn missed_change(&self) -> Rc<Notify> {
        self.missed_change.clone()
    }

    pub fn follow(&self, cadence: Cadence) {
        self.cadence.replace(cadence);
    }

    /// The lease is being renewed. Later readings come together with the renewals.
    pub fn renewing(&self) {
        let loop_wait = self.times.get().loop_wait;
        self.cadence.borrow().renewing(loop_wait, boottime());
    }

    pub fn change_times(&self, times: ChangeTimes) {
        let before = self.times.replace(times);
        if let Some((_, due_at)) = &mut *self.published.borrow_mut() {
            *due_at = (*due_at + times.loop_wait).minus(before.loop_wait);
        }
        self.request_reading();
    }

    /// Requests a reading that includes this revision.
    pub fn request_revision(&self, revision: i64) {
        if revision > self.revision.get() {
            self.wanted.set(self.wanted.get().max(revision));
            self.wake.notify_one();
        }
    }

    /// Requests a reading.
    pub fn request_reading(&self) {
        self.wanted_anyhow.set(true);
        self.wake.notify_one();
    }

    /// The watch has reported this revision.
    pub fn heard(&self, revision: i64) {
        self.heard.set(revision);
    }

    /// etcd has this revision, perhaps because of keys of other clusters. If neither a reading nor
    /// the watch reaches it within a second, the watch may have missed a change, so the cluster is
    /// read.
    pub fn saw_revision(self: &Rc<Self>, revision: i64) {
        if self.knows_of(revision) || self.overdue_check.replace(true) {
            return;
        }
        let reader = self.clone();
        actix_rt::spawn(async move {
            pgherd_clock::sleep_until(boottime() + SECOND).await;
            reader.overdue_check.set(false);
            if !reader.knows_of(revision) {
                reader.overdue.set(revision);
                reader.request_revision(revision);
            }
        });
    }

    fn knows_of(&self, revision: i64) -> bool {
        revision <= self.revision.get().max(self.heard.get())
    }

    pub async fn run(self: Rc<Self>) {
        let mut outage: Option<Outage> = None;
        loop {
            self.wanted.set(0);
            self.wanted_anyhow.set(false);
            let read_at = boottime();
            match self.dcs.read(read_at + self.timeout()).await {
                Ok(reading) => {
                    let again_in = self.read(reading, read_at, outage.take());
                    self.until_wanted(again_in).await;
                }
                Err(why) => {
                    let pause = self.failed(&mut outage, read_at, &why);
                    let _ = tokio::time::timeout(pause, self.wake.notified()).await;
                }
            }
        }
    }

    /// An outage must be reported before `retry_timeout` has passed.
    fn timeout(&self) -> Duration {
        (self.times.get().retry_timeout / 2).max(SECOND)
    }

    async fn until_wanted(&self, again_in: Duration) {
        let wanted = async {
            while !self.wanted_anyhow.get() && self.wanted.get() <= self.revision.get() {
                self.wake.notified().await;
            }
        };
        pgherd_clock::timeout(again_in, wanted).await;
    }

    /// Handles a reading. Returns when to read again if nothing is reported before.
    fn read(&self, reading: Reading, read_at: Instant, outage: Option<Outage>) -> Duration {
        let before = self.revision.replace(reading.cluster.revision);
        self.check_hearing(before, reading.changed_at);
        self.report_garbage(&reading.complaints);
        if let Some(outage) = &outage {
            log::info!(
                "etcd answers again after {:.1} s",
                read_at.since(outage.since).as_secs_f64()
            );
        }
        if let Some((cluster, due_at)) = &*self.published.borrow() {
            let is_unchanged = outage.is_none() && same(cluster, &reading.cluster);
            if is_unchanged && read_at < *due_at {
                return left_until(*due_at);
            }
        }
        let cluster = Arc::new(reading.cluster);
        if try_send(
            &self.observed,
            ClusterObserved {
                cluster: cluster.clone(),
                read_at,
            },
        ) {
            let loop_wait = self.times.get().loop_wait;
            let due_at = self.cadence.borrow().next_after(boottime(), loop_wait);
            self.published.replace(Some((cluster, due_at)));
            return left_until(due_at);
        }
        self.published.replace(None);
        PAUSE.0
    }

    /// Replaces the watch if it has not reported a change that is more than a second old.
    fn check_hearing(&self, before: i64, changed_at: i64) {
        let overdue = self.overdue.replace(0);
        let untold = changed_at > before.max(self.heard.get());
        if before > 0 && untold && changed_at <= overdue {
            log::warn!(
                "the watch on etcd missed a change at revision {changed_at}; opening it again"
            );
            self.missed_change.notify_one();
        }
    }

    /// Logs each invalid value once.
    fn report_garbage(&self, complaints: &[Complaint]) {
        let mut reported = self.reported.borrow_mut();
        reported.retain(|key, _| complaints.iter().any(|c| c.key == *key));
        for Complaint {
            key,
            mod_revision,
            what,
        } in complaints
        {
            if reported.insert(key.clone(), *mod_revision) != Some(*mod_revision) {
                log::error!("etcd key {key} (revision {mod_revision}): {what}");
            }
        }
    }

    /// Reports a failed reading. Returns the pause before the next one.
    fn failed(&self, outage: &mut Option<Outage>, read_at: Instant, why: &DcsError) -> Duration {
        let now = boottime();
        let why = why.to_string();
        match outage {
            None => {
                log::warn!("cannot read the cluster from etcd: {why}; trying again");
                self.published.replace(None);
                *outage = Some(Outage {
                    since: read_at,
                    told_at: now,
                    pause: PAUSE.0,
                });
            }
            Some(outage) => {
                outage.pause = (outage.pause * 2).min(PAUSE.1);
                if now.since(outage.told_at) < SECOND {
                    return outage.pause;
                }
                outage.told_at = now;
            }
        }
        let Some(Outage { since, pause, .. }) = *outage else {
            return PAUSE.0;
        };
        send(&self.lost, DcsLost { since, why });
        pause
    }
}

/// Compares everything but the revision, which also grows with keys of other clusters.
fn same(a: &Cluster, b: &Cluster) -> bool {
    a == &Cluster {
        revision: a.revision,
        ..b.clone()
    }
}
