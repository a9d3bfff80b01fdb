//! The order of the phases of a rotation. The leader's agent performs them, so that no secret passes
//! through the kernel or the DCS.

use super::member_request::require_support;
use crate::View;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, ClusterOperation, DcsWrite, Error, Instant, Machines, MemberName, PhaseResult, Plan,
    Result, Rotation, RotationPhase, bail, err,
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
    let withdrawn = unused_tokens(cluster, machines);
    let mut obstacles = unhealthy
        .chain(&machines.joining)
        .chain(&machines.absent)
        .chain(future_voters(cluster, machines));
    if let Some(name) =
        obstacles.find(|it| !withdrawn.contains(it) && !cluster.records.is_removed(it.as_str()))
    {
        bail!(
            "{name} is not a healthy voter of the store",
            hint = "start it, or run pgherd member remove {name}"
        );
    }
    if let Some(name) = machines.unreachable.first() {
        bail!(
            "the agent of {name} does not respond",
            hint = "start it, or wait until it has left pgherd list"
        );
    }
    let phase = if confirm {
        RotationPhase::Confirming
    } else {
        RotationPhase::Distributing
    };
    Ok(Rotation {
        phase,
        withdrawn,
        ..Rotation::default()
    })
}

/// The store's status shows a new record only after a few seconds.
fn future_voters<'c>(
    cluster: &'c Cluster,
    machines: &'c Machines,
) -> impl Iterator<Item = &'c MemberName> {
    let records = cluster.records.by_name.iter();
    records
        .filter(|(name, it)| it.voter == Some(true) && !machines.voters.contains_key(*name))
        .map(|(name, _)| name)
}

/// The future voters that show no sign of ever having run. The rotation invalidates their tokens.
fn unused_tokens(cluster: &Cluster, machines: &Machines) -> Vec<MemberName> {
    let has_run = |name: &MemberName| {
        cluster.members.contains_key(name)
            || cluster.status.retain_slots.contains(&name.slot_name())
            || machines.joining.contains(name)
            || machines.departed.contains(name)
    };
    let unused = future_voters(cluster, machines).filter(|it| !has_run(it));
    unused.cloned().collect()
}

/// The leader removes the machines whose tokens are withdrawn, once the rotation can no longer fail
/// without changing a secret.
pub(super) fn withdraw_tokens(
    view: &View,
    cluster: &Cluster,
    rotation: &Rotation,
    now: Instant,
) -> Option<DcsWrite> {
    let mut records = cluster.records.clone();
    for name in &rotation.withdrawn {
        if let Some(record) = records.by_name.get_mut(name) {
            record.mark_removed();
        }
    }
    let has_begun = rotation.phase > RotationPhase::Distributing;
    (has_begun && view.leads(now) && records != cluster.records)
        .then_some(DcsWrite::Records(records))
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
                withdrawn: rotation.withdrawn.clone(),
            }
        }
        PhaseResult::SecretsMissing if rotation.phase < Confirming => Rotation {
            withdrawn: rotation.withdrawn.clone(),
            ..Rotation::default()
        },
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
