//! Whether a standby's data is recent enough for readers.
//!
//! A standby must first *catch up*: replay what the leader had written less than `ttl` ago, or without
//! a leader all that the last one has published. It then stays *current* for `ttl` after the last
//! evidence that it misses no WAL. Replay may fall behind from then on. That lag is known and affects
//! all standbys at once, so it is left to the limit of a health check.

use crate::View;
use crate::state::currency::Currency;
use pgherd_types::{Cluster, Instant, Lsn, RunningServer, Server};

impl View {
    /// Call this after an observation of PostgreSQL or of the cluster.
    pub(crate) fn note_currency(&mut self, now: Instant) {
        let mut next = core::mem::take(&mut self.currency);
        match self.serving() {
            Some(server) if server.in_recovery => next.observe(self, server, now),
            None if self
                .postgres
                .get()
                .is_some_and(|it| it.server != Server::Stopped) => {}
            _ => next = Currency::default(),
        }
        self.currency = next;
    }
}

impl Currency {
    fn observe(&mut self, view: &View, server: &RunningServer, now: Instant) {
        if self.postmaster != server.postmaster_start_time {
            *self = Self::default();
            self.postmaster.clone_from(&server.postmaster_start_time);
        }
        let previous = core::mem::replace(&mut self.position, server.position());
        let has_advanced = previous.is_some() && self.position > previous;
        // Without the DCS, a connection alone shows nothing: its upstream may be isolated too.
        let has_contact = view.settings.pause || view.active_failsafe_ack(now).is_some();
        let cluster = view.cluster.get().filter(|_| view.dcs_lost_since.is_none());
        let receives = server.streaming && (has_advanced || (cluster.is_none() && has_contact));
        let observed_at = view.postgres.when().unwrap_or_default();
        let evidence_at = match cluster.zip(view.cluster.when()) {
            _ if server.delays_replay || view.me.tags.nostream => Some(now),
            _ if receives => Some(observed_at),
            Some((cluster, read_at)) if !has_leader(cluster) => Some(read_at),
            Some((cluster, read_at)) if self.position >= Some(cluster.leader_position()) => {
                Some(read_at.min(observed_at))
            }
            _ => None,
        };
        let is_current =
            now < self.until || self.catch_up(view, cluster.map(AsRef::as_ref), server, now);
        if let Some(at) = evidence_at.filter(|_| is_current) {
            (self.until, self.target) = (self.until.max(at + view.settings.ttl), None);
        }
    }

    /// Returns whether the standby has caught up. The target stays fixed for a while, because the
    /// leader is always ahead under load.
    fn catch_up(
        &mut self,
        view: &View,
        cluster: Option<&Cluster>,
        server: &RunningServer,
        now: Instant,
    ) -> bool {
        if server.delays_replay || view.me.tags.nostream {
            return true;
        }
        let published = cluster.map(Cluster::leader_position);
        let Some(latest) = published.max(server.latest_end.filter(|_| server.streaming)) else {
            return false;
        };
        // A new leader can have less WAL than the previous one.
        let is_valid =
            |(target, at): &(Lsn, Instant)| *target <= latest && now < *at + view.settings.ttl;
        let (target, _) = *self
            .target
            .insert(self.target.filter(is_valid).unwrap_or((latest, now)));
        // If there is no evidence now, the target proves nothing later.
        self.target.take_if(|_| server.replayed >= target).is_some()
    }
}

fn has_leader(cluster: &Cluster) -> bool {
    cluster
        .leader_member()
        .is_some_and(|it| it.doc.is_running())
}

#[cfg(test)]
mod tests;
