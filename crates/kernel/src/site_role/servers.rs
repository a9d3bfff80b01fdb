//! What a report shows about the servers of other sites.

use crate::View;
use pgherd_types::site_record::{SiteReport, SiteResponse, SiteSample, SiteServer};
use pgherd_types::{Error, err};

/// The servers of this database system that have responded.
pub fn samples<'r>(
    view: &View,
    report: &'r SiteReport,
) -> impl Iterator<Item = (&'r SiteServer, &'r SiteSample)> + use<'r> {
    let system_id = view.system_id();
    report
        .servers
        .iter()
        .filter_map(move |server| match &server.response {
            SiteResponse::Sample(it) if Some(it.system_id) == system_id => Some((server, it)),
            _ => None,
        })
}

pub fn primary<'r>(view: &View, report: &'r SiteReport) -> Option<(&'r str, &'r SiteSample)> {
    let (server, sample) = samples(view, report).find(|(_, it)| !it.in_recovery)?;
    Some((&server.host, sample))
}

/// Why the server has returned no sample.
pub fn failure(SiteServer { host, response, .. }: &SiteServer) -> Option<Error> {
    Some(match response {
        SiteResponse::Sample(_) => return None,
        SiteResponse::Closed => err!("PostgreSQL is not running on {host}"),
        SiteResponse::NotReady => err!("{host} is starting up or shutting down"),
        SiteResponse::Rejected(cause) => err!("{host} rejects the connection", source = cause),
        SiteResponse::Unreachable(cause) => err!("{host} is unreachable", source = cause),
    })
}
