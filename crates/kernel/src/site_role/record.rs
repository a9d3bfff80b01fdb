//! The next value of the `site_role` key, and the next query of the other site.

use super::{clearance, promotion, servers};
use crate::View;
use crate::state::requests::RESPONSE_GRACE;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::site_record::{SiteQuery, SiteRecord, SiteResponse, SiteRole, SiteTerm};
use pgherd_types::{Cluster, Initialize, Instant, Now, StandbyCluster, WallTime, err};

const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// While an operator waits for a decision.
const URGENT_QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// PostgreSQL logs each rejected connection.
const REJECTED_QUERY_INTERVAL: Duration = Duration::from_secs(60);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The query, and when it is due.
pub fn query(view: &View, now: Instant) -> Option<(SiteQuery, Instant)> {
    let (settings, memory) = (&view.settings, &view.remote_site);
    // A report is judged against the key.
    view.cluster.get()?;
    let for_promotion = memory.promotion.is_some();
    let is_primary = view.serving().is_some_and(|it| !it.in_recovery);
    let last = memory.report.as_ref();
    let is_rejected = last.is_some_and(|(report, _)| {
        let mut servers = report.servers.iter();
        servers.all(|it| matches!(it.response, SiteResponse::Rejected(_)))
    });
    let interval = match () {
        () if for_promotion => URGENT_QUERY_INTERVAL,
        () if !clearance::applies(view) || view.control().is_none() => return None,
        () if memory.record.primary_is_down => URGENT_QUERY_INTERVAL,
        () if clearance::successor(view).is_some() => return None,
        () if is_primary && is_rejected => REJECTED_QUERY_INTERVAL,
        () if is_primary || !clearance::is_recent(view, now) => QUERY_INTERVAL,
        () => return None,
    };
    let due_at = match memory.query_sent_at {
        Some(at) => at + SiteQuery::TIMEOUT + RESPONSE_GRACE,
        None => last.map_or(now, |(_, at)| *at + interval),
    };
    let sites = settings.standby_cluster.iter().chain(&settings.remote_site);
    let mut servers: Vec<_> = sites
        .flat_map(|site| hosts(site).map(|host| (host, site.port)))
        .collect();
    servers.sort();
    servers.dedup();
    let query = SiteQuery {
        servers,
        for_promotion,
    };
    Some((query, due_at))
}

fn hosts(site: &StandbyCluster) -> impl Iterator<Item = String> {
    site.hosts().map(|host| host.trim().to_string())
}

/// The value to write, if it differs from the stored one.
pub fn change(view: &View, now: Now) -> Option<SiteRecord> {
    let (settings, stored) = (&view.settings, &view.remote_site.record);
    if stored.system.is_none() && settings.standby_section.is_none() && !clearance::applies(view) {
        return None;
    }
    let (cluster, system) = (view.reachable_cluster()?, view.system_id()?);
    if cluster.initialize != Some(Initialize::Done(system)) {
        return None;
    }
    let mut record = stored.clone();
    // The timelines of a new system identifier begin at 1.
    if record.system.replace(system) != Some(system) {
        record.term = SiteTerm {
            promoted_from: 0,
            since: now.wall,
        };
    }
    if let Some(section) = &settings.standby_section {
        record.source = Some(section.clone());
        (record.primary_is_down, record.refusal, record.superseded_by) = (false, None, None);
    } else if record.source.is_some() {
        decide_promotion(view, cluster, &mut record, now);
    } else {
        compare_sites(view, cluster, &mut record, now);
    }
    (record != *stored || stored.revision.is_none()).then_some(record)
}

fn decide_promotion(view: &View, cluster: &Cluster, record: &mut SiteRecord, now: Now) {
    let is_standby_leader = view.remote_site.promotion.is_some();
    // The demotion was withdrawn before it took effect, or Patroni has promoted the cluster.
    if cluster.running_primary().is_some() && !is_standby_leader {
        (record.source, record.primary_is_down, record.refusal) = (None, false, None);
        return;
    }
    let Some(decision) = promotion::decision(view, now.mono) else {
        return;
    };
    let is_stated = core::mem::take(&mut record.primary_is_down);
    record.refusal = decision.err();
    if record.refusal.is_none() {
        record.source = None;
        let reports = view.remote_site.report.iter();
        let samples = reports.flat_map(|(report, _)| servers::samples(view, report));
        let previous = samples.fold(record.term, |latest, (_, sample)| match sample.role {
            Some(SiteRole::Primary(term)) => latest.max(term),
            _ => latest,
        });
        begin_term(view, record, previous, now.wall);
        if is_stated {
            // A lost site is no replica of this one, so no start waits for it until it has responded.
            record.known_hosts.clear();
        } else {
            note_hosts(view, record);
        }
    }
}

fn begin_term(view: &View, record: &mut SiteRecord, previous: SiteTerm, now: WallTime) {
    let term = SiteTerm {
        promoted_from: clearance::own_timeline(view).map_or(1, |it| it.0),
        since: now,
    };
    record.term = term.max(SiteTerm {
        since: WallTime(previous.since.0.saturating_add(1)),
        ..previous
    });
}

fn compare_sites(view: &View, cluster: &Cluster, record: &mut SiteRecord, now: Now) {
    let memory = &view.remote_site;
    record.superseded_by = clearance::successor(view).cloned();
    note_hosts(view, record);
    let is_primary = view.serving().is_some_and(|it| !it.in_recovery);
    if !clearance::applies(view) || (is_primary && record.superseded_by.is_none()) {
        (record.primary_is_down, record.refusal) = (false, None);
    } else if record.primary_is_down {
        apply_statement(view, record, now.wall);
    } else if memory.is_running(&view.settings, now.mono)
        && record.superseded_by.is_none()
        && cluster.running_primary().is_none()
        && !record.known_hosts.is_empty()
        && now.mono >= memory.record_read_at + HEARTBEAT_INTERVAL
    {
        record.heartbeat = record.heartbeat.saturating_add(1);
    }
}

/// A statement about a site that is merely unreachable begins no term. If that site has been
/// promoted after all, it therefore keeps precedence.
fn apply_statement(view: &View, record: &mut SiteRecord, now: WallTime) {
    let memory = &view.remote_site;
    let Some(report) = memory.report_since(memory.record_read_at) else {
        return;
    };
    record.primary_is_down = false;
    record.refusal = servers::primary(view, report).map(|(host, _)| {
        err!(
            "the other site accepts writes: {host} is a primary",
            hint = "run pgherd demote-cluster at one of the sites"
        )
    });
    if record.refusal.is_none() {
        record.heartbeat = record.heartbeat.saturating_add(1);
        if let Some(successor) = record.superseded_by.take() {
            begin_term(view, record, successor.term, now);
        }
    }
}

/// A name is never replaced, so that members with reports of different ages agree.
fn note_hosts(view: &View, record: &mut SiteRecord) {
    let listed: Vec<_> = view.settings.remote_site.iter().flat_map(hosts).collect();
    let report = view.remote_site.report.iter();
    for server in report.flat_map(|(report, _)| &report.servers) {
        let name = match &server.response {
            SiteResponse::Sample(it) if Some(it.system_id) == view.system_id() => &*it.cluster_name,
            SiteResponse::Rejected(_) => "",
            _ => continue,
        };
        let known = record.known_hosts.entry(server.host.clone()).or_default();
        if known.is_empty() {
            known.push_str(name);
        }
    }
    record.known_hosts.retain(|host, _| listed.contains(host));
}
