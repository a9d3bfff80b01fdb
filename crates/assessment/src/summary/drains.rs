//! Drained members. A drain is planned, but one that is forgotten lowers the redundancy for good.

use super::observed::Observed;
use pgherd_api::summary::{Advice, Level, Problem};
use pgherd_types::{Error, MemberName, RecordedState, err};

const HOUR_MS: i64 = 3_600_000;
/// Longer than the maintenance of a host.
const DRAIN_HOURS_MAX: i64 = 4;

/// Each drained member, with the full hours since its drain if they exceed the limit.
fn drained<'a>(observed: &'a Observed) -> impl Iterator<Item = (&'a MemberName, Option<i64>)> {
    let records = observed.cluster.records.by_name.iter();
    let drained = records.filter(|(_, record)| record.state == RecordedState::Drained);
    drained.map(|(name, record)| {
        let now = observed.status.dcs_last_seen;
        let hours = record
            .drained_at
            .map(|at| now.0.saturating_sub(at.0) / HOUR_MS);
        (name, hours.filter(|hours| *hours >= DRAIN_HOURS_MAX))
    })
}

fn text(name: &MemberName, state: &str) -> Error {
    err!(
        "{name} {state}, so it is neither promoted nor a synchronous standby",
        hint = "run pgherd member undrain {0}, or pgherd member remove {0}",
        pgherd_types::shell_word(name)
    )
}

pub fn problems(observed: &Observed) -> impl Iterator<Item = Problem> {
    drained(observed).filter_map(|(name, hours)| {
        let text = text(name, &format!("has been drained for {} hours", hours?));
        Some(Problem::new("drain_forgotten", Level::Warning, text).of(name.as_str()))
    })
}

pub fn advice(observed: &Observed) -> impl Iterator<Item = Advice> {
    let recent = drained(observed).filter(|(_, hours)| hours.is_none());
    recent.map(|(name, _)| Advice {
        id: "member_drained".to_owned(),
        members: vec![name.to_string()],
        text: text(name, "is drained"),
    })
}
