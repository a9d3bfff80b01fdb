//! Keeps a copy of a member out of elections. In failsafe mode, the original and its peers keep
//! running without the DCS, and then show that only in their responses. A copy has another address
//! than the `failsafe` key lists for its name, but so does a member that has moved. These rules apply
//! only to such nodes.

use crate::View;
use pgherd_types::{
    Cluster, Instant, PeerReport, PeerResponse, PeerStatus, RunningServer, SyncName,
};

fn statuses(reports: &[PeerReport]) -> impl Iterator<Item = (&PeerReport, &PeerStatus)> {
    reports.iter().filter_map(|report| match &report.response {
        PeerResponse::Status(status) => Some((report, status)),
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
    })
}

/// Whether a primary may be running. A response under this node's name can also be its own, but not
/// if it is from a primary, or from a server that is down. Silence does not refute earlier responses.
pub(super) fn original_may_run(view: &View, reports: &[PeerReport], now: Instant) -> bool {
    let shows_original = |(report, status): (&PeerReport, &PeerStatus)| {
        status.failsafe_ack_ms > 0 || (report.name == view.me.name && status.position.is_zero())
    };
    view.peers.has_responded_as_primary(&view.me.name)
        || now < view.peers.acks_until()
        || statuses(reports).any(shows_original)
}

/// Whether a member of the `sync` key has commits that the original may have acknowledged. The
/// ballot ignores such a member if it cannot be promoted, because it trusts this node's name.
pub(super) fn is_outdated(
    cluster: &Cluster,
    running: &RunningServer,
    reports: &[PeerReport],
) -> bool {
    let is_ahead = |(report, status): (&PeerReport, &PeerStatus)| {
        let key = cluster.sync.active();
        key.is_some_and(|it| it.has_member(&SyncName::from(&report.name)))
            && Some(status.position) > running.position()
    };
    statuses(reports).any(is_ahead)
}
