//! Reports a cluster operation that is in progress, and members that cannot
//! complete an upgrade.

use super::{Diagnosis, Report};
use pgherd_api_client::printable;
use pgherd_assessment::operation_progress::{describe, upgrade_errors};
use pgherd_types::{Cluster, err};

pub fn check(cluster: &Cluster, report: &mut Report) {
    if let Some(text) = describe(cluster) {
        report.note("upgrade", printable(&text));
    }
    for name in cluster.members.keys() {
        let problems = upgrade_errors(cluster, name).iter().map(|error| {
            Diagnosis::from_hinted(
                err!("member {name} cannot complete the major upgrade", source = error),
                "correct the cause that the agent's log on that member shows; the step is retried automatically",
            )
        });
        report.add("upgrade", problems);
    }
}
