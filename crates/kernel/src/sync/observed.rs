//! Builds the planner's input from this node's view.

use super::eligible::eligible;
use super::grace::{self, StandbyDeadline};
use super::view::{Presence, SyncMember, SyncView};
use super::voters;
use crate::View;
use crate::cascade::{self, Unusable};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, Instant, Member, MemberName, RunningServer, StandbyNames, SyncKey, SyncMode, SyncName,
    SyncNames, SyncSeen, SyncSettings,
};

/// Replaying this much WAL is faster than the restart of a former primary.
const REPLAY_BACKLOG_MAX_BYTES: u64 = 16 << 20;

/// How long a promotion waits for a standby to publish its last position.
const POSITION_TIMEOUT: Duration = Duration::from_millis(200);

/// A standby that takes longer to confirm WAL is replaced as a voter, if a spare does not. This is
/// just below the interval between two observations.
const SLOW_STANDBY_DELAY: Duration = Duration::from_millis(900);

impl View {
    /// The planner's input; `None` until both the DCS and PostgreSQL have been observed.
    pub fn sync_view(&self, now: Instant) -> Option<SyncView> {
        let (cluster, running) = (self.cluster.get()?, self.controllable()?);
        let (memory, at) = (&self.sync, self.postgres.when()?);
        let user_names = StandbyNames::read(&running.sync.user_names);
        let names = match StandbyNames::read(&running.sync.names) {
            names if self.settings.sync_mode() == SyncMode::Off => names,
            names => names.without_pending(),
        };
        // A promotion stays strict, because it is not yet known whether a standby will follow.
        let is_waived = memory.waiver.applies(now) && !running.in_recovery;
        let mut planned = SyncView {
            me: SyncName::from(&self.me.name),
            site: self.me.site.clone(),
            settings: SyncSettings {
                mode: self.settings.sync_mode(),
                strict: self.settings.sync.strict && !is_waived,
                ..self.settings.sync
            },
            key: self.sync_key(cluster),
            // A takeover that a resignation has invited may still be in flight.
            in_doubt: match memory.resigned_at {
                Some(_) => Some(cluster.sync.revision()),
                None => memory.in_doubt,
            },
            // A value set outside the agent's configuration file also belongs to the user.
            user_names: if running.sync.managed {
                user_names
            } else {
                names.clone()
            },
            names: Some(names),
            rows: memory.streaming_standbys(running, at),
            foreign: memory.identities.excluded().clone(),
            members: self.sync_members(now),
            position: running.position().unwrap_or_default(),
            ready: memory.ready.clone(),
            reconnect_grace: false,
            expected: match memory.primary_since {
                Some(since) if now >= since + grace::NEW_STANDBY_TIMEOUT => SyncNames::new(),
                _ => memory.expected.clone(),
            },
            caught_up: self.caught_up_standbys(cluster, running),
            no_commits_yet: running.in_recovery,
        };
        planned.reconnect_grace = !is_waived && grace::awaited(self, &planned, now).is_some();
        Some(planned)
    }

    /// When this primary will continue without a synchronous standby, if it is about to.
    pub(crate) fn last_standby_deadline(&self, now: Instant) -> Option<StandbyDeadline> {
        let planned = self.sync_view(now).filter(|_| self.leads(now))?;
        let may_drop = planned.settings.mode != SyncMode::Off && !self.settings.sync.strict;
        let deadline = grace::awaited(self, &planned, now)?;
        (may_drop && eligible(&planned).picked.is_empty()).then_some(deadline)
    }

    /// A key that refers to another system identifier or to this node's former name, that predates
    /// stranded commits, or that has been rolled back, guarantees nothing and must be rewritten.
    fn sync_key(&self, cluster: &Cluster) -> SyncSeen {
        let former = self.former_name(cluster);
        let me = SyncName::from(&self.me.name);
        let guarantees_others = |key: &SyncKey| !key.standbys.is_empty() || !key.is_led_by(&me);
        let others_lack_data = self.system_id_changed(cluster) || self.unreplicated.are_stranded();
        let outdated = |key: &SyncKey| {
            self.rollback().is_some()
                || (others_lack_data && guarantees_others(key))
                || former.as_ref().is_some_and(|former| key.has_member(former))
        };
        match &cluster.sync {
            SyncSeen::Valid(key) if outdated(key) => SyncSeen::Garbage {
                mod_revision: key.mod_revision,
            },
            other => other.clone(),
        }
    }

    /// Until when the promotion waits for a standby that could replace the former primary in the key.
    pub(crate) fn awaits_caught_up_standby(
        &self,
        cluster: &Cluster,
        running: &RunningServer,
    ) -> Option<Instant> {
        let (change, key) = (&self.leader_change, cluster.sync.active()?);
        change.outage.as_ref()?.wal_end?;
        let is_spare = |Member { name, doc, .. }: &Member| {
            !key.has_member(&name.into())
                && doc.is_running()
                && doc.is_eligible()
                && doc.tags.allows_sync()
                && !doc.delays_replay
        };
        let awaits = self.settings.sync_mode() == SyncMode::On
            && !self.promotion.approved
            && cluster.other_members(&self.me.name).any(is_spare)
            && self.caught_up_standbys(cluster, running).is_empty();
        awaits.then_some(change.elected_at? + POSITION_TIMEOUT)
    }

    /// A standby publishes its position as soon as its primary has shut down. It can follow the next
    /// timeline only after it has replayed all of that WAL.
    fn caught_up_standbys(&self, cluster: &Cluster, running: &RunningServer) -> SyncNames {
        let outage = self.leader_change.outage.as_ref();
        let ended_on = outage
            .and_then(|it| Some(it.wal_end?.0))
            .filter(|it| running.in_recovery && running.timeline == Some(*it));
        let Some((timeline, end)) = ended_on.zip(running.position()) else {
            return SyncNames::new();
        };
        let has_all_wal = |it: &&Member| {
            (it.doc.timeline, it.position()) == (Some(timeline), end)
                && !it.doc.delays_replay
                && !it.doc.has_foreign_data
                && it
                    .doc
                    .replay_lsn
                    .is_some_and(|lsn| end.ahead_of(lsn) <= REPLAY_BACKLOG_MAX_BYTES)
        };
        let others = cluster.other_members(&self.me.name);
        others
            .filter(has_all_wal)
            .map(|it| SyncName::from(&it.name))
            .collect()
    }

    fn slow_standbys(&self) -> Option<SyncNames> {
        let (primary, at) = (
            self.running().filter(|it| !it.in_recovery)?,
            self.postgres.when()?,
        );
        let expected = self
            .standby_lags
            .position_at(at.minus(SLOW_STANDBY_DELAY))?;
        let rows = self.sync.streaming_standbys(primary, at).into_iter();
        let (current, slow): (Vec<_>, Vec<_>) = rows.partition(|it| it.lsn >= Some(expected));
        // The walsender of a broken connection lingers beside the new one.
        let mut slow = SyncNames::from_iter(slow.into_iter().map(|it| it.name));
        slow.retain(|name| current.iter().all(|it| it.name != *name));
        Some(slow)
    }

    fn sync_members(&self, now: Instant) -> BTreeMap<SyncName, SyncMember> {
        let (cluster, slow) = (self.cluster.get(), self.slow_standbys().unwrap_or_default());
        let member = |(name, seen_at): (&MemberName, Instant)| {
            let doc = cluster
                .and_then(|cluster| cluster.members.get(name))
                .map(|member| &member.doc);
            let sync_name = SyncName::from(name);
            let tags = self.sync.tags.get(&sync_name).cloned().unwrap_or_default();
            let presence = match doc {
                Some(doc) if doc.is_operational() => Presence::Running,
                Some(_) => Presence::NotRunning,
                None if now < seen_at + self.settings.ttl => Presence::SeenRecently,
                None => Presence::Gone,
            };
            let source = tags.replicatefrom.as_deref().map(MemberName::from);
            let bypassed = &self.bypassed_sources;
            let is_returning = source
                .as_ref()
                .is_some_and(|source| bypassed.is_returning(source));
            // A standby that leaves its source can replace it. After a promotion, every source is
            // briefly on the old timeline, and its standbys stay connected or return at once.
            let stays = |cluster: &Cluster| {
                let judgement = cascade::source(self, cluster, name, &tags);
                matches!(judgement, Ok(_) | Err(Unusable::OldTimeline))
            };
            let source = source.filter(|_| cluster.is_some_and(|cluster| stays(cluster)));
            let it = SyncMember {
                presence,
                nosync: tags.nosync,
                nofailover: !tags.allows_promotion()
                    || is_returning
                    || doc.is_some_and(|doc| doc.ineligible.is_some() || doc.yields_sync)
                    || cluster.is_some_and(|it| it.prefers_another_host(name)),
                sync_priority: tags.sync_rank(),
                replicate_from: source.as_ref().map(SyncName::from),
                site: self.peers.site(name).map(Into::into),
                is_requested: cluster.is_some_and(|cluster| voters::is_requested(cluster, name)),
                delays_replay: doc.is_some_and(|doc| doc.delays_replay),
                is_slow: slow.contains(&sync_name),
            };
            (sync_name, it)
        };
        self.peers.last_seen().map(member).collect()
    }
}
