//! The standby leader's decision on the promotion of its cluster.
//!
//! Removing `standby_cluster` from the configuration is only the request: the copy of the section
//! in the `site_role` key stays in effect. A refusal is final, because a request that lingered would
//! promote the cluster during some later shutdown of the source.

use super::servers;
use crate::View;
use crate::lineage::divergence;
use core::time::Duration;
use pgherd_types::site_record::{SiteReport, SiteResponse, SiteRole, SiteServer};
use pgherd_types::{Error, Instant, err};

/// How long a promotion waits while no WAL is received or replayed. A demotion may take 30 s before
/// its shutdown.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// A restart or a switchover in the source also begins with a clean shutdown.
const SHUTDOWN_CONFIRMATION_DELAY: Duration = Duration::from_secs(15);

/// What a report shows about the source.
#[derive(Clone, PartialEq, Debug)]
pub enum Source {
    Writable {
        cause: Error,
        is_demoting: bool,
    },
    /// `lacking` is set until this node has all of its WAL.
    Demoted {
        lacking: Option<Error>,
    },
    /// The source was demoted without pgherd: the local WAL ends with its shutdown checkpoint, and its
    /// standbys have neither more WAL nor a primary.
    ShutDown,
    Unknown {
        cause: Error,
        may_change: bool,
    },
}

/// An operator has removed `standby_cluster`, which is still in effect.
pub fn is_wanted(view: &View) -> bool {
    view.remote_site.record.source.is_some() && view.settings.standby_section.is_none()
}

pub fn is_requested(view: &View) -> bool {
    is_wanted(view) && view.remote_site.record.refusal.is_none()
}

/// The approval or the refusal; `None` while the decision has to wait.
pub fn decision(view: &View, now: Instant) -> Option<Result<(), Error>> {
    let memory = &view.remote_site;
    let pending = memory.promotion.as_ref()?;
    let report = memory.report_since(pending.since.max(memory.record_read_at))?;
    let is_overdue = now >= pending.progress.1 + PROGRESS_TIMEOUT;
    let is_stated = memory.record.primary_is_down;
    let (cause, hint) = match source(view, report) {
        Source::Writable { is_demoting, .. } if is_demoting && !is_overdue => return None,
        Source::Writable { cause, .. } => (
            cause,
            "run pgherd demote-cluster at the other site, and then pgherd promote-cluster here",
        ),
        Source::Demoted { lacking: None } => return Some(Ok(())),
        Source::Demoted { .. } if !is_overdue => return None,
        _ if is_stated => return Some(Ok(())),
        Source::Demoted {
            lacking: Some(cause),
        } => (
            cause,
            "repair the replication and run pgherd promote-cluster, or accept the data loss with \
             pgherd promote-cluster --primary-is-down",
        ),
        Source::ShutDown => {
            let confirmed_at = pending.shut_down_since? + SHUTDOWN_CONFIRMATION_DELAY;
            return memory.report_since(confirmed_at).map(|_| Ok(()));
        }
        Source::Unknown { may_change, .. } if may_change && !is_overdue => return None,
        Source::Unknown { cause, may_change } => (
            cause.context("the primary of the source cluster is not known to be fenced"),
            match may_change {
                // The progress of a shutdown checkpoint cannot be observed from here.
                true => {
                    "run pgherd promote-cluster again once the other site is demoted; if it has \
                     been shut down instead, add --primary-is-down"
                }
                false => {
                    "make sure that it is down and stays down, and run pgherd promote-cluster \
                     --primary-is-down"
                }
            },
        ),
    };
    Some(Err(cause.with_hint(hint)))
}

pub fn source(view: &View, report: &SiteReport) -> Source {
    if let Some((host, sample)) = servers::primary(view, report) {
        return Source::Writable {
            cause: err!("the source cluster accepts writes: {host} is a primary"),
            is_demoting: is_standby_cluster(sample.role),
        };
    }
    let hosts = (view.settings.standby_cluster.as_ref()).filter(|it| it.host.is_some());
    let is_source =
        |server: &SiteServer| hosts.is_none_or(|it| it.is_at(&server.listed.0, server.listed.1));
    let listed = || report.servers.iter().filter(|it| is_source(it));
    let samples = || servers::samples(view, report).filter(|(it, _)| is_source(it));
    let failure = listed().find_map(servers::failure);
    let lacking = lacking_wal(view, samples().map(|(it, _)| it));
    // Without hosts, `remote_site` stands in for the source. It may also list a third site.
    if samples().any(|(_, it)| it.role == Some(SiteRole::StandbyLeader))
        && (hosts.is_some() || failure.is_none())
    {
        return Source::Demoted { lacking };
    }
    // A standby that publishes another role belongs to a cluster that is about to fail over.
    let is_passive = |server: &SiteServer| match &server.response {
        SiteResponse::Sample(it) => it.role.is_none() && Some(it.system_id) == view.system_id(),
        response => *response == SiteResponse::Closed,
    };
    // Refused connections alone also follow a switchover to a host that is not listed.
    let is_stopped = samples().next().is_some() && listed().all(is_passive);
    if is_stopped && lacking.is_none() && report.ends_with_shutdown == Some(true) {
        return Source::ShutDown;
    }
    let may_change = (is_stopped && (lacking.is_some() || report.ends_with_shutdown.is_none()))
        || listed().any(|it| it.response == SiteResponse::NotReady)
        || samples().any(|(_, it)| is_standby_cluster(it.role));
    let cause = failure.unwrap_or_else(|| match listed().next() {
        Some(server) => err!("{} is not the leader of a demoted cluster", server.host),
        None => err!("neither standby_cluster nor remote_site has a host"),
    });
    Source::Unknown { cause, may_change }
}

fn is_standby_cluster(role: Option<SiteRole>) -> bool {
    matches!(role, Some(SiteRole::Standby | SiteRole::StandbyLeader))
}

fn lacking_wal<'r>(view: &View, mut source: impl Iterator<Item = &'r SiteServer>) -> Option<Error> {
    let running = view.serving();
    if running.and_then(divergence::from_source).is_some() {
        return Some(err!(
            "the standby leader has diverged from the source cluster"
        ));
    }
    let timeline = running.and_then(|it| it.timeline);
    let position = running.and_then(|it| it.position());
    source.find_map(|server| match &server.response {
        SiteResponse::Sample(it)
            if Some(it.timeline) > timeline || Some(it.position) > position =>
        {
            Some(err!(
                "the standby leader has not received the WAL of {} up to {} on timeline {}",
                server.host,
                it.position,
                it.timeline
            ))
        }
        _ => None,
    })
}

/// A refusal, for the member key of the standby leader.
pub fn trouble(view: &View, now: Instant) -> Option<Error> {
    let is_shown = is_wanted(view) && view.leads(now);
    let refusal = view
        .remote_site
        .record
        .refusal
        .clone()
        .filter(|_| is_shown)?;
    let trouble = refusal.context("the promotion of this standby cluster was refused");
    Some(trouble.with_hint("to remain a standby cluster, run pgherd demote-cluster"))
}
