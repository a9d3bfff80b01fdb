//! The metrics of the standby clusters, which only the primary exports.

use super::page::Page;
use pgherd_types::NodeStatus;

pub fn put(page: &mut Page, status: &NodeStatus) {
    let reports = status.running().map_or(&[][..], |it| &it.standby_clusters);
    page.gauges(
        "pgherd_standby_cluster_healthy",
        "Value is 1 if a standby cluster in remote_site receives WAL and is not lagging.",
        reports.iter().map(|it| {
            let is_healthy = it.state.severity().is_none();
            (
                vec![("standby_cluster", it.name.as_str())],
                f64::from(is_healthy),
            )
        }),
    );
    page.gauges(
        "pgherd_standby_cluster_lag_bytes",
        "WAL that no member of a standby cluster in remote_site has received.",
        reports.iter().filter_map(|it| {
            Some((
                vec![("standby_cluster", it.name.as_str())],
                it.lag_bytes? as f64,
            ))
        }),
    );
}
