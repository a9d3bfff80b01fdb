//! The standby clusters at other sites, according to the primary's probes.

use super::observed::Observed;
use crate::size;
use pgherd_api::status::StandbyClusterStatus;
use pgherd_api::summary::{Level, StandbyClusterSummary};

pub fn summaries(observed: &Observed) -> Vec<StandbyClusterSummary> {
    let status = observed.serving_leader().and_then(|it| it.extension());
    let reported = status.into_iter().flat_map(|it| &it.standby_clusters);
    reported.map(summary).collect()
}

fn summary(status: &StandbyClusterStatus) -> StandbyClusterSummary {
    let lag = status.lag_bytes.map(|it| format!(", {} behind", size(it)));
    StandbyClusterSummary {
        name: status.name.clone(),
        state: status.state.clone(),
        lag_bytes: status.lag_bytes,
        level: status.severity.map_or(Level::Ok, Level::from),
        text: format!("{} {}{}", status.name, status.text, lag.unwrap_or_default()),
    }
}
