//! An asynchronous operation: its client, start time, result and related events.

use super::super::Operation;
use super::remembered::ENDED;
use crate::response::Response;
use pgherd_api::events::CloudEvent;
use pgherd_api::operations::{
    OperationDetails, OperationPhase, OperationProgress, OperationState, OperationStatus,
};
use pgherd_assessment::operation_progress::timestamp_ms;
use pgherd_messages::events::{Event, EventFeed, Kinds};
use pgherd_types::{NodeStatus, Now, millis};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Types of events that are shown with an operation.
const KINDS: &[&str] = &[
    "leader",
    "role",
    "race",
    "switchover",
    "operation",
    "postgresql",
    "fence",
    "pgbouncer",
];
const PHASES_MAX: usize = 200;

static LAST: AtomicU64 = AtomicU64::new(0);

pub struct Record {
    id: String,
    operation: Operation,
    client: String,
    begun: Now,
    since: u64,
    ended: Option<Ended>,
}

struct Ended {
    at: Now,
    response: Response,
}

impl Record {
    pub fn new(operation: Operation, client: &str, since: u64) -> Self {
        let begun = pgherd_clock::now();
        let id = format!(
            "{}-{}",
            begun.wall.0,
            LAST.fetch_add(1, Ordering::Relaxed) + 1
        );
        Self {
            id,
            operation,
            client: client.to_owned(),
            begun,
            since,
            ended: None,
        }
    }
    pub fn id(&self) -> &str {
        &self.id
    }
    pub fn is_running(&self) -> bool {
        self.ended.is_none()
    }
    pub fn end(&mut self, response: Response) {
        self.ended = Some(Ended {
            at: pgherd_clock::now(),
            response,
        });
    }

    /// The data of the event `request.ended`.
    pub fn ending(&self) -> Value {
        let brief = self.brief();
        let text: String = brief.text.unwrap_or_default().chars().take(500).collect();
        json!({
            "id": self.id,
            "operation": brief.operation,
            "state": brief.state,
            "status": brief.status,
            "text": text,
            "took_ms": brief.took_ms,
        })
    }

    /// The summary for `/operations`.
    pub fn brief(&self) -> OperationStatus {
        let state = match &self.ended {
            None => OperationState::Running,
            Some(ended) if ended.response.code.is_success() => OperationState::Done,
            Some(_) => OperationState::Failed,
        };
        let until = self
            .ended
            .as_ref()
            .map_or_else(pgherd_clock::boottime, |ended| ended.at.mono);
        let ended = self.ended.as_ref();
        OperationStatus {
            id: self.id.clone(),
            operation: Some(self.operation.as_str().to_owned()),
            from: Some(self.client.clone()),
            state: Some(state),
            begun: timestamp_ms(self.begun.wall),
            ended: ended.map(|ended| timestamp_ms(ended.at.wall)),
            took_ms: Some(millis(until.since(self.begun.mono))),
            status: ended.map(|ended| ended.response.code.as_u16()),
            text: ended.and_then(|ended| ended.response.body.clone()),
        }
    }

    /// The summary, with the events since the start and the progress of a clone.
    pub fn document(&self, status: &NodeStatus, feed: &EventFeed) -> OperationDetails {
        let kinds = Kinds::read(KINDS.iter().copied()).unwrap_or_default();
        let happened = feed.after(self.since, usize::MAX).events;
        // The end is an event too. Earlier events may be recorded only after the client has its
        // response.
        let end = happened.iter().position(|event| self.is_end(event));
        let (meanwhile, later) = happened.split_at(end.unwrap_or(happened.len()));
        let phases = meanwhile
            .iter()
            .chain(late_resume_event(meanwhile, later))
            .filter(|event| kinds.include(&event.kind));
        let phases = phases
            .take(PHASES_MAX)
            .filter_map(|event| self.phase(event))
            .collect();
        let begun = happened
            .iter()
            .rev()
            .find(|event| event.kind == "pgherd.operation.started")
            .and_then(|event| time_of(event));
        let progress = self
            .ended
            .is_none()
            .then(|| progress(status, begun))
            .flatten();
        OperationDetails {
            status: self.brief(),
            phases,
            progress,
        }
    }

    fn is_end(&self, event: &Event) -> bool {
        let has_this_id = |text: &str| {
            serde_json::from_str::<CloudEvent>(text)
                .is_ok_and(|event| OperationStatus::from(&event.data).id == self.id)
        };
        event.kind.strip_prefix("pgherd.") == Some(ENDED) && has_this_id(&event.text)
    }

    fn phase(&self, event: &Arc<Event>) -> Option<OperationPhase> {
        let document: CloudEvent = serde_json::from_str(&event.text).ok()?;
        let after_ms = time_of(event)?.saturating_sub(self.begun.wall.0).max(0);
        Some(OperationPhase {
            id: document.id,
            kind: event.kind.clone(),
            after_ms,
            data: document.data,
        })
    }
}

/// Finds a late `pgbouncer.resumed` event. PgBouncer clients wait for the new leader, which the
/// former leader may observe only after the operation has completed.
fn late_resume_event<'e>(
    meanwhile: &[Arc<Event>],
    later: &'e [Arc<Event>],
) -> Option<&'e Arc<Event>> {
    let of_pgbouncer = |event: &&Arc<Event>| event.kind.starts_with("pgherd.pgbouncer.");
    let last = meanwhile.iter().rev().find(of_pgbouncer)?;
    let waits = last.kind == "pgherd.pgbouncer.paused";
    later.iter().find(of_pgbouncer).filter(|_| waits)
}

/// Milliseconds since 1970.
fn time_of(event: &Event) -> Option<i64> {
    let document: CloudEvent = serde_json::from_str(&event.text).ok()?;
    let at: jiff::Timestamp = document.time.parse().ok()?;
    Some(at.as_millisecond())
}

/// The progress of a clone and the estimated time remaining.
fn progress(status: &NodeStatus, begun: Option<i64>) -> Option<OperationProgress> {
    let progress = status.postgres.as_ref()?.progress?;
    let (done, total) = (progress.done_bytes, progress.total_bytes);
    let took_ms = begun.map(|begun| {
        pgherd_clock::wall()
            .0
            .saturating_sub(begun)
            .max(0)
            .unsigned_abs()
    });
    let left = total.map(|total| total.saturating_sub(done));
    let eta_ms = took_ms.zip(left).and_then(|(took_ms, left)| {
        u128::from(took_ms)
            .checked_mul(left.into())?
            .checked_div(done.into())
    });
    let eta_s = eta_ms.and_then(|ms| u64::try_from(ms / 1000).ok());
    Some(OperationProgress {
        operation: status.operation.map(str::to_owned),
        done_bytes: done,
        total_bytes: total,
        eta_s,
    })
}
