//! Whether a site with `remote_site` may have a primary.
//!
//! Only a cluster that has had no primary for a while waits for a report, so an ordinary failover
//! is not delayed. An unreachable site blocks the start only if this site has been down, which is
//! when an operator would have promoted the other one.

use super::servers;
use crate::View;
use crate::state::remote_site::outage_threshold;
use core::time::Duration;
use pgherd_types::site_record::{
    SiteReport, SiteResponse, SiteRole, SiteSample, SiteServer, SiteTerm, Successor,
};
use pgherd_types::{Error, Instant, Timeline, err};

const REPORT_MAX_AGE: Duration = Duration::from_secs(15);

#[derive(Clone, PartialEq, Debug)]
pub enum Clearance {
    Granted,
    AwaitsReport,
    Denied(Error),
}

pub fn applies(view: &View) -> bool {
    view.settings.remote_site.is_some() && view.settings.standby_cluster.is_none()
}

pub fn is_recent(view: &View, now: Instant) -> bool {
    let cleared_at = view.remote_site.cleared_at;
    cleared_at.is_some_and(|at| now < at + outage_threshold(&view.settings))
}

pub fn of(view: &View, now: Instant) -> Clearance {
    if let Some(cause) = superseded(view) {
        return Clearance::Denied(cause);
    }
    if !applies(view) || view.may_be_writable() || is_recent(view, now) {
        return Clearance::Granted;
    }
    let Some(report) = view.remote_site.report_since(now.minus(REPORT_MAX_AGE)) else {
        return Clearance::AwaitsReport;
    };
    if let Some((host, _)) = servers::primary(view, report) {
        return Clearance::Denied(err!(
            "the other site accepts writes, so this site starts no primary: {host} is a primary",
            hint = "find out which site has the latest commits, and run pgherd demote-cluster at \
                    the other one"
        ));
    }
    let is_running = view.remote_site.is_running(&view.settings, now);
    match unconfirmed(view, report).filter(|_| !is_running) {
        Some(cause) => Clearance::Denied(err!(
            "the other site may have taken over, so this site starts no primary",
            source = cause,
            hint = "restore the connection; if the other site has no primary, run pgherd \
                    promote-cluster --primary-is-down"
        )),
        None => Clearance::Granted,
    }
}

pub fn successor(view: &View) -> Option<&Successor> {
    let memory = &view.remote_site;
    let known = (memory.record.superseded_by.as_ref()).or(memory.successor.as_ref());
    known.filter(|_| applies(view))
}

pub fn superseded(view: &View) -> Option<Error> {
    let host = &successor(view)?.host;
    Some(err!(
        "the other site has taken over, so this site starts no primary: the cluster of {host} was \
         promoted later",
        hint = "run pgherd demote-cluster; if the other site is down and this one must replace \
                it, run pgherd promote-cluster --primary-is-down"
    ))
}

/// A server in the report whose site was promoted after this one.
pub fn find_successor(view: &View, report: &SiteReport) -> Option<Successor> {
    let own = view.remote_site.record.term;
    let timeline = own_timeline(view)?;
    let later_term = |it: &SiteSample| match it.role {
        Some(SiteRole::Primary(term)) if term.is_comparable_with(own) => {
            (term > own).then_some(term)
        }
        _ if it.in_recovery => None,
        Some(SiteRole::Primary(term)) => {
            (term != own && (it.timeline, term) > (timeline, own)).then_some(term)
        }
        // That site is being demoted or stopped, or is about to publish a new term.
        Some(_) => None,
        None => (it.timeline > timeline).then(SiteTerm::default),
    };
    servers::samples(view, report).find_map(|(server, sample)| {
        let (host, term) = (server.host.clone(), later_term(sample)?);
        Some(Successor { host, term })
    })
}

/// Two primaries must compare the same pair of timelines, so a primary ignores reservations.
pub fn own_timeline(view: &View) -> Option<Timeline> {
    let running = view.serving();
    if let Some(primary) = running.filter(|it| !it.in_recovery) {
        return primary.timeline;
    }
    let local = running.and_then(|it| it.timeline);
    let latest = view.cluster.get()?.latest_timeline();
    local.max(Some(view.control()?.wal_timeline())).max(latest)
}

/// The problem with a site of which no server has shown that it has not taken over. A site that
/// has never had a server cannot have been promoted.
fn unconfirmed(view: &View, report: &SiteReport) -> Option<Error> {
    let known = &view.remote_site.record.known_hosts;
    let site_of = |server: &SiteServer| match (known.get(&server.host), &server.response) {
        (Some(name), _) => Some(name.as_str()),
        (None, SiteResponse::Rejected(_)) => Some(""),
        (None, _) => None,
    };
    let is_confirmed = |site: &str| {
        report.servers.iter().any(|server| match &server.response {
            SiteResponse::Sample(it) if it.role != Some(SiteRole::Promoting) => {
                site.is_empty() || site == it.cluster_name || Some(site) == site_of(server)
            }
            _ => false,
        })
    };
    let mut servers = report.servers.iter();
    let server = servers.find(|it| site_of(it).is_some_and(|site| !is_confirmed(site)))?;
    servers::failure(server).or_else(|| Some(err!("{} is being promoted", server.host)))
}

/// What keeps this site read-only, for the member key.
pub fn trouble(view: &View, now: Instant) -> Option<Error> {
    let has_primary = view.cluster.get()?.running_primary().is_some();
    match of(view, now) {
        Clearance::Denied(cause) if !has_primary || successor(view).is_some() => Some(cause),
        _ => None,
    }
}
