//! How long would a failover take once every member runs pgherd?

use super::{Observations, completion};
use pgherd_api::summary::FailoverTime;
use pgherd_kernel::waits_for_standbys_at_startup;
use pgherd_types::{Cluster, LocalCommits, Member, PRODUCT_VERSION, SyncKey, SyncMode, SyncSeen};

/// An estimate is `None` if the cluster could not fail over.
#[derive(Clone, Debug, Default)]
pub struct Forecast {
    /// With the present configuration.
    pub migrated: Option<FailoverTime>,
    /// With `synchronous_mode`, for a cluster that could enable it.
    pub synchronous: Option<FailoverTime>,
}

impl Observations {
    /// `has_takeover` is whether the DCS supports early failover.
    pub fn forecast(&self, has_takeover: bool) -> Forecast {
        let migrated = migrated(completion::complete(self));
        let time = |it: &Observations| it.judge(&it.election(has_takeover)).failover_time;
        Forecast {
            migrated: time(&migrated),
            synchronous: synchronous(migrated).as_ref().and_then(time),
        }
    }
}

fn migrated(mut read: Observations) -> Observations {
    let supports_early_failover = |read: &Observations, member: &Member| {
        let version = read.response(&member.name).and_then(|it| it.server_version);
        let inspection = read.inspections.get(&member.name).into_iter();
        let mut local_commits = inspection.flat_map(|it| &it.server.sync.local_commits);
        version.is_none_or(|it| u32::try_from(it).is_ok_and(waits_for_standbys_at_startup))
            && !local_commits.any(|it| matches!(it, LocalCommits::Server { .. }))
    };
    for mut member in read.cluster.members.clone().into_values() {
        member.doc.early_failover = supports_early_failover(&read, &member);
        member.doc.supports_challenges = true;
        member.doc.pgherd = Some(PRODUCT_VERSION.to_owned());
        read.cluster.members.insert(member.name.clone(), member);
    }
    read
}

fn synchronous(mut read: Observations) -> Option<Observations> {
    if read.settings.sync_mode() != SyncMode::Off || read.settings.standby_cluster.is_some() {
        return None;
    }
    read.settings.sync.mode = SyncMode::On;
    read.cluster.sync = SyncSeen::Valid(sync_key(&read.cluster)?);
    Some(read)
}

fn sync_key(cluster: &Cluster) -> Option<SyncKey> {
    let leader = &cluster.leader.as_ref()?.name;
    let standby = cluster
        .other_members(leader)
        .find(|it| it.doc.is_running() && it.doc.is_eligible() && it.doc.tags.allows_sync())?;
    Some(SyncKey {
        leader: Some(leader.clone()),
        standbys: [(&standby.name).into()].into(),
        ..SyncKey::default()
    })
}
