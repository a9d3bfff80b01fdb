//! The members that a leader has registered, and their addresses. The list is stored in the
//! `failsafe` key, and is maintained only with `failsafe_mode`. Three rules read it:
//!
//! - Only a registered member may be promoted, or votes in an election.
//! - A primary without the DCS therefore needs the acknowledgements of exactly these members
//!   ([`crate::leader::failsafe`]).
//! - A member at another address may be a copy ([`crate::election::copies`]).

use crate::View;
use crate::state::failsafe::Topology;
use pgherd_types::{Cluster, Instant, MemberName, SyncMode, SyncName};

/// What the leader must write. A standby cluster needs no list, but one that remains from its time
/// as a primary cluster still restricts the election.
pub fn update(view: &View, cluster: &Cluster, now: Instant) -> Option<Topology> {
    let is_needed = view.settings.standby_cluster.is_none() || cluster.failsafe.is_some();
    (view.settings.failsafe_mode && is_needed)
        .then(|| members_to_list(view, cluster, now))
        .filter(|members| cluster.failsafe.as_ref() != Some(members))
}

/// The members that the leader registers. One whose key has expired stays for `ttl + loop_wait`:
/// after an outage all keys expire together, and the leader must not forget a potential candidate.
///
/// In a synchronous mode, a member that stops cleanly is removed at once, because the DCS may lose
/// its quorum with that machine. An asynchronous standby stays, because it is still a candidate when
/// it returns. So does every member if the leader is stopping too.
///
/// The listed address is the one for which the `sync` key vouches. The entry of a synchronous standby
/// is therefore added or changed only once that standby has caught up.
pub fn members_to_list(view: &View, cluster: &Cluster, now: Instant) -> Topology {
    let keeps_stopped = view.settings.sync_mode() == SyncMode::Off || view.shutdown.is_some();
    let listed = trusted_addresses(view, cluster).filter(|_| !view.me.unique_names);
    let address = |name: &MemberName| {
        let sync_name = SyncName::from(name);
        let is_synchronous = cluster
            .sync
            .active()
            .is_some_and(|it| it.has_member(&sync_name));
        let has_left = view.peers.has_left(name) && !keeps_stopped;
        match listed.filter(|_| is_synchronous) {
            Some(listed) if has_left || !view.sync.identities.has_caught_up(&sync_name) => {
                listed.get(name)
            }
            _ => view.peers.api_url(name).filter(|_| !has_left),
        }
    };
    // An agent that has just started cannot know since when a listed member has been absent.
    let unseen = listed
        .into_iter()
        .flatten()
        .map(|(name, _)| (name, view.began));
    let mut members: Topology = unseen
        .chain(view.peers.last_seen())
        .filter(|(_, at)| now < *at + view.settings.ttl + view.settings.loop_wait)
        .filter_map(|(name, _)| Some((name.clone(), address(name)?.clone())))
        .collect();
    members.insert(view.me.name.clone(), view.me.api_url.clone());
    members
}

/// The addresses at which a name is trusted. A standby cluster has no commits that a copy could lose.
pub fn trusted_addresses<'c>(view: &View, cluster: &'c Cluster) -> Option<&'c Topology> {
    cluster
        .listed_members(&view.settings)
        .filter(|_| view.settings.standby_cluster.is_none())
}

/// Whether the node that now has this name may be a copy.
pub fn has_moved(view: &View, cluster: &Cluster, name: &MemberName) -> bool {
    let listed = trusted_addresses(view, cluster).and_then(|members| members.get(name));
    let current = match *name == view.me.name {
        true => Some(&view.me.api_url),
        false => view.peers.api_url(name),
    };
    !view.me.unique_names && listed.zip(current).is_some_and(|(listed, it)| listed != it)
}

/// Whether a primary could run without the DCS and without this node's acknowledgement.
pub fn omits_this_node(view: &View, cluster: &Cluster) -> bool {
    trusted_addresses(view, cluster)
        .is_some_and(|it| it.get(&view.me.name) != Some(&view.me.api_url))
}
