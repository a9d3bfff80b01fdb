//! Whether the `sync` key admits this node to an election.

use crate::View;
use crate::lineage::lost_wal;
use crate::sync::{Ballot, Bar, RaceRule, may_race};
use alloc::vec::Vec;
use pgherd_types::{Cluster, FailoverKey, Member, MemberName, SyncKey, SyncName, SyncSeen};

/// The ballot that this node must win, or `None` for an asynchronous election. The error has the
/// cause, and the members that the key admits.
pub fn ballot(
    view: &View,
    cluster: &Cluster,
    manual: Option<&FailoverKey>,
) -> Result<Option<Ballot>, (Bar, Vec<MemberName>)> {
    if view.system_id_changed(cluster) || view.rollback().is_some() {
        // The key describes another data directory or the past, so it guarantees nothing.
        return Ok(None);
    }
    let me = SyncName::from(&view.me.name);
    let last = view.sync.last_key.as_ref();
    let (seen, known) = (
        with_current_name(view, cluster),
        last.map(|key| renamed(view, cluster, key)),
    );
    match may_race(&seen, known.as_ref(), view.settings.sync_mode(), &me) {
        RaceRule::Asynchronous => Ok(None),
        RaceRule::Barred(bar) => as_substitute(cluster, &seen)
            .map(Some)
            .ok_or_else(|| (bar, names(last))),
        // The candidate of a switchover must have every commit of the former leader.
        RaceRule::Ballot(ballot)
            if manual.is_some_and(|key| key.leader.is_some())
                && !ballot.key.has_member(&me)
                && as_substitute(cluster, &seen).is_none() =>
        {
            Err((Bar::NotListed, names(Some(&ballot.key))))
        }
        RaceRule::Ballot(ballot) => Ok(Some(ballot)),
    }
}

/// In mode `on` only members of the key are candidates. If none of those that are present can be
/// promoted, another member may stand in. It needs one vote more than a member of the key, as in
/// quorum mode: a standby with at least the WAL of a member that has every commit has them, too.
fn as_substitute(cluster: &Cluster, seen: &SyncSeen) -> Option<Ballot> {
    let key = seen.active()?;
    let members = cluster.members.values();
    let mut listed = members.filter(|it| key.has_member(&SyncName::from(&it.name)));
    let is_excluded = |it: &Member| {
        !it.doc.is_eligible()
            || lost_wal::of_member(cluster, &it.name, it.doc.timeline, it.position()).is_some()
    };
    listed.all(is_excluded).then(|| Ballot {
        key: key.clone(),
        remembered: false,
        members_only: true,
    })
}

/// The `sync` key, with this node's former name replaced by its current one.
fn with_current_name(view: &View, cluster: &Cluster) -> SyncSeen {
    match &cluster.sync {
        SyncSeen::Valid(key) => SyncSeen::Valid(renamed(view, cluster, key)),
        other => other.clone(),
    }
}

fn renamed(view: &View, cluster: &Cluster, key: &SyncKey) -> SyncKey {
    match view
        .former_name(cluster)
        .filter(|former| key.has_member(former))
    {
        Some(former) => key.renamed(&former, &view.me.name),
        None => key.clone(),
    }
}

/// The members that this key allows to be promoted.
pub fn names(key: Option<&SyncKey>) -> Vec<MemberName> {
    let leader = key.and_then(|key| key.leader.clone());
    let standbys = key
        .into_iter()
        .flat_map(|key| key.standbys.iter().map(|name| name.member().clone()));
    leader.into_iter().chain(standbys).collect()
}
