//! What this agent knows about the other site, and about the uptime of its own.

use core::time::Duration;
use pgherd_types::site_record::{SiteRecord, SiteReport, Successor};
use pgherd_types::{Instant, Lsn, Settings};

#[derive(Clone, Debug, Default)]
pub struct RemoteSite {
    /// The last value of the `site_role` key.
    pub record: SiteRecord,
    /// When that value was first read.
    pub record_read_at: Instant,
    /// The first and the last of an uninterrupted series of reads of the DCS.
    dcs_contact: Option<(Instant, Instant)>,
    /// The site was allowed to have a primary at some time during that series.
    was_cleared: bool,
    /// The last successful check, or the last time at which none was needed.
    pub cleared_at: Option<Instant>,
    /// When the outstanding query was sent.
    pub query_sent_at: Option<Instant>,
    /// The last report, and when it was requested.
    pub report: Option<(SiteReport, Instant)>,
    /// A successor that the key does not show yet.
    pub successor: Option<Successor>,
    /// Set on the standby leader while it has to decide on a promotion.
    pub promotion: Option<PendingPromotion>,
}

#[derive(Clone, Debug)]
pub struct PendingPromotion {
    pub since: Instant,
    /// The received and the replayed position, and since when they are unchanged.
    pub progress: (Option<(Lsn, Lsn)>, Instant),
    /// Since when every report has shown a source that was shut down cleanly.
    pub shut_down_since: Option<Instant>,
}

/// A longer interruption is an outage of the site, and not a failover within it.
pub fn outage_threshold(settings: &Settings) -> Duration {
    settings.ttl + settings.loop_wait * 2
}

impl RemoteSite {
    pub fn clear(&mut self, now: Instant) {
        (self.cleared_at, self.was_cleared) = (Some(now), true);
    }

    /// Whether this site has had no outage since it was last allowed to have a primary.
    pub fn is_running(&self, settings: &Settings, now: Instant) -> bool {
        self.was_cleared && self.dcs_contact_since(settings, now).is_some()
    }

    /// The beginning of the current series of reads.
    pub fn dcs_contact_since(&self, settings: &Settings, now: Instant) -> Option<Instant> {
        let (first, last) = self.dcs_contact?;
        (now < last + outage_threshold(settings)).then_some(first)
    }

    pub fn cluster_read(&mut self, record: &SiteRecord, settings: &Settings, now: Instant) {
        let since = self.dcs_contact_since(settings, now);
        let has_heartbeat = record.heartbeat > self.record.heartbeat;
        self.was_cleared = since.is_some() && (self.was_cleared || has_heartbeat);
        self.dcs_contact = Some((since.unwrap_or(now), now));
        if record.revision != self.record.revision {
            self.record_read_at = now;
        }
        if record.superseded_by.is_some() || record.term > self.record.term {
            self.successor = None;
        }
        self.record.update(record);
    }

    /// The last report, unless it was requested before this time.
    pub fn report_since(&self, since: Instant) -> Option<&SiteReport> {
        let (report, requested_at) = self.report.as_ref()?;
        (*requested_at >= since).then_some(report)
    }
}
