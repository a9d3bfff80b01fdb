//! Validates the request that begins or confirms a rotation.

use crate::cluster_operation::preconditions::{leader_for_new, require_support};
use alloc::vec::Vec;
use pgherd_types::{Cluster, Machines, MemberName, Result, Rotation, RotationPhase, bail};

/// etcd restarts on every voter, and a machine that misses a phase is locked out.
pub(crate) fn begin(cluster: &Cluster, confirm: bool, machines: &Machines) -> Result<Rotation> {
    leader_for_new(cluster)?;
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
            hint = "start it, or run pgherd member remove {}",
            pgherd_types::shell_word(name)
        );
    }
    if let Some(name) = machines.unreachable_agents.first() {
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
