//! Selects the standby that stays on the old version. The cluster must work without it.

use super::state::acknowledgements_needed;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, Error, Keep, Member, MemberName, Result, RunningServer, Settings, StandbyNames,
    SyncName, Upgrade, WaitedFor, err,
};

/// Applies the operator's choice to an upgrade of all standbys.
pub(super) fn plan(
    cluster: &Cluster,
    settings: &Settings,
    upgrade: Upgrade,
    keep: &Keep,
) -> Result<Upgrade> {
    let kept = match keep {
        Keep::None => None,
        Keep::Default => by_default(cluster, settings, &upgrade),
        Keep::Member(name) if !upgrade.standbys.contains(name) => {
            return Err(
                err!("cannot keep {name}: it is not a standby of this cluster")
                    .with_hints(cluster.suggest_member(name.as_str())),
            );
        }
        Keep::Member(name) => match obstacle(cluster, settings, &upgrade, name) {
            Some(cause) => return Err(cause),
            None => Some(name.clone()),
        },
    };
    Ok(keeping(upgrade, kept))
}

/// The upgrade with what only the primary knows: the user's `synchronous_standby_names`. A default
/// choice that does not suit this value is replaced.
pub(super) fn reconsider(
    cluster: &Cluster,
    settings: &Settings,
    upgrade: &Upgrade,
    primary: &RunningServer,
) -> Upgrade {
    let upgrade = Upgrade {
        waited_for: waited_for(upgrade, primary),
        ..upgrade.clone()
    };
    let is_unsuitable = |kept: &MemberName| lacks_acknowledgements(&upgrade, Some(kept));
    if !upgrade.keeps_by_default || !upgrade.kept.as_ref().is_some_and(is_unsuitable) {
        return upgrade;
    }
    let kept = by_default(cluster, settings, &upgrade);
    keeping(upgrade, kept)
}

fn all_standbys(upgrade: &Upgrade) -> impl DoubleEndedIterator<Item = &MemberName> {
    upgrade.standbys.iter().chain(&upgrade.kept)
}

fn keeping(upgrade: Upgrade, kept: Option<MemberName>) -> Upgrade {
    let others = all_standbys(&upgrade).filter(|name| Some(*name) != kept.as_ref());
    Upgrade {
        standbys: others.cloned().collect(),
        kept,
        ..upgrade
    }
}

fn waited_for(upgrade: &Upgrade, primary: &RunningServer) -> Option<WaitedFor> {
    let names: StandbyNames = primary.sync.names.parse().ok()?;
    let is_listed = |name: &&MemberName| {
        let mut senders = primary.walsenders.iter();
        senders.any(|it| it.application_name == name.application_name())
            && (names.has_star || names.names.contains(&SyncName::from(*name)))
    };
    let mut members: Vec<_> = all_standbys(upgrade).filter(is_listed).cloned().collect();
    members.sort();
    (!primary.sync.managed && !names.is_none()).then_some(WaitedFor {
        number: names.number as usize,
        members,
    })
}

/// Whether the user's `synchronous_standby_names` would block commits after the upgrade.
pub(super) fn lacks_acknowledgements(upgrade: &Upgrade, kept: Option<&MemberName>) -> bool {
    let waited_for = upgrade.waited_for.as_ref();
    waited_for.is_some_and(|it| !it.is_satisfied_by(|name| Some(name) != kept))
}

/// A standby is kept if the others can still acknowledge every commit. An asynchronous one is
/// preferred.
fn by_default(cluster: &Cluster, settings: &Settings, upgrade: &Upgrade) -> Option<MemberName> {
    let key = cluster.sync.active();
    let needed = key.map_or(0, acknowledgements_needed).max(1);
    let is_synchronous =
        |name: &MemberName| key.is_some_and(|key| key.standbys.contains(&SyncName::from(name)));
    let can_serve = |name: &&MemberName| {
        let member = cluster.members.get(*name);
        member.is_some_and(|it| it.doc.tags.allows_promotion() && it.doc.tags.allows_sync())
    };
    let suitable: Vec<_> = all_standbys(upgrade).filter(can_serve).collect();
    let candidates = suitable.iter().rev().copied().filter(|name| {
        suitable.len() > needed && obstacle(cluster, settings, upgrade, name).is_none()
    });
    candidates.min_by_key(|name| is_synchronous(name)).cloned()
}

/// Why this standby cannot be kept, as a complete message.
pub(super) fn obstacle(
    cluster: &Cluster,
    settings: &Settings,
    upgrade: &Upgrade,
    name: &MemberName,
) -> Option<Error> {
    let others = || {
        let names = all_standbys(upgrade).filter(|it| *it != name);
        names.filter_map(|it| cluster.members.get(it))
    };
    let cascades_from =
        |member: &Member, source: &MemberName| member.replicates_from() == Some(source.as_str());
    let can_acknowledge = |it: &Member| {
        it.doc.tags.allows_sync() && !all_standbys(upgrade).any(|source| cascades_from(it, source))
    };
    let is_strict = settings.is_strict();
    let cause = if !cluster.members.get(name)?.doc.tags.allows_promotion() {
        "a revert would have to promote it, which its tags forbid".to_owned()
    } else if let Some(follower) = others().find(|it| cascades_from(it, name)) {
        format!("{} replicates from it", follower.name)
    } else if is_strict && !others().any(can_acknowledge) {
        "synchronous_mode_strict would block all commits without it".to_owned()
    } else if lacks_acknowledgements(upgrade, Some(name)) {
        "synchronous_standby_names would block all commits without it".to_owned()
    } else {
        return None;
    };
    Some(err!(
        "cannot keep {name}: {cause}",
        hint = "select another standby, or use --keep none"
    ))
}
