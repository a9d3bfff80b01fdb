//! The summary: is the cluster healthy, can it fail over right now, and could data be lost?

mod backup;
mod cluster_operation;
mod conditions;
mod data_loss;
mod drains;
mod failover;
mod failover_time;
mod health;
mod local_commits;
pub(crate) mod no_primary;
mod observed;
mod standby_caches;
mod standby_clusters;
#[cfg(test)]
mod tests;

use crate::site_loss::Placement;
use crate::{store, without_cluster};
use observed::{Observed, ObservedMember};
use pgherd_api::Field;
use pgherd_api::cluster::ClusterMember;
use pgherd_api::explain::Explanation;
use pgherd_api::probe::Survey;
use pgherd_api::summary::{
    Answer, DEPARTED, DepartedMember, Level, PresentMember, Problem, SitesSummary, Summary,
    SummaryMember,
};
use pgherd_membership::StoreStatus;
use pgherd_types::{Instant, NodeStatus};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time of each member's latest departure in RFC 3339 format, by name. The member may have
/// rejoined since.
pub type Departures = BTreeMap<String, String>;

pub struct Inputs<'a> {
    pub status: &'a NodeStatus,
    /// Includes this node.
    pub survey: &'a Survey,
    /// The election that would follow the loss of the leader; `None` if the coordinator did not
    /// respond.
    pub prediction: Option<&'a Explanation>,
    /// The same after the loss of the leader's whole site, if it has one.
    pub site_election: Option<&'a Explanation>,
    /// `None` with an external DCS.
    pub store: Option<&'a StoreStatus>,
    pub departures: &'a Departures,
    /// How long a major upgrade has been in its phase.
    pub phase_age: Option<Duration>,
    pub now: Instant,
}

pub fn summary(inputs: &Inputs) -> Summary {
    let status = inputs.status;
    let document = crate::documents::cluster::document(status, inputs.now);
    let (Some((cluster, _)), Some(document)) = (&status.cluster, document) else {
        let (name, dcs) = (status.name.as_str(), &status.store);
        let cause = format!("{name} has not been able to read the cluster from {dcs}");
        return Summary {
            pause: status.settings.pause,
            ..without_cluster((&status.scope, name), &cause.into(), inputs.store)
        };
    };
    let leader = cluster.leader.as_ref().map(|leader| &leader.name);
    // Both lists are ordered by name.
    let members = cluster.members.values().zip(&document.members);
    let members = members.map(|(key, listed)| ObservedMember {
        key,
        is_leader: leader == Some(&key.name),
        listed,
        probe: inputs.survey.get(&key.name),
        has_walsender: observed::has_walsender(inputs.survey, key),
    });
    let observed = Observed {
        status,
        cluster,
        store: inputs.store,
        members: members.collect(),
        phase_age: inputs.phase_age,
        is_outdated: crate::node::cluster_is_outdated(status, inputs.now),
    };
    let mut departed = inputs.departures.clone();
    departed.retain(|name, _| observed.member(name).is_none() && cluster.records.is_active(name));
    // A StatefulSet replaces a deleted Pod at once, unless it was scaled down.
    if let Some(pods) = &cluster.pods {
        departed.retain(|name, _| pods.contains(&name.as_str().into()));
    }

    let conditions = conditions::reported(&observed);
    let mut problems = health::problems(&observed, &conditions, &departed);
    let local_commits = local_commits::find(&observed);
    problems.extend(local_commits::problems(&local_commits));
    store::add_problems(inputs.store, &mut problems);
    let health = health::verdict(&observed, &problems);
    let failover = failover::verdict(&observed, &conditions, inputs.prediction);
    let lease = inputs.prediction.and_then(|it| it.lease.as_ref());
    let failover_time = lease
        .filter(|_| failover.answer == Answer::Yes && observed.planned_pause().is_none())
        .and_then(|lease| failover_time::estimate(&observed, lease));
    let data_loss = data_loss::verdict(&observed, &local_commits);
    let store = inputs.store.map(store::summary);
    let levels = [&health, &failover, &data_loss].map(|verdict| verdict.level);
    let store_level = store.as_ref().map_or(Level::Ok, |it| it.verdict.level);
    let present = observed.members.iter();
    let present = present.map(|member| present_member(&observed, member, &problems));
    let departed = departed.iter().map(|(name, at)| {
        SummaryMember::Departed(DepartedMember {
            name: name.clone(),
            state: DEPARTED.to_owned(),
            level: Level::Warning,
            reachable: false,
            departed_at: at.clone(),
        })
    });
    let drained = cluster
        .records
        .in_state(pgherd_types::RecordedState::Drained);
    let drained = drained
        .filter(|name| !cluster.members.contains_key(*name))
        .map(|name| {
            SummaryMember::Departed(DepartedMember {
                name: name.to_string(),
                state: "drained".to_owned(),
                level: Level::Ok,
                reachable: false,
                departed_at: String::new(),
            })
        });
    Summary {
        name: status.name.to_string(),
        scope: status.scope.clone(),
        level: levels.into_iter().fold(store_level, Level::max),
        no_primary: no_primary::find(&observed, &failover),
        health,
        failover,
        failover_time,
        standby_caches: standby_caches::summaries(&observed),
        data_loss,
        local_commits,
        store,
        sites: sites(&observed, inputs.site_election),
        standby_clusters: standby_clusters::summaries(&observed),
        backups: backup::verdict(cluster, &conditions),
        members: present
            .chain(departed)
            .chain(drained)
            .map(Into::into)
            .collect(),
        problems,
        advice: (conditions::advice(&observed, &conditions).into_iter())
            .chain(drains::advice(&observed))
            .collect(),
        pause: status.settings.pause,
        operation: cluster_operation::summary(cluster),
        failovers: document.pgherd.failovers,
    }
}

fn sites(observed: &Observed, election: Option<&Explanation>) -> Option<SitesSummary> {
    observed.serving_leader()?;
    let standbys = observed.standbys().filter(|member| member.is_operational());
    let placement = Placement {
        cluster: observed.cluster,
        settings: &observed.status.settings,
        store: observed.store,
        standbys: standbys.map(|member| member.key).collect(),
        election,
    };
    placement.summary()
}

fn present_member(
    observed: &Observed,
    member: &ObservedMember,
    problems: &[Problem],
) -> SummaryMember {
    let own = problems
        .iter()
        .filter(|problem| problem.member.as_deref() == Some(member.name()));
    let state = match member.is_unreachable() {
        true => "unreachable",
        false if !member.is_running() => member.state(),
        false => member.replication_state().unwrap_or(member.state()),
    };
    let mut listed = member.listed.clone();
    // The progress in a member key is read only once per `loop_wait`.
    if let Some(progress) = member.extension().and_then(|it| it.progress) {
        listed.pgherd.progress = Some(progress);
    }
    SummaryMember::Present(Box::new(PresentMember {
        entry: ClusterMember {
            state: Some(state.to_owned()),
            ..listed
        },
        level: own.map(|it| it.level).max().unwrap_or(Level::Ok),
        reachable: member.probe.map(|_| !member.is_unreachable()),
        pgherd_version: member.key.doc.pgherd.clone(),
        server_version: member.reported().and_then(|it| it.server_version),
        connections: member.extension().and_then(|it| it.connections.clone()),
        virtual_ips: member
            .extension()
            .map(|it| it.virtual_ips.clone())
            .unwrap_or_default(),
        disks: member
            .extension()
            .map(|it| it.disks.clone())
            .unwrap_or_default(),
        slots: member
            .extension()
            .map(|it| it.slots.clone())
            .unwrap_or_default(),
        upstream: match member.is_leader {
            true => Field::Absent,
            false => Field::or_null(observed.upstream(member).map(str::to_owned)),
        },
    }))
}
