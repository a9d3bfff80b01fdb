//! Events of a cluster operation, derived from the `operation` key and from the
//! members' acknowledgements.

use super::Happening;
use pgherd_messages::operation_progress::report;
use pgherd_types::{Cluster, ClusterOperation, Plan, RollingRestart, Stage, Upgrade};
use serde_json::json;

pub fn changes(before: &Cluster, after: &Cluster, happened: &mut Vec<Happening>) {
    let Some(ClusterOperation { id, plan, .. }) = &after.operation else {
        return;
    };
    let previous = before.operation.as_ref().filter(|it| it.id == *id);
    match plan {
        Plan::Restart(restart) => {
            let previous = previous.and_then(ClusterOperation::restart);
            if previous.is_none_or(|it| (it.phase, it.step) != (restart.phase, restart.step)) {
                happened.push(restart_event(*id, restart));
            }
        }
        Plan::Restore(restore) => {
            if previous
                .and_then(ClusterOperation::restore)
                .is_none_or(|it| it.phase != restore.phase)
            {
                let data = json!({"id": id, "phase": restore.phase, "check": restore.check_only, "leader": restore.leader, "kept": restore.kept, "errors": restore.errors});
                happened.push(Happening::new("restore.phase", data));
            }
        }
        Plan::Upgrade(upgrade) => {
            members(before, after, happened);
            let previous = previous.and_then(ClusterOperation::upgrade);
            if previous.is_none_or(|it| it.phase != upgrade.phase) {
                happened.push(phase_event(*id, upgrade));
            }
        }
    }
}

fn restart_event(id: u64, restart: &RollingRestart) -> Happening {
    let steps = restart.steps.len();
    match restart.current() {
        Some(step) => Happening::new(
            "restart.rolling.step",
            json!({"id": id, "member": step.member, "step": restart.step + 1, "steps": steps}),
        ),
        None => Happening::new(
            "restart.rolling.ended",
            json!({"id": id, "result": restart.phase, "completed": restart.step, "steps": steps, "error": restart.error}),
        ),
    }
}

fn phase_event(id: u64, upgrade: &Upgrade) -> Happening {
    let data = json!({
        "id": id,
        "phase": upgrade.phase,
        "from": Some(upgrade.from).filter(|it| *it > 0),
        "to": upgrade.to,
        "check": upgrade.check_only,
        "kept": upgrade.kept,
        "estimate_ms": upgrade.estimate_ms,
        "paused_ms": upgrade.paused_ms,
        "errors": upgrade.errors,
    });
    Happening::new("upgrade.phase", data)
}

fn members(before: &Cluster, after: &Cluster, happened: &mut Vec<Happening>) {
    for name in after.members.keys() {
        let Some(is) = report(after, name) else {
            continue;
        };
        let was = report(before, name).filter(|it| it.id == is.id);
        let was = was.map_or((Stage::Waiting, &[][..]), |it| (it.stage, &it.errors));
        if was != (is.stage, &is.errors[..]) {
            let data = json!({"id": is.id, "member": name, "stage": is.stage, "errors": is.errors});
            happened.push(Happening::new("upgrade.member", data));
        }
    }
}
