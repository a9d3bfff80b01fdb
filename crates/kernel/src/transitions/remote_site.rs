//! The `site_role` key, and the reports about other sites.

use crate::site_role::clearance::{self, Clearance};
use crate::site_role::promotion::{self, Source};
use crate::state::remote_site::PendingPromotion;
use crate::state::view::View;
use pgherd_types::site_record::SiteReport;
use pgherd_types::{Cluster, Instant, Lsn};

impl View {
    pub(super) fn site_read(&mut self, cluster: &Cluster, now: Instant) {
        let memory = &mut self.remote_site;
        memory.cluster_read(&cluster.site, &self.settings, now);
        // Keys survive a power loss for `ttl`, so until then only the local server proves that
        // there is a primary.
        let since = memory.dcs_contact_since(&self.settings, now);
        let keys_are_live = since.is_some_and(|it| now > it + self.settings.ttl);
        let primary = cluster.running_primary();
        let has_primary = primary.zip(self.serving()).is_some_and(|(primary, it)| {
            let is_direct = it.upstream == primary.doc.endpoint();
            !it.in_recovery || (it.streaming && (is_direct || keys_are_live))
        });
        if has_primary || self.settings.standby_cluster.is_some() {
            self.remote_site.clear(now);
        }
    }

    pub(super) fn sites_queried(&mut self, report: SiteReport, sent_at: Instant, now: Instant) {
        let outstanding = &mut self.remote_site.query_sent_at;
        if outstanding.take_if(|at| *at == sent_at).is_none() {
            return;
        }
        if clearance::applies(self) && clearance::successor(self).is_none() {
            self.remote_site.successor = clearance::find_successor(self, &report);
        }
        let source = promotion::source(self, &report);
        let position = self.standby_positions();
        if let Some(pending) = &mut self.remote_site.promotion {
            let since = pending.shut_down_since.unwrap_or(now);
            pending.shut_down_since = (source == Source::ShutDown).then_some(since);
            if position != pending.progress.0 && !matches!(source, Source::Writable { .. }) {
                pending.progress = (position, now);
            }
        }
        self.remote_site.report = Some((report, sent_at));
        // A site that keeps running is cleared by any report, which must not outlast an outage.
        let was_needed = !clearance::is_recent(self, now)
            && !self.may_be_writable()
            && !self.remote_site.is_running(&self.settings, now);
        if was_needed && clearance::applies(self) && clearance::of(self, now) == Clearance::Granted
        {
            self.remote_site.clear(now);
        }
    }

    /// Follows every observation, because the lock, the key and the configuration all matter.
    pub(super) fn note_site_role(&mut self, now: Instant) {
        if !clearance::applies(self) {
            self.remote_site.successor = None;
        }
        let position = self.standby_positions();
        if position.is_none() || !promotion::is_requested(self) || !self.leads(now) {
            self.remote_site.promotion = None;
            return;
        }
        self.remote_site.promotion.get_or_insert(PendingPromotion {
            since: now,
            progress: (position, now),
            shut_down_since: None,
        });
    }

    fn standby_positions(&self) -> Option<(Lsn, Lsn)> {
        let standby = self.serving().filter(|it| it.in_recovery)?;
        Some((standby.received, standby.replayed))
    }
}
