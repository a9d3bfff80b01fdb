//! Determines whether a standby needs `Follow` although it has the right upstream.

use crate::conditions::RECOVERY_PARAMETERS_NOT_APPLIED;
use crate::config_files::recovery_drift;
use crate::server::Postgres;
use crate::server::known_drift::DriftInputs;
use pgherd_process::task::spawn_blocking;
use pgherd_types::RunningServer;
use std::sync::Arc;

/// `in_force` is the column of `sql/recovery_parameters.rs`.
pub(crate) async fn are_outdated(
    server: &Arc<Postgres>,
    running: &RunningServer,
    in_force: Option<&str>,
) -> bool {
    let (Some(upstream), Some(in_force)) = (running.upstream.clone(), in_force) else {
        return false;
    };
    // `Follow` would change nothing and would be requested repeatedly.
    if server.is_left_alone() {
        return false;
    }
    let inputs = DriftInputs::new(server, in_force.to_owned());
    if let Some(is_outdated) = server.findings.recovery_drift.get(&inputs) {
        return is_outdated;
    }
    let server = server.clone();
    let compare = move || {
        let names = recovery_drift::find(&server, upstream, &inputs.in_force)
            .inspect_err(|e| log::debug!("could not compare the recovery parameters: {e}"))
            .ok()?;
        if names.is_empty() {
            server
                .conditions
                .clear(&RECOVERY_PARAMETERS_NOT_APPLIED, "");
        } else {
            log::info!(
                "recovery parameters differ from pgherd's configuration: {}",
                names.join(", ")
            );
        }
        server
            .findings
            .recovery_drift
            .set(inputs, !names.is_empty());
        Some(!names.is_empty())
    };
    matches!(spawn_blocking(compare).await, Ok(Some(true)))
}
