//! The cluster state stored in the DCS.

use crate::site_record::SiteRecord;
use crate::{
    ChangeIndex, ClusterOperation, FailoverKey, FailoverSummary, HistoryRow, LeaseId, Lsn, Member,
    MemberDoc, MemberName, MemberRecords, Revision, Role, ServerPhase, Settings, SyncSeen,
    SystemId, Timeline, TimelineCause, TimelineOrigin, Upgrade, WalPadding,
};
use std::collections::{BTreeMap, BTreeSet};

/// The `initialize` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Initialize {
    /// Empty value: a node is bootstrapping. pgherd attaches the key to that node's lease; Patroni
    /// uses no lease.
    InProgress {
        /// The lease to which the key is attached.
        lease: Option<LeaseId>,
    },
    /// The system identifier every member must have.
    Done(SystemId),
    /// Neither empty nor a system identifier.
    Garbage,
}

/// The `leader` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderKey {
    pub name: MemberName,
    /// The lease to which the key is attached. With `None`, no agent renews the key and it never
    /// expires.
    pub lease: Option<LeaseId>,
}

/// Why the last leader lock is gone, as far as the DCS shows it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum LockEnd {
    /// Its lease has expired, so the holder is fenced.
    Expired,
    /// The holder has given up the primary role.
    Released,
    /// The lock was deleted, or its lease may have been replaced. The primary may still be running.
    Removed,
}

/// The `status` key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StatusKey {
    /// Last known position of the leader; zero when unknown.
    pub optime: Lsn,
    /// Slot name to position.
    pub slots: BTreeMap<String, Lsn>,
    /// Slots of absent members that are still retained.
    pub retain_slots: Vec<String>,
    /// `current_site`: the leader's site, which the next election prefers.
    pub site: Option<String>,
    /// The system identifier of the leader's data directory, to which `optime` and the `history`,
    /// `timeline` and `sync` keys refer. `None` if the leader's agent does not write this field.
    pub system: Option<SystemId>,
    /// The leader shut down on this timeline and released the lock in the transaction that wrote
    /// this key, so it has no WAL after `optime`. `None` if the leader may have written more.
    pub ended_on: Option<Timeline>,
    /// How long the checkpoints before that shutdown had blocked commits, in milliseconds.
    pub blocked_ms: u64,
    /// Replaces `ended_on` in a DCS without transactions, where the leader may have kept the lock and
    /// written more.
    pub shut_down_on: Option<Timeline>,
    /// The primary that had flushed its WAL up to `optime`, and its timeline. `None` if Patroni, an
    /// older release or a standby leader wrote the key.
    pub published_by: Option<(MemberName, Timeline)>,
    /// That primary is in maintenance mode, so the expiry of its lease does not fence it.
    pub is_unfenced: bool,
    /// The end of a record that each other member is known to have flushed.
    pub flushed: BTreeMap<MemberName, (Timeline, Lsn)>,
    /// The most recent timelines that a manual failover has ended, oldest first.
    pub accepted_losses: Vec<Timeline>,
    /// The padding directly before the segment of `optime`.
    pub padding: Option<WalPadding>,
    /// The most recent timelines whose primary was replaced by an early failover, oldest first.
    pub early_failovers: Vec<Timeline>,
    /// The most recent timelines that no leader continued and that have no acknowledged commit,
    /// oldest first.
    pub abandoned_timelines: Vec<Timeline>,
    pub consumer_slots: BTreeMap<String, crate::ConsumerSlot>,
    /// The logical slots whose consumers would skip changes, with the timeline of the last primary
    /// that has stopped each.
    pub stopped_slots: BTreeMap<String, Option<Timeline>>,
    /// The last timeline that began for each cause.
    pub origins: Vec<TimelineOrigin>,
    /// Written by `pgherd store recover`, and removed by the first primary.
    pub recovery: Option<Box<StoreRecovery>>,
}

impl StatusKey {
    /// The timeline of the clean shutdown at `optime`, if there was one.
    pub fn shutdown_timeline(&self) -> Option<Timeline> {
        self.ended_on.or(self.shut_down_on)
    }

    /// The primary that has written this key in maintenance mode.
    pub fn unfenced_primary(&self) -> Option<&MemberName> {
        let (name, _) = self.published_by.as_ref()?;
        self.is_unfenced.then_some(name)
    }
}

/// The keys are a copy of unknown age, so the next election needs the position of every database.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct StoreRecovery {
    pub databases: Vec<MemberName>,
    /// An operator has accepted the loss of the commits that only these databases have.
    pub lost: Vec<MemberName>,
}

/// The `config` or `config_history` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigKey {
    /// The revision of the last modification.
    pub mod_revision: Revision,
    /// The raw value, which may be invalid.
    pub text: String,
    /// Whether the value is a JSON object.
    pub valid: bool,
}

/// Everything under the cluster's prefix, from one consistent read.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// The position of this read among the changes in the DCS.
    pub index: ChangeIndex,
    /// `initialize`.
    pub initialize: Option<Initialize>,
    /// `leader`.
    pub leader: Option<LeaderKey>,
    /// `None` while there is a leader key, or if the adapter cannot know the cause.
    pub lock_end: Option<LockEnd>,
    /// `members/*`, by name.
    pub members: BTreeMap<MemberName, Member>,
    /// `status`.
    pub status: StatusKey,
    /// Whether `status` was written after the current leader acquired the lock, rather than by its
    /// predecessor.
    pub status_is_leaders: bool,
    /// `history`; `None` if absent or invalid.
    pub history: Option<Vec<HistoryRow>>,
    /// `failover_history`, a pgherd extension: the latest summaries, oldest first.
    pub failovers: Vec<FailoverSummary>,
    /// `timeline`, a pgherd extension: the highest timeline ever reserved for a promotion.
    pub timeline_reserved: Option<Timeline>,
    /// `config`.
    pub config: Option<ConfigKey>,
    /// `config_history`, a pgherd extension.
    pub config_history: Option<ConfigKey>,
    /// `failover`, even if it contains no request.
    pub failover: Option<FailoverKey>,
    /// `sync`.
    pub sync: SyncSeen,
    /// `failsafe`: the API URL of every member, as last written by a leader.
    pub failsafe: Option<BTreeMap<MemberName, String>>,
    /// `operation`, a pgherd extension; `None` if absent or invalid.
    pub operation: Option<ClusterOperation>,
    /// The revision of that key, even if it is invalid.
    pub operation_revision: Option<Revision>,
    /// `member_records`, a pgherd extension.
    pub records: MemberRecords,
    /// `cluster_id`, a pgherd extension.
    pub id: Option<crate::ClusterId>,
    /// `site_role`, a pgherd extension.
    pub site: SiteRecord,
    /// On Kubernetes, the members whose Pods are being deleted.
    pub terminating: BTreeSet<MemberName>,
    /// On Kubernetes, all Pods of the cluster, including those without a running agent.
    pub pods: Option<BTreeSet<MemberName>>,
}

impl Cluster {
    /// The latest test of a backup that has passed on any member that is present.
    pub fn passed_verification(&self) -> Option<crate::PassedVerification> {
        let members = self.members.values();
        members.filter_map(|it| it.verification()?.passed).max()
    }

    pub fn doc_of(&self, member: &MemberName) -> Option<&MemberDoc> {
        Some(&self.members.get(member)?.doc)
    }

    /// The members whose keys name this site.
    pub fn members_in<'c>(&'c self, site: &'c str) -> impl Iterator<Item = &'c Member> {
        let members = self.members.values();
        members.filter(move |member| member.doc.site.as_deref() == Some(site))
    }

    /// All members but this one.
    pub fn other_members<'c>(
        &'c self,
        name: &MemberName,
    ) -> impl DoubleEndedIterator<Item = &'c Member> + Clone {
        self.members.values().filter(move |it| it.name != *name)
    }
    /// Whether the leader key names this member.
    pub fn is_led_by(&self, name: &MemberName) -> bool {
        self.leader.as_ref().is_some_and(|key| key.name == *name)
    }
    /// The leader key, unless it names this member.
    pub fn other_leader(&self, name: &MemberName) -> Option<&LeaderKey> {
        self.leader.as_ref().filter(|key| key.name != *name)
    }
    /// The member that holds the leader lock, if its member key exists.
    pub fn leader_member(&self) -> Option<&Member> {
        self.members.get(&self.leader.as_ref()?.name)
    }

    /// The progress of the leader's checkpoint or shutdown.
    pub fn leader_checkpoint(&self) -> Option<crate::CheckpointProgress> {
        self.leader_member()?.doc.checkpoint
    }

    /// Changes while a leader change advances in a phase that grows with the database: the former
    /// leader's checkpoint and shutdown, or its successor's restartpoint and replay.
    pub fn leader_change_progress(&self) -> impl PartialEq + use<> {
        let leader = self.leader_member().map(|member| &member.doc);
        let successor = leader.filter(|doc| doc.role == Some(crate::Role::Replica));
        let replayed = successor.and_then(|doc| doc.replay_lsn);
        (
            self.leader_checkpoint(),
            self.awaited_checkpointer(),
            replayed,
        )
    }

    fn awaited_checkpointer(&self) -> Option<u64> {
        let members = self.members.values();
        members.filter_map(|it| it.doc.awaits_checkpointer).max()
    }

    /// The switchover or failover request, if it can still be canceled.
    pub fn cancelable_request(&self) -> Option<&FailoverKey> {
        let is_checkpointing = self.leader_checkpoint().is_some_and(|it| !it.is_shutdown);
        let is_serving = |it: &Member| it.doc.role == Some(Role::Primary) && it.doc.is_running();
        let awaits_successor =
            self.awaited_checkpointer().is_some() && self.leader_member().is_some_and(is_serving);
        self.manual()
            .filter(|key| key.schedule.is_some() || is_checkpointing || awaits_successor)
    }
    /// Whether this member's key still shows a running primary although another member is the
    /// leader. After an early failover, the key of a failed node remains until its lease expires,
    /// and its contents are outdated. In maintenance mode such a primary may really be running.
    pub fn is_deposed(&self, Member { name, doc, .. }: &Member) -> bool {
        self.leader.as_ref().is_some_and(|key| key.name != *name)
            && doc.role == Some(Role::Primary)
            && doc.state == ServerPhase::Running.as_str()
            && !doc.pause
    }
    /// Whether the leader key names this member but is attached to no lease, because an operator or
    /// a tool that copies keys created it. Such a key has no holder and never expires. Only the
    /// named member may acquire or delete it.
    pub fn has_unleased_leader_key(&self, member: &MemberName) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|key| key.lease.is_none() && key.name == *member)
    }
    /// Whether a manual failover requires the statement that the former primary is down.
    pub fn needs_down_statement(&self, settings: &Settings, candidate: &MemberName) -> bool {
        !self.unfenced_members().is_empty() || self.may_have_failsafe_primary(settings, candidate)
    }

    /// The members that may be a primary without the leader lock, as the other members report.
    pub fn unfenced_members(&self) -> BTreeSet<&MemberName> {
        let members = self.members.values();
        members.flat_map(|it| &it.doc.unfenced_members).collect()
    }

    /// In failsafe mode, any registered member may be the primary without the DCS, and without the
    /// knowledge of an unregistered candidate. Only its member key rules that out.
    pub fn may_have_failsafe_primary(&self, settings: &Settings, candidate: &MemberName) -> bool {
        let may_be_primary = |name| {
            let doc = self.doc_of(name);
            doc.is_none_or(|it| !it.is_down() && it.role != Some(Role::Replica))
        };
        let listed = self.failsafe.as_ref().filter(|_| settings.failsafe_mode);
        listed.is_some_and(|it| !it.contains_key(candidate) && it.keys().any(may_be_primary))
    }

    /// The primary that has last published its position, and its timeline. The commit of a major
    /// upgrade deletes the key, and the leader may then release the lock with a position of the old
    /// system, but without its identifier.
    pub fn last_primary(&self) -> Option<&(MemberName, Timeline)> {
        let is_current = self.initialize == Some(Initialize::Done(self.status.system?));
        self.status.published_by.as_ref().filter(|_| is_current)
    }

    /// Whether the member reports that it is ineligible, and is below a position that it had
    /// flushed. The position alone proves nothing, because its member key may be older.
    pub fn has_lost_wal(&self, member: &Member) -> bool {
        let status = &self.status;
        let publisher = status
            .published_by
            .as_ref()
            .filter(|it| it.0 == member.name);
        let published = publisher.map(|(_, timeline)| (*timeline, status.optime));
        let flushed = status.flushed.get(&member.name).copied().max(published);
        let position = member.doc.timeline.map(|it| (it, member.position()));
        member.doc.ineligible.is_some() && position.is_some() && position < flushed
    }

    /// The member that a manual failover should promote: the one with the most WAL, among those
    /// that respond and that it can promote. A member key outlives an unreachable member.
    pub fn failover_candidate(&self, responds: impl Fn(&Member) -> bool) -> Option<&Member> {
        let can_be_promoted = |it: &Member| {
            it.doc.is_operational()
                && it.doc.tags.allows_promotion()
                && (it.doc.ineligible.is_none() || self.has_lost_wal(it))
        };
        let members = self.members.values();
        members
            .filter(|it| !self.is_led_by(&it.name) && can_be_promoted(it) && responds(it))
            .max_by_key(|it| (it.doc.timeline, it.position()))
    }

    /// The complete command for a manual failover to this member, for hints.
    pub fn failover_command(&self, settings: &Settings, candidate: &MemberName) -> String {
        FailoverKey::command(candidate, self.needs_down_statement(settings, candidate))
    }

    /// The `operation` key also keeps the last operation after its end.
    pub fn has_active_operation(&self) -> bool {
        self.operation.as_ref().is_some_and(|it| it.is_active())
    }
    /// The major upgrade that is in progress, or was the last operation.
    pub fn upgrade(&self) -> Option<&Upgrade> {
        self.operation.as_ref()?.upgrade()
    }
    /// The restore that is in progress, or was the last operation.
    pub fn restore(&self) -> Option<&crate::Restore> {
        self.operation.as_ref()?.restore()
    }
    /// The leader, if its member key shows a running primary.
    pub fn running_primary(&self) -> Option<&Member> {
        self.leader_member().filter(|it| {
            it.doc.role == Some(crate::Role::Primary)
                && it.doc.state == crate::ServerPhase::Running.as_str()
        })
    }
    /// A revert moves the leader lock on request, but without a `failover` key.
    pub fn is_reverting(&self) -> bool {
        self.upgrade()
            .is_some_and(|it| it.phase == crate::UpgradePhase::Reverting)
            || self
                .restore()
                .is_some_and(|it| it.phase == crate::RestorePhase::Reverting)
    }
    /// The last timeline of the current system that began for this cause, according to `status`.
    pub fn origin(&self, cause: TimelineCause) -> Option<TimelineOrigin> {
        let origin = self.status.origins.iter().find(|it| it.cause == cause)?;
        (self.initialize == Some(Initialize::Done(self.status.system?))).then_some(*origin)
    }
    /// The timeline that the last restore of the current system has created. Two keys record it.
    pub fn restored_timeline(&self) -> Option<Timeline> {
        let committed = self.operation.as_ref().and_then(|it| it.restored.as_ref());
        let committed =
            committed.filter(|it| self.initialize == Some(Initialize::Done(it.system_id)));
        let published = self.origin(TimelineCause::Restore).map(|it| it.timeline);
        published.max(committed.map(|it| it.timeline))
    }
    /// Whether this member stays on the old version in the major upgrade that is in progress.
    pub fn keeps_on_old_version(&self, member: &MemberName) -> bool {
        self.upgrade().is_some_and(|it| {
            !it.check_only && !it.phase.has_ended() && it.kept.as_ref() == Some(member)
        })
    }
    /// The pending switchover or manual failover request, if any.
    pub fn manual(&self) -> Option<&FailoverKey> {
        self.failover.as_ref().filter(|key| key.asks())
    }
    /// The ancestors of the leader's timeline.
    pub fn history_of<'c>(&'c self, leader: &'c Member) -> Option<&'c [HistoryRow]> {
        leader.doc.history.as_deref().or(self.history.as_deref())
    }
    /// The history of the leader or, without one, the `history` key.
    pub fn current_history(&self) -> &[HistoryRow] {
        let of_leader = self
            .leader_member()
            .and_then(|it| it.doc.history.as_deref());
        of_leader.or(self.history.as_deref()).unwrap_or_default()
    }
    /// The highest timeline the cluster is known to have used: from `history`, reservations and
    /// restores.
    pub fn latest_timeline(&self) -> Option<Timeline> {
        let from_history = self
            .history
            .as_ref()
            .map(|rows| rows.last().map_or(Timeline(1), |r| r.timeline.next()));
        from_history
            .max(self.timeline_reserved)
            .max(self.restored_timeline())
    }
    /// The members in the `failsafe` key, with their addresses; `None` if registration is not required.
    pub fn listed_members(&self, settings: &Settings) -> Option<&BTreeMap<MemberName, String>> {
        let listed = self.failsafe.as_ref();
        listed.filter(|members| settings.failsafe_mode && !members.is_empty())
    }
    /// The members that could replace this leader because its Pod is being deleted.
    pub fn successors_of_terminating(&self, leader: &MemberName) -> impl Iterator<Item = &Member> {
        let applies = self.is_led_by(leader) && self.terminating.contains(leader);
        self.members.values().filter(move |it| {
            let stays = !self.terminating.contains(&it.name) && !it.doc.shutting_down;
            applies && stays && it.doc.tags.allows_promotion()
        })
    }

    /// Whether the last primary has shut down and released the lock, and no promotion has begun since.
    pub fn was_handed_over(&self) -> bool {
        self.status.ended_on.is_some() && self.latest_timeline() <= self.status.ended_on
    }

    /// Whether no member runs Patroni, so that pgherd's lower minimum timeouts may apply. Patroni
    /// always publishes its version; a member key without one is invalid and is ignored.
    pub fn all_members_run_pgherd(&self) -> bool {
        self.members
            .values()
            .all(|m| m.doc.pgherd.is_some() || m.doc.version.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberDoc;

    #[test]
    fn one_patroni_member_makes_a_mixed_cluster_but_an_invalid_key_does_not() {
        let cluster = |docs: Vec<MemberDoc>| {
            let name = |n: usize| MemberName(format!("m{n}"));
            let member = |(n, doc)| {
                (
                    name(n),
                    Member {
                        name: name(n),
                        lease: None,
                        doc,
                    },
                )
            };
            Cluster {
                members: docs.into_iter().enumerate().map(member).collect(),
                ..Cluster::default()
            }
        };
        let of = |version: Option<&str>, pgherd: Option<&str>| MemberDoc {
            version: version.map(str::to_owned),
            pgherd: pgherd.map(str::to_owned),
            ..MemberDoc::default()
        };
        let (ours, patroni) = (of(Some("4.1.4"), Some("0.1.0")), of(Some("4.1.5"), None));
        assert!(cluster(vec![ours.clone(), of(None, None)]).all_members_run_pgherd());
        assert!(!cluster(vec![ours, patroni]).all_members_run_pgherd());
    }
}
