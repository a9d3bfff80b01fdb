//! Cascading replication (`replicatefrom`).
//!
//! [`source`] is the only judgement of whether a standby streams from its configured source. The
//! standby derives its upstream from it, and the leader its slots and the candidates for synchronous
//! replication. A standby whose source is unusable streams from the leader.

use crate::View;
use alloc::vec::Vec;
use pgherd_types::{Cluster, Member, MemberName, Role, Tags};

/// Why a standby does not stream from a source.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Unusable {
    /// The tag is not set, or names the standby itself.
    NotConfigured,
    NoMemberKey,
    NotStandby,
    /// A problem such as divergence keeps its PostgreSQL from running. A restart does not count.
    StaysDown,
    ShuttingDown,
    /// It may be stopped at any time, and one of its standbys may have to become synchronous.
    Drained,
    ForeignData,
    /// The leader has found that the source does not pass on its WAL
    /// ([`crate::state::bypassed_sources`]).
    Bypassed,
    /// It lacks WAL that the standby needs, or is unreachable, which only that standby knows
    /// ([`crate::state::upstream::Detour`]).
    Avoided,
    /// It may not be following the latest timeline.
    OldTimeline,
}

/// The member that `standby`, which has these tags, streams from now or after a restart.
pub(crate) fn source<'c>(
    view: &View,
    cluster: &'c Cluster,
    standby: &MemberName,
    tags: &Tags,
) -> Result<&'c Member, Unusable> {
    let name = tags.replicatefrom.as_deref().map(MemberName::from);
    let name = name.filter(|name| name != standby);
    let name = name.ok_or(Unusable::NotConfigured)?;
    let source = cluster.members.get(&name).ok_or(Unusable::NoMemberKey)?;
    let (doc, is_local) = (&source.doc, *standby == view.me.name);
    match () {
        () if doc.role != Some(Role::Replica) => Err(Unusable::NotStandby),
        () if !doc.is_running() && doc.trouble.is_some() => Err(Unusable::StaysDown),
        () if doc.shutting_down => Err(Unusable::ShuttingDown),
        () if doc.tags.is_drained() => Err(Unusable::Drained),
        () if doc.has_foreign_data => Err(Unusable::ForeignData),
        () if is_bypassed(view, cluster, &name) => Err(Unusable::Bypassed),
        () if is_local && view.upstream.avoids(&name) => Err(Unusable::Avoided),
        () if is_local && may_be_deposed_primary(view, cluster, source) => {
            Err(Unusable::OldTimeline)
        }
        () if !is_local && is_behind(view, cluster, standby, source) => Err(Unusable::OldTimeline),
        () => Ok(source),
    }
}

fn is_bypassed(view: &View, cluster: &Cluster, source: &MemberName) -> bool {
    match cluster.leader_member() {
        Some(leader) if leader.name != view.me.name => leader.doc.bypassed_sources.contains(source),
        _ => view.bypassed_sources.contains(source),
    }
}

/// Streaming from a deposed primary would acknowledge its commits, which the new leader lacks.
///
/// The role in a member key is not enough, because a frozen agent may not have published its
/// promotion. A key that shows the latest timeline was written after the last promotion. An
/// existing connection is kept without that, so that a failover or a restart of the source does not
/// move it.
fn may_be_deposed_primary(view: &View, cluster: &Cluster, source: &Member) -> bool {
    if view.settings.standby_cluster.is_some() {
        return false;
    }
    let has_latest_timeline = cluster.leader_member().is_some_and(|leader| {
        let latest = cluster.latest_timeline().max(leader.doc.timeline);
        leader.doc.role == Some(Role::Primary)
            && leader.doc.timeline >= latest
            && source.doc.timeline >= latest
    });
    let standby = view.serving();
    let is_attached = standby.is_some_and(|standby| standby.upstream == source.doc.endpoint());
    let keeps_connection = is_attached && view.history.previous_leader() != Some(&source.name);
    !has_latest_timeline && !keeps_connection
}

/// Another member's connection is unknown, so its source counts as unusable only if the member key
/// shows an older timeline.
fn is_behind(view: &View, cluster: &Cluster, standby: &MemberName, source: &Member) -> bool {
    let local = view.running().and_then(|server| server.timeline);
    let latest = local.max(cluster.doc_of(standby).and_then(|doc| doc.timeline));
    source.doc.timeline.is_some() && source.doc.timeline < latest
}

/// The sources of cascading standbys that should themselves stream from the primary. A source
/// without a member key is included, so that it must catch up after its return.
pub(crate) fn direct_sources(
    cluster: &Cluster,
    primary: &MemberName,
) -> impl Iterator<Item = MemberName> {
    let is_direct = move |name: &MemberName| {
        let chain = |it: &Member| upstream_chain(cluster, name, &it.doc.tags);
        let source = cluster.members.get(name);
        name != primary && source.is_none_or(|it| chain(it).is_some_and(|it| it.is_empty()))
    };
    let sources = cluster.other_members(primary);
    (sources.filter_map(|it| it.replicates_from().map(MemberName::from))).filter(is_direct)
}

/// The members between this one and the leader, nearest first; `None` if the chain is broken by
/// `nostream` or contains a cycle.
pub(crate) fn upstream_chain<'c>(
    cluster: &'c Cluster,
    name: &MemberName,
    tags: &Tags,
) -> Option<Vec<&'c Member>> {
    let leader = cluster.leader.as_ref().map(|leader| &leader.name);
    let mut chain: Vec<&Member> = Vec::new();
    let (mut at, mut tags) = (name, tags);
    loop {
        if tags.nostream {
            return None;
        }
        let next = tags
            .replicatefrom
            .as_deref()
            .and_then(|from| cluster.members.get(&MemberName::from(from)));
        let Some(next) = next.filter(|next| Some(&next.name) != leader && Some(at) != leader)
        else {
            return Some(chain);
        };
        if next.name == *name || chain.iter().any(|passed| passed.name == next.name) {
            return None;
        }
        chain.push(next);
        (at, tags) = (&next.name, &next.doc.tags);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::upstream::Detour;
    use crate::testing::{Case, promoted_elsewhere, replica};
    use pgherd_types::{Lsn, MemberDoc, Timeline};

    /// This node is `a`, and `b` is the leader on timeline 2.
    fn cluster() -> Case {
        promoted_elsewhere(replica(), 1000).with_member("c", |doc| doc.timeline = Some(Timeline(2)))
    }

    fn cause(case: Case, standby: &str, replicatefrom: &str) -> Option<Unusable> {
        let (view, _) = case.build();
        let tags = Tags {
            replicatefrom: Some(replicatefrom.into()),
            ..Tags::default()
        };
        source(&view, view.cluster.get().unwrap(), &standby.into(), &tags).err()
    }

    #[test]
    fn the_member_key_gives_the_same_cause_on_every_member() {
        type Change = fn(&mut MemberDoc);
        let cases: [(Change, _); 7] = [
            (|_| (), None),
            (
                |doc| doc.role = Some(Role::Demoted),
                Some(Unusable::NotStandby),
            ),
            (
                |doc| (doc.state, doc.trouble) = ("stopped".into(), Some("diverged".into())),
                Some(Unusable::StaysDown),
            ),
            (|doc| doc.shutting_down = true, Some(Unusable::ShuttingDown)),
            (|doc| doc.tags = doc.tags.drained(), Some(Unusable::Drained)),
            (
                |doc| doc.has_foreign_data = true,
                Some(Unusable::ForeignData),
            ),
            (
                |doc| doc.timeline = Some(Timeline(0)),
                Some(Unusable::OldTimeline),
            ),
        ];
        for standby in ["a", "d"] {
            for (change, expected) in cases {
                assert_eq!(
                    cause(cluster().with_member("c", change), standby, "c"),
                    expected
                );
            }
            assert_eq!(cause(cluster(), standby, "x"), Some(Unusable::NoMemberKey));
            assert_eq!(
                cause(cluster(), standby, standby),
                Some(Unusable::NotConfigured)
            );
        }
    }

    #[test]
    fn a_detour_concerns_only_the_standby_that_lacks_wal() {
        let detour = || {
            let (around, until) = ("c".into(), Lsn(5000));
            cluster().with_view(|view| {
                view.upstream.begin_detour(Detour {
                    around,
                    until,
                    retry_at: view.began,
                })
            })
        };
        assert_eq!(cause(detour(), "a", "c"), Some(Unusable::Avoided));
        assert_eq!(cause(detour(), "d", "c"), None);
    }
}
