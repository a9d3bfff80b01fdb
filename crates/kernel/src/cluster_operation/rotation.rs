//! A rotation of the secrets. The kernel orders the phases, and the leader's agent performs each as
//! a task, so that no secret passes through the kernel or the DCS.
//!
//! The `operation` key has only the phase, and the names of the machines whose unused join tokens
//! the leader withdraws. The kernel gives the leader's rotator (`actors/src/rotator.rs`) one
//! attempt at a time, and records its result.

pub(super) mod request;
#[cfg(test)]
mod tests;

use super::steps::{Due, Steps};
use crate::View;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, ClusterOperation, DcsWrite, Ending, Error, Instant, OperationTask, PhaseResult, Plan,
    Result, Rotation, RotationAttempt, RotationPhase, err,
};

/// Allows for a reboot of a machine.
const PHASE_TIMEOUT: Duration = Duration::from_secs(900);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Steps for Rotation {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        if !view.leads(now) {
            return Due::default();
        }
        let attempts = &view.cluster_operation.rotation;
        let last = attempts.last();
        // An obstacle that the key already shows is not written again.
        let advanced = last
            .filter(|last| last.revision == key.revision)
            .map(|last| advance(self, last.result.clone()))
            .filter(|advanced| advanced != self)
            .map(Plan::Rotation);
        let retry_at = last
            .map(|last| last.at + RETRY_INTERVAL)
            .filter(|at| now < *at);
        let write_plan = |plan| DcsWrite::Operation(Box::new(key.continued(plan)));
        let write = timed_out(view, self, now)
            .map(write_plan)
            .or_else(|| withdraw_tokens(cluster, self))
            .or_else(|| advanced.map(write_plan));
        let may_begin = write.is_none() && retry_at.is_none() && !attempts.is_running();
        let attempt = may_begin.then(|| RotationAttempt {
            rotation: self.clone(),
            revision: key.revision,
            is_retry: attempts.has_attempted_phase(),
        });
        Due {
            write,
            tasks: Vec::from_iter(attempt.map(Box::new).map(OperationTask::Rotation)),
            observe: false,
            next: retry_at,
        }
    }

    fn end(&self, _: &Cluster, _: Ending) -> Result<Plan> {
        Ok(interrupted(self, err!("it was aborted")))
    }
}

/// The leader removes the machines whose tokens are withdrawn, once the rotation can no longer fail
/// without changing a secret.
fn withdraw_tokens(cluster: &Cluster, rotation: &Rotation) -> Option<DcsWrite> {
    let mut records = cluster.records.clone();
    for name in &rotation.withdrawn {
        if let Some(record) = records.by_name.get_mut(name) {
            record.mark_removed();
        }
    }
    let has_begun = rotation.phase > RotationPhase::Distributing;
    (has_begun && records != cluster.records).then_some(DcsWrite::Records(records))
}

fn advance(rotation: &Rotation, result: PhaseResult) -> Rotation {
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
fn timed_out(view: &View, rotation: &Rotation, now: Instant) -> Option<Plan> {
    (now.since(view.cluster_operation.since()) > PHASE_TIMEOUT).then(|| {
        let cause = rotation
            .error
            .clone()
            .unwrap_or_else(|| err!("it has timed out"));
        interrupted(rotation, cause)
    })
}

fn interrupted(rotation: &Rotation, cause: Error) -> Plan {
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
