//! Adds to the key and the response of each Patroni member what a pgherd member would report.

use super::{Inspection, Observations, members, slots};
use crate::hosts::differences;
use pgherd_api::Field;
use pgherd_api::probe::Probe;
use pgherd_api::status::{Status, StatusExtension};
use pgherd_conditions::server::SERVER_DIFFERS;
use pgherd_types::{Member, MemberDoc};
use std::sync::Arc;

pub(super) fn complete(read: &Observations) -> Observations {
    let mut completed = read.clone();
    for member in members(&read.cluster) {
        let response = read.response(&member.name);
        let response = response.map(|it| completed_response(read, member, it));
        let key = Member {
            doc: completed_key(read, member, response.as_ref()),
            ..member.clone()
        };
        completed.cluster.members.insert(key.name.clone(), key);
        let probe = response.map(|it| (member.name.clone(), Probe::Responded(Arc::new(it))));
        completed.survey.extend(probe);
    }
    // Patroni reserves no timelines, and its election does not need the `history` key to be current.
    let timelines = members(&read.cluster).map(|it| it.doc.timeline);
    completed.cluster.timeline_reserved = timelines.fold(read.cluster.timeline_reserved, Ord::max);
    let compared = completed.cluster.clone();
    for Member { name, doc, .. } in completed.cluster.members.values_mut() {
        if doc.pgherd.is_none() {
            let found = differences(name, &compared).unwrap_or_default();
            let conditions = found.values().map(|it| SERVER_DIFFERS.condition(it, None));
            doc.conditions.extend(conditions);
        }
    }
    completed
}

fn completed_response(read: &Observations, member: &Member, response: &Status) -> Status {
    let mut response = response.clone();
    let inspection = read.inspections.get(&member.name);
    if let Some(Inspection { server, .. }) = inspection
        && member.doc.omits_replication_state()
    {
        response.replication_state = Field::or_absent(server.replication_state().map(Into::into));
    }
    response.pgherd = Field::or_absent(inspection.map(|it| StatusExtension {
        local_commits: Field::Valid(it.server.sync.local_commits.clone()),
        slots: crate::documents::slots::of_server(&it.server),
        ..StatusExtension::default()
    }));
    response
}

/// Patroni writes the key once per `loop_wait`, so its positions are replaced by the response's.
fn completed_key(read: &Observations, member: &Member, response: Option<&Status>) -> MemberDoc {
    let mut doc = member.doc.clone();
    if let Some(xlog) = response.and_then(|it| it.xlog.get()) {
        (doc.receive_lsn, doc.replay_lsn) = (xlog.received_location, xlog.replayed_location);
        doc.xlog_location = xlog.location.or(doc.receive_lsn.max(doc.replay_lsn));
    }
    let Some(inspection) = read.inspections.get(&member.name) else {
        // A delayed standby must have this tag.
        doc.delays_replay = !doc.tags.allows_promotion();
        return doc;
    };
    doc.delays_replay = inspection.server.delays_replay;
    doc.commits_wait = inspection.server.sync.local_commits.is_empty();
    doc.host = Some(inspection.host.clone());
    doc.conditions.extend_from_slice(&inspection.conditions);
    doc.conditions
        .extend(slots::risks(read, member, &inspection.server));
    doc
}
