//! Checks that the cluster can do without a member, or can accept another one.

use super::needs_no_leader;
use crate::cluster_operation::preconditions::{require_idle, require_support};
use pgherd_types::{
    Cluster, Lag, Machines, Member, MemberAction, MemberChange, MemberName, Result, Settings, bail,
    err, suggestion,
};

/// Keeps the key far below the size limit of every DCS.
const RECORDS_MAX: usize = 256;
/// As for `store.members`.
const VOTERS_MAX: usize = 7;

pub(crate) fn begin(
    cluster: &Cluster,
    settings: &Settings,
    (member, action, allow_degraded): (&MemberName, &MemberAction, bool),
    machines: &Machines,
) -> Result<MemberChange> {
    let change = MemberChange {
        member: member.clone(),
        action: action.clone(),
        has_ended: false,
        error: None,
    };
    let active = cluster
        .active_operation()
        .and_then(|key| key.member_change());
    if active == Some(&change) {
        return Ok(change);
    }
    // An undrain cancels a change of the same member, and any that has lost its leader.
    let needs_no_leader = needs_no_leader(cluster, &change);
    let is_cancelled = |active: &MemberChange| {
        needs_no_leader
            || (active.member == *member
                && active.action.drains()
                && *action == MemberAction::Undrain)
    };
    if !active.is_some_and(is_cancelled) {
        require_idle(cluster)?;
    }
    if cluster.leader_member().is_none() && !needs_no_leader {
        bail!("the cluster has no leader");
    }
    check(cluster, settings, &change, machines, allow_degraded)?;
    Ok(change)
}

fn check(
    cluster: &Cluster,
    settings: &Settings,
    change: &MemberChange,
    machines: &Machines,
    allow_degraded: bool,
) -> Result<()> {
    require_support(cluster, machines)?;
    let (name, records) = (&change.member, &cluster.records);
    if records.by_name.len() >= RECORDS_MAX && !records.by_name.contains_key(name) {
        bail!(
            "the cluster already has {RECORDS_MAX} member records",
            hint = "reuse the name of a removed member"
        );
    }
    if !matches!(change.action, MemberAction::Add { .. }) {
        require_known(cluster, machines, name)?;
    }
    match change.action {
        MemberAction::Add { voter: true, .. } => return check_new_voter(name, machines),
        MemberAction::Add { .. } => return Ok(()),
        MemberAction::Drain if records.is_removed(name.as_str()) => bail!(
            "{name} has been removed",
            hint = "readmit it with pgherd member undrain"
        ),
        MemberAction::Undrain => return Ok(()),
        MemberAction::Drain | MemberAction::Remove => {}
    }
    if settings.pause {
        bail!("maintenance mode is on", hint = "run pgherd resume first");
    }
    let cost = cost_to_replication(cluster, name, machines)?;
    require_standby_in_strict_mode(cluster, settings, name, machines)?;
    match cost
        .or(cost_to_commits(cluster, settings, name, machines))
        .or(cost_to_store(cluster, change, machines)?)
    {
        Some(cost) if !allow_degraded => bail!(
            "without {name}, {cost}",
            hint = "add or repair another member first, or accept that with --allow-degraded"
        ),
        _ => Ok(()),
    }
}

/// A mistyped name must not leave a record behind.
fn require_known(cluster: &Cluster, machines: &Machines, name: &MemberName) -> Result<()> {
    let known = || {
        (cluster.members.keys())
            .chain(cluster.records.by_name.keys())
            .chain(machines.voters.keys())
            .chain(&machines.joining)
            .chain(&machines.absent)
            .chain(&machines.departed)
    };
    // Several names have the same slot name, so a slot identifies only an otherwise unknown member.
    let slot = name.slot_name();
    let has_slot =
        cluster.status.retain_slots.contains(&slot) && known().all(|it| it.slot_name() != slot);
    if has_slot || known().any(|it| it == name) {
        return Ok(());
    }
    Err(err!("the cluster has no member {name}")
        .with_hints(suggestion(name.as_str(), known().map(MemberName::as_str)))
        .or_hint("see pgherd status"))
}

fn check_new_voter(name: &MemberName, machines: &Machines) -> Result<()> {
    if machines.voters.is_empty() {
        bail!(
            "the cluster has no managed store",
            hint = "add the member without a vote"
        );
    }
    if machines
        .voters
        .keys()
        .chain(&machines.joining)
        .chain(&machines.absent)
        .filter(|it| *it != name)
        .count()
        >= VOTERS_MAX
    {
        bail!(
            "the store already has {VOTERS_MAX} voters",
            hint = "remove one first, or add the member without a vote"
        );
    }
    Ok(())
}

/// An error is a cost that an operator cannot accept.
fn cost_to_replication(
    cluster: &Cluster,
    name: &MemberName,
    machines: &Machines,
) -> Result<Option<&'static str>> {
    let is_candidate = |it: &&Member| {
        let is_standby =
            it.doc.is_operational() && it.doc.is_streaming() && it.doc.tags.allows_promotion();
        !machines.unreachable.contains(&it.name) && (is_standby || cluster.is_led_by(&it.name))
    };
    if cluster.members.get(name).filter(is_candidate).is_none() {
        return Ok(None);
    }
    match cluster.other_members(name).filter(is_candidate).count() {
        0 => bail!(
            "no other member could take over from {name}",
            hint = "add or repair a standby first"
        ),
        1 => Ok(Some("the cluster has no standby that can take over")),
        _ => Ok(None),
    }
}

/// In strict mode the last standby never leaves the `sync` key, so the change could not complete.
fn require_standby_in_strict_mode(
    cluster: &Cluster,
    settings: &Settings,
    name: &MemberName,
    machines: &Machines,
) -> Result<()> {
    if !settings.is_strict() {
        return Ok(());
    }
    let stores_commits = |it: &&Member| {
        let can_confirm = it.doc.is_streaming() && it.doc.tags.allows_sync();
        cluster.is_led_by(&it.name) || (can_confirm && !machines.unreachable.contains(&it.name))
    };
    let is_needed = cluster.members.get(name).filter(stores_commits).is_some()
        || (cluster.sync.active()).is_some_and(|key| key.has_member(&name.into()));
    if is_needed && cluster.other_members(name).filter(stores_commits).count() < 2 {
        bail!(
            "without {name}, all commits would wait, because synchronous_mode_strict is on and no \
             standby would remain",
            hint = "add or repair another standby first, or accept commits that exist only on the \
                    primary with pgherd edit-config -s synchronous_mode_strict=false"
        );
    }
    Ok(())
}

/// The last synchronous standby need not be one that can be promoted.
fn cost_to_commits(
    cluster: &Cluster,
    settings: &Settings,
    name: &MemberName,
    machines: &Machines,
) -> Option<&'static str> {
    let key = cluster.sync.active_in(settings.sync_mode())?;
    let lags = cluster.measured_lags();
    let can_confirm = |it: &Member| {
        it.doc.is_streaming()
            && lags
                .get(&it.name)
                .is_none_or(|lag| lag.receive.bytes <= Lag::NORMAL_BYTES_MAX)
            && it.doc.tags.allows_sync()
            && !machines.unreachable.contains(&it.name)
    };
    (key.standbys.contains(&name.into()) && !cluster.other_members(name).any(can_confirm))
        .then_some("commits have no synchronous standby that keeps up")
}

/// A drained voter may be stopped at any time, so the quorum must not depend on it.
fn cost_to_store(
    cluster: &Cluster,
    change: &MemberChange,
    machines: &Machines,
) -> Result<Option<&'static str>> {
    let (name, records) = (&change.member, &cluster.records);
    // The store's status can be a few seconds older than the probes of the members.
    let responds = cluster.members.contains_key(name) && !machines.unreachable.contains(name);
    if !machines.voters.get(name).is_some_and(|it| *it || responds)
        || records.is_removed(name.as_str())
    {
        return Ok(None);
    }
    let others = machines
        .voters
        .iter()
        .filter(|(it, _)| *it != name && !records.is_removed(it.as_str()));
    let healthy = others
        .clone()
        .filter(|(it, is_healthy)| **is_healthy && !machines.unreachable.contains(it));
    let dependable = healthy
        .clone()
        .filter(|(it, _)| records.is_active(it.as_str()))
        .count();
    if change.action == MemberAction::Drain {
        return Ok((dependable <= others.count().div_ceil(2)).then_some("the store has no quorum"));
    }
    let majority = others.count() / 2 + 1;
    if healthy.count() < majority {
        bail!(
            "the store would lose its quorum without {name}",
            hint = "add or repair another voter first"
        );
    }
    Ok((dependable <= majority).then_some("the store survives no failure"))
}
