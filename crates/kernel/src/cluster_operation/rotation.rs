//! The order of the phases of a rotation. The leader's agent performs them, so that no secret passes
//! through the kernel or the DCS.

use super::member_request::require_support;
use crate::View;
use alloc::boxed::Box;
use core::time::Duration;
use pgherd_types::{
    Cluster, ClusterOperation, DcsWrite, Error, Instant, Machines, PhaseResult, Plan, Result,
    Rotation, RotationPhase, bail, err,
};

/// Allows for a reboot of a machine.
const PHASE_TIMEOUT: Duration = Duration::from_secs(900);

/// etcd restarts on every voter, and a machine that misses a phase is locked out.
pub(super) fn begin(cluster: &Cluster, confirm: bool, machines: &Machines) -> Result<Rotation> {
    require_support(cluster, machines)?;
    if machines.voters.is_empty() {
        bail!(
            "a rotation requires the managed store",
            hint = "change the passwords as described in the manual's page on secrets"
        );
    }
    let unhealthy = machines
        .voters
        .iter()
        .filter_map(|(name, is_healthy)| (!is_healthy).then_some(name));
    if let Some(name) = unhealthy.chain(&machines.joining).next() {
        bail!(
            "{name} is not a healthy voter of the store",
            hint = "start it, or run pgherd member remove {name}"
        );
    }
    let phase = if confirm {
        RotationPhase::Confirming
    } else {
        RotationPhase::Distributing
    };
    Ok(Rotation {
        phase,
        ..Rotation::default()
    })
}

pub(super) fn advance(rotation: &Rotation, result: PhaseResult) -> Rotation {
    use pgherd_types::RotationPhase::*;
    match result {
        PhaseResult::Completed { secrets_id, notes } => {
            let phase = match rotation.phase {
                Distributing => Switching,
                Switching => ChangingPasswords,
                ChangingPasswords | Retiring => Retiring,
                Confirming | RetiringCa => RetiringCa,
            };
            Rotation {
                phase,
                secrets_id: Some(secrets_id),
                has_ended: phase == rotation.phase,
                error: None,
                notes,
            }
        }
        PhaseResult::SecretsMissing if rotation.phase < Confirming => Rotation::default(),
        PhaseResult::SecretsMissing => failed(
            rotation,
            err!(
                "no completed rotation awaits a confirmation",
                hint = "run pgherd rotate first"
            ),
        ),
        PhaseResult::Waiting(cause) => Rotation {
            error: Some(cause),
            ..rotation.clone()
        },
        PhaseResult::Refused(cause) => failed(rotation, cause),
    }
}

/// Ends a rotation that has waited for too long, because it blocks all other operations.
pub(super) fn time_out(
    view: &View,
    key: &ClusterOperation,
    rotation: &Rotation,
    now: Instant,
) -> Option<DcsWrite> {
    (view.leads(now) && now.since(view.cluster_operation.since()) > PHASE_TIMEOUT).then(|| {
        let cause = rotation
            .error
            .clone()
            .unwrap_or_else(|| err!("it has timed out"));
        DcsWrite::Operation(Box::new(key.continued(interrupted(rotation, cause))))
    })
}

pub(super) fn interrupted(rotation: &Rotation, cause: Error) -> Plan {
    Plan::Rotation(failed(
        rotation,
        cause.with_hint("repeat the command to complete the rotation"),
    ))
}

fn failed(rotation: &Rotation, cause: Error) -> Rotation {
    Rotation {
        has_ended: true,
        error: Some(cause),
        ..rotation.clone()
    }
}
