//! Raises the problems of the store as conditions, and relays the conditions of a witness.

use crate::conditions::{
    ACTION_FAILED, AGENT_DOWN, BINARY_UNUSABLE, CONFLICT, CORRUPT, ETCD_FAILED, FULL,
    MEMBER_ABSENT, MEMBER_DOWN, MEMBER_UNLISTED, NO_QUORUM, WAITING, WITNESS_FAILING,
};
use pgherd_conditions::{Kind, Severity};
use pgherd_membership::{StoreProblem, Wait};
use pgherd_types::{Condition, Error};

/// Also clears the conditions of all problems that have ended.
pub(crate) fn raise(problems: &[StoreProblem], wait: Option<&Wait>) {
    // A requested recovery is no failure, and its countdown changes the text every second.
    let is_recovering = matches!(wait, Some(Wait::Leases(_) | Wait::RecoveryBy(_)));
    let of_kind = |kind: &'static Kind| {
        let is_expected = is_recovering && kind.id == WAITING.id;
        problems
            .iter()
            .filter(move |it| it.id == kind.id && !is_expected)
    };
    for kind in [
        &NO_QUORUM,
        &CONFLICT,
        &FULL,
        &CORRUPT,
        &WAITING,
        &ETCD_FAILED,
        &BINARY_UNUSABLE,
        &ACTION_FAILED,
    ] {
        kind.set_all(of_kind(kind).map(|it| &it.text).enumerate());
    }
    // Each member has its own delay, so that those of a rolling restart do not add up.
    for kind in [&MEMBER_DOWN, &AGENT_DOWN, &MEMBER_ABSENT, &MEMBER_UNLISTED] {
        kind.set_all(of_kind(kind).map(|it| (&it.member, &it.text)));
    }
}

/// The conditions that a witness sends to the other agents, which observe the rest themselves.
pub(crate) fn to_relay() -> Vec<Condition> {
    let mut active = pgherd_conditions::active();
    active.retain(|it| it.severity != Severity::Advice && !it.cluster_wide);
    active
}

/// `relayed` has the name of the witness beside each condition.
pub(crate) fn raise_relayed(relayed: &[(String, Condition)]) {
    WITNESS_FAILING.set_all(relayed.iter().map(|(name, condition)| {
        let text = Error::from(condition)
            .reword(|condition| format!("on the witness {name}, {condition}"));
        (text.clone(), text)
    }));
}
