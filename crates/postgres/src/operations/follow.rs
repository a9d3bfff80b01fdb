//! Applies the upstream and the other recovery parameters to a running standby.

use crate::conditions::RECOVERY_PARAMETERS_NOT_APPLIED;
use crate::config_files::recovery_drift::{self, needs_restart};
use crate::config_files::reload::{self, Reload};
use crate::config_files::{self, Recovery, restore_command};
use crate::operations::start::start_replica;
use crate::operations::stop::stop_fast;
use crate::operations::stop_receiving::stop_receiving;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::control_data::{has_signal_file, major_version, starts_in_recovery};
use crate::server::known_drift::DriftInputs;
use crate::sql::{queries, recovery_parameters};
use pgherd_postmaster::find_postmaster;
use pgherd_types::{Upstream, bail, err};

/// Makes the running standby follow this upstream, or none. Without an upstream it succeeds only if
/// this standby certainly receives no more WAL.
pub async fn follow(
    server: &Postgres,
    upstream: Option<&Upstream>,
    control: &OperationControl,
) -> Outcome<()> {
    let dir = &server.options.data_dir;
    if find_postmaster(dir).is_none() || !starts_in_recovery(dir) {
        bail!("could not change the upstream: no standby is running");
    }
    control.check_cancelled()?;
    // A former primary may have been started outside pgherd with the signal file that pgherd wrote
    // to hold it back. That of a former primary without an upstream changes when it gets one.
    if !has_signal_file(dir) || (upstream.is_some() && dir.join("standby.signal").exists()) {
        config_files::signal_standby(server, upstream.is_some())?;
    }
    let version = major_version(dir).unwrap_or(u32::MAX);
    if needs_restart("primary_conninfo", version) && !can_reload(server, upstream, version).await {
        return restart(server, upstream, control).await;
    }
    config_files::clean_auto_conf(server, dir)?;
    let Some(upstream) = upstream else {
        // Without a session, only a restart proves that no WAL receiver can start.
        if queries::accepts_no_sessions(server).await {
            // The standby has the WAL that it needs, and an unreachable archive would block its start.
            restore_command::ignore_archive(server)?;
            let restarted = restart(server, None, control).await;
            return restarted.and(restore_command::allow_archive(server));
        }
        return stop_receiving(server, control).await;
    };
    reload::rewrite(server, Recovery::Standby(Some(upstream)), Reload::Always).await?;
    // A server that cannot be queried reads the new file as soon as it can.
    let Some((inputs, names)) = drift(server, upstream).await else {
        return Ok(());
    };
    if !server.is_left_alone() && names.iter().any(|name| needs_restart(name, version)) {
        log::info!(
            "restarting PostgreSQL to apply recovery parameters: {}",
            names.join(", ")
        );
        return restart(server, Some(upstream), control).await;
    }
    accept(server, inputs, &names);
    Ok(())
}

/// Are all parameters that need a restart known to have their values already?
async fn can_reload(server: &Postgres, upstream: Option<&Upstream>, version: u32) -> bool {
    let Some(upstream) = upstream else {
        return false;
    };
    let drift = drift(server, upstream).await;
    drift.is_some_and(|(_, names)| !names.iter().any(|name| needs_restart(name, version)))
}

async fn restart(
    server: &Postgres,
    upstream: Option<&Upstream>,
    control: &OperationControl,
) -> Outcome<()> {
    stop_fast(server, control).await?;
    start_replica(server, upstream, control)?;
    if let Some(upstream) = upstream
        && let Some((inputs, names)) = drift(server, upstream).await
    {
        accept(server, inputs, &names);
    }
    Ok(())
}

/// The parameters that differ from their values for this upstream; `None` if that is unknown.
async fn drift(server: &Postgres, upstream: &Upstream) -> Option<(DriftInputs, Vec<String>)> {
    if !upstream.has_slot {
        // The missing slot must count as outdated once there is a leader to follow.
        return None;
    }
    let session = queries::reuse_or_open(server).await.ok()?;
    let in_force = recovery_parameters::in_force(&session).await.ok()?;
    let inputs = DriftInputs::new(server, in_force);
    let address = (upstream.host.clone(), upstream.port);
    let names = recovery_drift::find(server, address, &inputs.in_force).ok()?;
    Some((inputs, names))
}

/// Another `Follow` would not change the remaining parameters either. So they are not reported as
/// outdated until a value or the configuration changes.
fn accept(server: &Postgres, inputs: DriftInputs, remaining: &[String]) {
    server.conditions.set(&RECOVERY_PARAMETERS_NOT_APPLIED, "", (!remaining.is_empty()).then(|| {
        err!(
            "PostgreSQL has not applied these recovery parameters: {}; the server's command line \
             may override them, or a configuration file has an error",
            remaining.join(", ")
        )
    }));
    server.findings.recovery_drift.set(inputs, false);
}
