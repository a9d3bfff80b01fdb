//! `GET /metrics`: the published status in Prometheus format. Patroni's metrics keep their names,
//! labels and meaning; pgherd's own start with `pgherd_`.

mod backup;
mod compatible;
mod conditions;
mod own;
mod page;
mod standby_clusters;
mod store;
mod upgrade;

use page::Page;
use pgherd_messages::store_manager::StoreStatus;
use pgherd_types::{Instant, NodeStatus, PRODUCT_VERSION, Result};
use std::time::Duration;

/// `store` is `None` with an external DCS.
pub fn text(
    status: &NodeStatus,
    store: Option<&StoreStatus>,
    certificate_ends: Option<Duration>,
    now: Instant,
) -> Result<String> {
    let mut page = Page::new(&status.scope, status.name.as_str());
    compatible::put(&mut page, status, now);
    own::put(&mut page, status, now);
    page.flag(
        "pgherd_drained",
        "Value is 1 while this member is drained or removed.",
        status.tags.is_drained(),
    );
    upgrade::put(&mut page, status);
    standby_clusters::put(&mut page, status);
    backup::put(&mut page, status);
    conditions::put(&mut page, &status.conditions);
    put_certificate(&mut page, certificate_ends);
    if let Some(store) = store {
        store::put(&mut page, store);
    }
    page.text()
}

/// A witness has no series of a database node, so that alerts about databases ignore it.
pub(crate) fn witness_text(
    (scope, name): (&str, &str),
    store: &StoreStatus,
    certificate_ends: Option<Duration>,
) -> Result<String> {
    let mut page = Page::new(scope, name);
    page.gauges(
        "pgherd_witness_info",
        "Value is 1 on a witness; the label is the version of pgherd.",
        [(vec![("version", PRODUCT_VERSION)], 1.0)],
    );
    put_certificate(&mut page, certificate_ends);
    store::put(&mut page, store);
    page.text()
}

fn put_certificate(page: &mut Page, ends: Option<Duration>) {
    let ends = ends.map(|at| (vec![], at.as_secs_f64()));
    let help = "Expiry time of the REST API certificate, in seconds since the epoch.";
    page.gauges("pgherd_certificate_valid_until_seconds", help, ends);
}

#[cfg(test)]
mod tests;
