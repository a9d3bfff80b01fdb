//! Events of a cluster operation, derived from the `operation` key and from the
//! members' acknowledgements.

use super::Happening;
use pgherd_types::{Cluster, ClusterOperation, Stage};
use serde_json::json;

pub fn changes(before: &Cluster, after: &Cluster, happened: &mut Vec<Happening>) {
    let Some(operation) = &after.operation else {
        return;
    };
    if operation.upgrade().is_some() {
        members(before, after, happened);
    }
    let position = |it: &ClusterOperation| (it.id, it.planned().state());
    if before.operation.as_ref().map(position) != Some(position(operation)) {
        let (kind, data) = operation.planned().event(operation.id);
        happened.push(Happening::new(kind, data));
    }
}

fn members(before: &Cluster, after: &Cluster, happened: &mut Vec<Happening>) {
    for name in after.members.keys() {
        let Some(is) = after.progress_of(name) else {
            continue;
        };
        let was = before.progress_of(name).filter(|it| it.id == is.id);
        let was = was.map_or((Stage::Waiting, &[][..]), |it| (it.stage, &it.errors));
        if was != (is.stage, &is.errors[..]) {
            let data = json!({"id": is.id, "member": name, "stage": is.stage, "errors": is.errors});
            happened.push(Happening::new("upgrade.member", data));
        }
    }
}
