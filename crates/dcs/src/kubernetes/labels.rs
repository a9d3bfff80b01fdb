//! The role labels and bootstrap labels of the Pods. Services select the primary by them.

use super::error::{CONFLICT, Failure, NOT_FOUND};
use super::keys::Patch;
use super::object::{Kind, Object};
use super::options::{Objects, RoleLabels};
use super::record::MEMBER;
use super::{Kubernetes, report};
use pgherd_clock::left_until;
use pgherd_types::{DcsError, Error, Instant, Role, err};
use serde_json::{Value, json};
use std::rc::Rc;

const BOOTSTRAP_STATES: [&str; 4] = [
    "initializing new cluster",
    "running custom bootstrap script",
    "starting after custom bootstrap",
    "creating replica",
];
const REMOVE_STALE_LABEL: &str = "remove the role label of the former leader";
/// A mutating webhook could undo every change.
const ROUNDS_MAX: usize = 3;

/// Each role label with its values.
fn role_labels(roles: &RoleLabels) -> impl Iterator<Item = RoleLabels> {
    let temporary = roles.temporary_label.clone().map(|label| RoleLabels {
        label,
        ..RoleLabels::default()
    });
    temporary.into_iter().chain([roles.clone()])
}

/// Every label that the agent manages. Null removes one.
fn labels_of(objects: &Objects, holds_lock: bool, member: &Value) -> Patch {
    let role = member["role"].as_str().and_then(Role::parse);
    let state = member["state"].as_str().unwrap_or_default();
    let mut labels = Patch::new();
    for (name, value) in &objects.bootstrap_labels {
        let value = BOOTSTRAP_STATES.contains(&state).then_some(value);
        labels.insert(name.clone(), json!(value));
    }
    for values in role_labels(&objects.roles) {
        let value = match role {
            Some(Role::StandbyLeader) if holds_lock => Some(values.standby_leader),
            _ if holds_lock => Some(values.leader),
            Some(Role::Replica) if state == "running" => Some(values.follower),
            _ => None,
        };
        labels.insert(values.label, value.into());
    }
    // Without the labels of the selector, the Pod would leave the cluster.
    labels.retain(|name, _| !objects.labels.contains_key(name) && *name != objects.scope_label);
    labels
}

/// The patch that removes the leader's labels from a Pod.
fn without_leader_labels(roles: &RoleLabels, pod: &Object) -> Patch {
    let marks_leader = |values: &RoleLabels| {
        pod.labels.get(&values.label).is_some_and(|value| {
            [&values.leader, &values.standby_leader].contains(&value) && *value != values.follower
        })
    };
    let labels = role_labels(roles).filter(marks_leader);
    labels.map(|values| (values.label, Value::Null)).collect()
}

impl Kubernetes {
    fn wanted_labels(&self, document: &str) -> Patch {
        let member = serde_json::from_str(document).unwrap_or_default();
        labels_of(&self.objects, self.holds_lock(), &member)
    }

    /// The labels that accompany a write of the member key. The leader's are left to
    /// [`Self::update_labels`], because such a write may be delayed until after a failover.
    pub(super) fn labels_with_member_key(&self, document: &str) -> Patch {
        match self.holds_lock() {
            true => Patch::new(),
            false => self.wanted_labels(document),
        }
    }

    pub(super) fn no_labels(&self) -> Patch {
        labels_of(&self.objects, false, &Value::Null)
    }

    /// `None` if the labels of this member's Pod are right. A client without a lease is not the
    /// Pod's agent, or does not know yet whether it holds the lock.
    fn label_changes(&self) -> Option<Patch> {
        self.leases.find(|_| true)?;
        let pod = self.object(&self.own_pod())?;
        let mut labels = self.wanted_labels(pod.annotation(MEMBER).unwrap_or_default());
        labels.retain(|name, value| pod.labels.get(name).map(String::as_str) != value.as_str());
        (!labels.is_empty()).then_some(labels)
    }

    /// Describes a lasting refusal to change this member's Pod.
    pub(super) fn pod_failure(&self) -> Option<Error> {
        let has_wrong_labels = self.labeling_failed.get() && self.label_changes().is_some();
        (has_wrong_labels || self.pod_is_rejected.get()).then(|| {
            err!(
                "changes of Pod {} are rejected or time out, so its role label cannot follow its \
                 role: {}",
                self.me(),
                self.pod_error.borrow()
            )
        })
    }

    /// The survey reports the cause if the failure lasts.
    pub(super) fn note_pod_error(&self, failure: Failure) {
        let cause = Error::from(DcsError::from(failure));
        if self.pod_error.replace(cause.clone()) != cause {
            log::info!("could not change Pod {}: {cause}; retrying", self.me());
        }
    }

    pub(super) fn update_labels_soon(self: &Rc<Self>) {
        if self.label_changes().is_some() {
            self.in_background(async |this, deadline| this.update_labels(deadline).await);
        }
    }

    /// After a failure, the next read or renewal tries again.
    pub(super) async fn update_labels(&self, deadline: Instant) {
        let turn = tokio::time::timeout(left_until(deadline), self.labeling.lock()).await;
        let Ok(_one_at_a_time) = turn else { return };
        for _ in 0..ROUNDS_MAX {
            // After a partition, the cache may show that a successor has removed this Pod's label
            // before it shows the successor.
            let claims_leadership = self.holds_lock() && self.label_changes().is_some();
            if claims_leadership && self.list(Kind::State, deadline).await.is_err() {
                return;
            }
            let Some(labels) = self.label_changes() else {
                return;
            };
            let patched = self.patch_pod(self.me(), json!({"labels": labels}), deadline);
            let result = patched.await;
            self.labeling_failed.set(result.is_err());
            if let Err(failure) = result {
                self.note_pod_error(failure);
                return;
            }
        }
    }

    /// A former leader that is dead or partitioned cannot remove its own label. The proof of the
    /// lock must directly precede this. The condition on the Pod's version keeps a delayed
    /// request from removing the label of a later leader.
    pub(super) fn remove_stale_leader_labels_soon(self: &Rc<Self>, lock_is_proven: bool) {
        let mut has_found_any = false;
        let cache = self.cache.borrow();
        for pod in cache
            .objects(Kind::Pods)
            .filter(|pod| lock_is_proven && pod.name != self.me())
        {
            let labels = without_leader_labels(&self.objects.roles, pod);
            if labels.is_empty() {
                continue;
            }
            has_found_any = true;
            let name = pod.name.clone();
            let metadata = json!({"resourceVersion": pod.version.to_string(), "labels": labels});
            self.in_background(async move |this, deadline| {
                let result = match this.patch_pod(&name, metadata, deadline).await {
                    Err(Failure::Refused(e)) if matches!(e.code, CONFLICT | NOT_FOUND) => return,
                    result => result.map_err(DcsError::from),
                };
                if result.is_ok() {
                    log::info!("removed the leader's role label from Pod {name}");
                }
                report(&this.api, REMOVE_STALE_LABEL, result);
            });
        }
        if !has_found_any {
            report(&self.api, REMOVE_STALE_LABEL, Ok(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_the_lock_and_the_state() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let objects = Objects {
            namespace: "db".into(),
            labels: [pair("app", "pg")].into(),
            scope_label: "cluster-name".into(),
            roles: RoleLabels {
                label: "role".into(),
                leader: "master".into(),
                standby_leader: "standby".into(),
                follower: "follower".into(),
                temporary_label: Some("tmp".into()),
            },
            bootstrap_labels: [pair("new", "yes"), pair("app", "other")].into(),
            endpoints: None,
        };
        for (holds_lock, role, state, expected) in [
            (
                true,
                "replica",
                "stopped",
                [None, Some("primary"), Some("master")],
            ),
            (
                true,
                "standby_leader",
                "running",
                [None, Some("primary"), Some("standby")],
            ),
            (false, "primary", "running", [None; 3]),
            (
                false,
                "replica",
                "running",
                [None, Some("replica"), Some("follower")],
            ),
            (false, "replica", "starting", [None; 3]),
            (
                false,
                "uninitialized",
                "creating replica",
                [Some("yes"), None, None],
            ),
        ] {
            let labels = labels_of(&objects, holds_lock, &json!({"role": role, "state": state}));
            let [new, tmp, role] = expected;
            assert_eq!(json!(labels), json!({"new": new, "tmp": tmp, "role": role}));
        }
    }
}
