//! Detects logical consumers that are ahead of a new primary.
//!
//! A consumer can receive WAL that the promoted standby lacks. It then requests its old position on
//! the new timeline, and PostgreSQL skips every change before that position without an error. The
//! slot shows this only until the new WAL has passed the position. The request stays visible in
//! `pg_stat_activity`, so the first one after a promotion is compared with the switch point.
//!
//! By default the consumer is also stopped ([`consumer_stop`]). Until then, a [`Gate`] keeps it from
//! receiving changes.

use crate::process::error::{Outcome, Tried};
use crate::server::{Postgres, slot_barrier};
use crate::slots::consumer_gate::Gate;
use crate::slots::consumer_reports::{Reports, Stored, publish, save};
use crate::slots::consumer_stop;
use crate::sql::consumer_positions::{self, ConsumerPosition};
use crate::sql::kept_changes::copy_of;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Lsn, PostgresState, RunningServer, Server, Timeline};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long another request of a missed consumer is awaited.
const MISSED_PERIOD: Duration = Duration::from_secs(60);

/// Checks in the background while a consumer is unchecked or reported.
#[derive(Debug, Default)]
pub struct ConsumerCheck {
    task: Option<(JoinHandle<()>, watch::Sender<Option<Role>>)>,
}

/// The part of an observation of a running server on which the check depends.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Role {
    Primary(Primary),
    /// A primary that was never promoted counts as one too.
    Standby {
        /// Another server is the primary, so the kept changes are no longer safe to decode.
        is_streaming: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Primary {
    timeline: Timeline,
    switch_point: Lsn,
    /// The processes that use a slot whose position is beyond the end of WAL.
    suspects: Vec<u32>,
    /// The number of stopped consumers. The slot manager can add one.
    stopped: usize,
}

impl Primary {
    fn of(running: &RunningServer) -> Option<Self> {
        let slots = running.slots.iter();
        let beyond_wal = slots.filter(|slot| slot.confirmed > Some(running.flushed));
        let last_switch = running.history.last().filter(|_| !running.in_recovery)?;
        Some(Self {
            timeline: running.timeline?,
            switch_point: last_switch.switch_lsn,
            suspects: beyond_wal.filter_map(|slot| slot.active_pid).collect(),
            stopped: running.slots.iter().filter(|it| it.stops_consumer).count(),
        })
    }
}

impl ConsumerCheck {
    /// Call this after each observation.
    pub fn observed(&mut self, server: &Arc<Postgres>, state: &PostgresState) {
        // A primary that is too busy to respond may still serve consumers, so it keeps its gate.
        if matches!(state.server, Server::Unresponsive(_) | Server::Refusing(_)) {
            return;
        }
        let (_, sender) = self.task.get_or_insert_with(|| {
            let (sender, receiver) = watch::channel(None);
            (tokio::spawn(run(server.clone(), receiver)), sender)
        });
        let role = state.running().map(|it| {
            let is_streaming = it.streaming;
            Primary::of(it).map_or(Role::Standby { is_streaming }, Role::Primary)
        });
        sender.send_if_modified(|known| std::mem::replace(known, role.clone()) != role);
    }
}

impl Drop for ConsumerCheck {
    fn drop(&mut self) {
        if let Some((task, _)) = self.task.take() {
            task.abort();
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The consumer has not resumed yet.
    Unknown,
    NotAhead,
    /// The slot has moved, but its consumer has disconnected before its request was seen.
    Missed,
    Ahead {
        position: Lsn,
        wal_end: Lsn,
    },
}

/// `switch_point` is given if the consumer had not resumed since the promotion. Otherwise only its
/// request is evidence, because some clients confirm more than they have received.
fn verdict(consumer: &ConsumerPosition, switch_point: Option<Lsn>) -> Verdict {
    let wal_end = switch_point.unwrap_or(consumer.flushed);
    let ahead = |position| Verdict::Ahead { position, wal_end };
    match consumer.requested {
        Some(position) if position > wal_end => ahead(position),
        Some(_) => Verdict::NotAhead,
        None if switch_point.is_none() => Verdict::NotAhead,
        None if consumer.confirmed > consumer.flushed => ahead(consumer.confirmed),
        None if consumer.confirmed > wal_end && consumer.is_connected => Verdict::NotAhead,
        None if consumer.confirmed > wal_end => Verdict::Missed,
        None => Verdict::Unknown,
    }
}

/// What the task has not finished yet.
#[derive(Default)]
struct Progress {
    /// A report stays here until it is on disk.
    unsaved: Reports,
    /// The slots of the consumers that must be stopped.
    unstopped: BTreeSet<String>,
    /// The slots for which a copy was attempted on this primary.
    copied: BTreeSet<String>,
    /// How long another request of each missed consumer is awaited.
    missed_until: BTreeMap<String, Instant>,
    /// Exists while a consumer is unchecked, or has yet to be stopped.
    gate: Option<Gate>,
}

impl Progress {
    fn guard(&mut self, server: &Arc<Postgres>, primary: &Primary, unchecked: &BTreeSet<String>) {
        let mut slots = unchecked.union(&self.unstopped).peekable();
        match &self.gate {
            _ if slots.peek().is_none() => self.gate = None,
            Some(gate) => gate.guard(slots),
            None => {
                let gate = Gate::new(server, primary.timeline, primary.switch_point, slots);
                self.gate = Some(gate);
            }
        }
    }
}

async fn run(server: Arc<Postgres>, mut role: watch::Receiver<Option<Role>>) {
    let mut progress = Progress::default();
    loop {
        let observed = role.borrow_and_update().clone();
        let is_pending = check(&server, observed, &mut progress).await;
        if let Err(cause) = &is_pending {
            log::debug!("could not check the consumers of logical slots: {cause}");
        }
        if is_pending.unwrap_or(true) {
            tokio::select! {
                Ok(()) = role.changed() => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
        } else if role.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether the check must be repeated.
async fn check(
    server: &Arc<Postgres>,
    role: Option<Role>,
    progress: &mut Progress,
) -> Outcome<bool> {
    let applies =
        |gate: &Gate| matches!(&role, Some(Role::Primary(it)) if it.timeline == gate.timeline);
    progress.gate.take_if(|gate| !applies(gate));
    // The marks are read before the query, which proves that no rewind had removed them.
    let stored = on_disk(server, Stored::read).await?;
    let mut reports = stored.reports.clone();
    reports.extend(progress.unsaved.clone());
    publish(server, &reports, &stored);
    let is_pending = !reports.is_empty() || !stored.copies.is_empty();
    let Some(role) = role else {
        return Ok(is_pending);
    };
    let awaited = (stored.unchecked.iter()).filter(|_| matches!(role, Role::Primary(_)));
    let reported = (reports.keys()).filter(|_| role != Role::Standby { is_streaming: true });
    let needed = BTreeSet::from_iter(awaited.chain(reported).map(|it| copy_of(it)));
    for copy in stored.copies.difference(&needed) {
        let dropped = consumer_stop::drop_copy(server, copy).await;
        dropped.tried(|| format!("drop the slot {copy}"))?;
    }
    let Role::Primary(primary) = role else {
        let unsaved = std::mem::take(&mut progress.unsaved);
        *progress = Progress {
            unsaved,
            ..Progress::default()
        };
        return Ok(is_pending);
    };
    let guards = server.dynamic().settings.stops_consumers();
    let unreported = (stored.unchecked.iter()).filter(|it| !reports.contains_key(*it));
    let (kept, mut uncopied): (Vec<_>, Vec<_>) = unreported.partition(|it| stored.has_copy(it));
    progress.copied.extend(kept.iter().copied().cloned());
    uncopied.retain(|it| guards && progress.copied.insert((*it).clone()));
    // The barriers from the promotion keep the slots from moving until the gate lowers them.
    consumer_stop::keep_changes(server, &uncopied).await;
    progress.guard(server, &primary, &stored.unchecked);
    if progress.gate.is_none() {
        // An earlier agent may have left a barrier.
        let server = server.clone();
        spawn_blocking(move || slot_barrier::lower_all(&server)).await?;
    }
    let is_pending = compare(server, &primary, &stored, progress).await? || is_pending;
    if let Some(slot) = kept.last().filter(|it| !progress.unstopped.contains(**it)) {
        let freed = consumer_stop::free_slot(server, slot).await;
        freed.tried(|| format!("drop the copy of {slot}"))?;
    }
    // A copy shows that an earlier agent meant to stop this consumer.
    let interrupted =
        (stored.ahead.iter()).filter(|it| reports.contains_key(*it) && stored.has_copy(it));
    progress.unstopped.extend(interrupted.cloned());
    progress.unstopped.retain(|_| guards);
    while let Some(slot) = progress.unstopped.first() {
        let stopped = consumer_stop::stop(server, slot).await;
        stopped.tried(|| format!("stop the consumer of {slot}"))?;
        progress.unstopped.pop_first();
    }
    Ok(is_pending)
}

/// Compares the consumers' positions with the primary's WAL, and saves the result. Returns whether
/// that must be repeated.
async fn compare(
    server: &Arc<Postgres>,
    primary: &Primary,
    stored: &Stored,
    progress: &mut Progress,
) -> Outcome<bool> {
    let dropped = Vec::from_iter(
        stored
            .reports
            .keys()
            .filter(|it| !stored.applies(it))
            .cloned(),
    );
    if stored.unchecked.is_empty()
        && primary.suspects.is_empty()
        && dropped.is_empty()
        && progress.unsaved.is_empty()
    {
        return Ok(false);
    }
    let consumers = consumer_positions::of_primary(server).await;
    let Some(mut consumers) = consumers.tried(|| "query their positions".to_owned())? else {
        return Ok(true);
    };
    for (slot, consumer) in &mut consumers {
        let first = progress.gate.as_ref().and_then(|it| it.first_request(slot));
        consumer.requested = first.or(consumer.requested);
    }
    let unsaved = &mut progress.unsaved;
    unsaved.retain(|slot, _| consumers.contains_key(slot));
    let mut checked = Vec::new();
    for (slot, consumer) in &consumers {
        let is_unchecked = stored.unchecked.contains(slot);
        let mut found = verdict(consumer, is_unchecked.then_some(primary.switch_point));
        // A subscriber that is ahead often fails at its first row, and repeats the same request. A
        // consumer that uses SQL functions makes none.
        if found == Verdict::Missed {
            let until = *(progress.missed_until.entry(slot.clone()))
                .or_insert_with(|| Instant::now() + MISSED_PERIOD);
            if Instant::now() >= until {
                found = Verdict::NotAhead;
            }
        }
        match found {
            Verdict::Ahead { position, wal_end }
                if is_unchecked || !stored.ahead.contains(slot) =>
            {
                if server.dynamic().settings.stops_consumers() {
                    let closed = consumer_stop::disconnect(server, slot).await;
                    closed.tried(|| format!("disconnect the consumer of {slot}"))?;
                }
                // The consumer may have moved the slot before it was copied.
                let copy = copy_of(slot);
                if consumers
                    .get(&copy)
                    .is_some_and(|it| it.confirmed > wal_end)
                {
                    let dropped = consumer_stop::drop_copy(server, &copy).await;
                    dropped.tried(|| format!("drop the slot {copy}"))?;
                }
                let text = format!(
                    "the consumer of the logical slot {slot} was ahead of the new primary: it \
                     resumed at {position}, but the WAL ended at {wal_end}, so it skips the \
                     changes in between and may have rows that the cluster has lost"
                );
                unsaved.entry(slot.clone()).or_insert(text);
                progress.unstopped.insert(slot.clone());
            }
            Verdict::NotAhead if is_unchecked => match stored.reports.get(slot) {
                // A report from an earlier term as the primary now belongs to this slot.
                Some(text) => drop(unsaved.insert(slot.clone(), text.clone())),
                None => checked.push(slot.clone()),
            },
            _ => {}
        }
    }
    let found = unsaved.clone();
    let is_pending = !found.is_empty() || !stored.unchecked.is_empty();
    on_disk(server, move |server| {
        save(server, &dropped, &checked, &found)
    })
    .await?;
    unsaved.clear();
    Ok(is_pending)
}

async fn on_disk<T: Send + 'static>(
    server: &Arc<Postgres>,
    work: impl FnOnce(&Postgres) -> Outcome<T> + Send + 'static,
) -> Outcome<T> {
    let server = server.clone();
    spawn_blocking(move || work(&server)).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWITCH_POINT: Lsn = Lsn(100);

    /// The primary has flushed its WAL up to 200.
    fn of(requested: Option<u64>, confirmed: u64, switch_point: Option<Lsn>) -> Verdict {
        let consumer = ConsumerPosition {
            requested: requested.map(Lsn),
            is_connected: requested.is_some(),
            confirmed: Lsn(confirmed),
            flushed: Lsn(200),
        };
        verdict(&consumer, switch_point)
    }

    fn ahead(position: u64, wal_end: u64) -> Verdict {
        Verdict::Ahead {
            position: Lsn(position),
            wal_end: Lsn(wal_end),
        }
    }

    #[test]
    fn the_first_request_after_a_promotion_is_compared_with_the_switch_point() {
        let first = |requested, confirmed| of(requested, confirmed, Some(SWITCH_POINT));
        assert_eq!(first(Some(100), 180), Verdict::NotAhead);
        assert_eq!(first(Some(101), 180), ahead(101, 100));
        assert_eq!(first(Some(300), 90), ahead(300, 100));
    }

    #[test]
    fn without_a_request_the_confirmed_position_decides() {
        let first = |confirmed| of(None, confirmed, Some(SWITCH_POINT));
        assert_eq!(first(100), Verdict::Unknown);
        assert_eq!(first(200), Verdict::Missed);
        assert_eq!(first(201), ahead(201, 100));
    }

    #[test]
    fn a_later_request_is_compared_with_the_end_of_wal() {
        assert_eq!(of(Some(200), 250, None), Verdict::NotAhead);
        assert_eq!(of(None, 250, None), Verdict::NotAhead);
        assert_eq!(of(Some(250), 250, None), ahead(250, 200));
    }
}
