//! The planner's input.

use super::ready::{ReadyMemory, StandbyRow};
use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};
use pgherd_types::{Lsn, Revision, StandbyNames, SyncName, SyncNames, SyncSeen, SyncSettings};

/// The state of a member according to its member key.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum Presence {
    /// The member key shows `running`, or a warm standby.
    #[default]
    Running,
    /// The member key has expired within the grace period. All keys expire together after a DCS
    /// outage.
    SeenRecently,
    /// The member key has been missing for longer.
    Gone,
    /// The member key shows another state.
    NotRunning,
}

impl Presence {
    /// Any other member is not newly chosen. While it streams, it stays synchronous until another
    /// standby can replace it.
    pub(super) fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::SeenRecently)
    }
}

/// A member and its last known tags.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyncMember {
    pub presence: Presence,
    /// Tag `nosync`.
    pub nosync: bool,
    /// The member is chosen last, because it cannot or should not be promoted.
    pub nofailover: bool,
    /// Tag `sync_priority`; 0 or less means never.
    pub sync_priority: i32,
    /// Tag `replicatefrom`, unless `cascade::source` finds that source unusable.
    pub replicate_from: Option<SyncName>,
    pub site: Option<String>,
    /// A switchover to this member or to its site is requested.
    pub is_requested: bool,
    /// Its replay is delayed or paused, so its promotion would take long.
    pub delays_replay: bool,
    /// It advances, but has not confirmed the WAL that this primary had a second ago.
    pub is_slow: bool,
}

impl Default for SyncMember {
    fn default() -> Self {
        Self {
            presence: Presence::Running,
            nosync: false,
            nofailover: false,
            sync_priority: 1,
            replicate_from: None,
            site: None,
            is_requested: false,
            delays_replay: false,
            is_slow: false,
        }
    }
}

pub(super) fn may_be_chosen(member: &SyncMember) -> bool {
    !member.nosync && member.sync_priority > 0
}

/// The complete input of the planner. `key`, `names` and `rows` are as last observed, never as last
/// requested.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyncView {
    /// This node, which holds the leader lock and is out of recovery.
    pub me: SyncName,
    /// This node's site.
    pub site: Option<String>,
    pub settings: SyncSettings,
    /// The `sync` key.
    pub key: SyncSeen,
    /// The revision compared by a write or deletion of the `sync` key whose outcome is unknown
    /// (`Some(None)` if it required the key to be absent). Kept until a later write has succeeded
    /// or the revision has changed.
    pub in_doubt: Option<Option<Revision>>,
    /// PostgreSQL's `synchronous_standby_names`; `None` while it is not known.
    pub names: Option<StandbyNames>,
    /// The user's value of that parameter, which applies when synchronous mode is off.
    pub user_names: StandbyNames,
    /// The streaming standbys, read together with `names`.
    pub rows: Vec<StandbyRow>,
    /// Names whose acknowledgements may come from another WAL receiver than the member's.
    pub foreign: SyncNames,
    /// All other members, including those whose keys have expired.
    pub members: BTreeMap<SyncName, SyncMember>,
    /// This primary's flushed position, read together with `names`.
    pub position: Lsn,
    /// The proven standbys. [`ReadyMemory::observe`] must have been called with the same `names`
    /// and `rows`.
    pub ready: ReadyMemory,
    /// Listed standbys are given time to connect, unless a replacement is already connected.
    pub reconnect_grace: bool,
    /// Just before and after a promotion: the members that are known to be alive, or are retained.
    pub expected: SyncNames,
    /// Before a promotion: the running standbys that have all WAL of this node.
    pub caught_up: SyncNames,
    /// This primary cannot have acknowledged a commit yet. False unless proven.
    pub no_commits_yet: bool,
}

impl SyncView {
    /// The expected members that can become synchronous standbys of this primary.
    pub(super) fn expected_standbys(&self) -> impl Iterator<Item = &SyncName> {
        self.expected.iter().filter(|name| {
            let is_direct = |it: &SyncMember| {
                it.replicate_from
                    .as_ref()
                    .is_none_or(|source| !self.expected.contains(source))
            };
            let member = self.members.get(name);
            name.is_usable()
                && self.site_allows(name)
                && member.is_none_or(|it| may_be_chosen(it) && is_direct(it))
        })
    }

    /// The standbys listed in `synchronous_standby_names` or in the key.
    pub(super) fn chosen(&self) -> SyncNames {
        let names = self.names.iter().flat_map(|names| &names.names);
        let key = self.key.active().into_iter().flat_map(|key| &key.standbys);
        names.chain(key).cloned().collect()
    }
}
