//! The health of the managed store, as this agent sees it.

use super::page::Page;
use pgherd_messages::store_manager::StoreStatus;
use std::collections::BTreeMap;

pub fn put(page: &mut Page, store: &StoreStatus) {
    page.flag(
        "pgherd_store_quorum",
        "Value is 1 while this node reaches a quorum of the managed store.",
        store.quorum,
    );
    page.gauge(
        "pgherd_store_voters",
        "Number of voters of the managed store.",
        store.voters() as f64,
    );
    page.gauge(
        "pgherd_store_healthy_voters",
        "Number of voters that respond and are in contact with a quorum.",
        store.healthy_voters() as f64,
    );
    page.gauge(
        "pgherd_store_failures_tolerated",
        "Number of further voters that can fail without the loss of the quorum.",
        store.failures_tolerated as f64,
    );
    // Several members can have the same problem, but a series must be unique.
    let mut counts = BTreeMap::new();
    for problem in &store.problems {
        let level = match problem.critical {
            true => "critical",
            false => "warning",
        };
        *counts.entry((problem.id.as_str(), level)).or_insert(0.0) += 1.0;
    }
    let series = |((id, level), count)| (vec![("id", id), ("level", level)], count);
    page.gauges(
        "pgherd_store_problems",
        "Number of current problems of the managed store, by id and level.",
        counts.into_iter().map(series),
    );
}
