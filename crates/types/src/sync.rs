//! Synchronous replication: the requested mode, the `sync` key, and the standbys that PostgreSQL
//! waits for.

use crate::{CrossSite, MemberName, Revision};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// A member name with the equality that PostgreSQL and the `sync` key use: names are compared by
/// [`MemberName::application_name`], ignoring ASCII case. The name in the `sync` key therefore
/// equals the name that PostgreSQL shows for the same member. The case of non-ASCII letters is
/// significant.
#[derive(Clone, Debug, derive_more::Display)]
pub struct SyncName(MemberName);

/// A set of names, in the order used in the `sync` key and in `synchronous_standby_names`.
pub type SyncNames = BTreeSet<SyncName>;

impl SyncName {
    /// The name in its original spelling.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
    pub fn member(&self) -> &MemberName {
        &self.0
    }
    /// The name as it appears in `synchronous_standby_names`.
    pub fn application_name(&self) -> Cow<'_, str> {
        self.0.application_name()
    }
    /// Whether the name identifies exactly one member in both the `sync` key and
    /// `synchronous_standby_names`. It does not if it contains a comma or has surrounding
    /// whitespace (the key is split at commas and trimmed), is `*` (any standby) or is a
    /// placeholder (no standby).
    pub fn is_usable(&self) -> bool {
        let name = self.as_str();
        let plain = !name.is_empty() && name == name.trim() && !name.contains([',', '\0']);
        let is_placeholder =
            name.eq_ignore_ascii_case(PLACEHOLDER) || name.starts_with(PENDING_PREFIX);
        plain && name != "*" && !is_placeholder
    }
}

impl PartialEq for SyncName {
    fn eq(&self, other: &Self) -> bool {
        self.application_name()
            .eq_ignore_ascii_case(&other.application_name())
    }
}
impl Eq for SyncName {}
impl Ord for SyncName {
    fn cmp(&self, other: &Self) -> Ordering {
        let (one, other) = (self.application_name(), other.application_name());
        one.bytes()
            .map(|b| b.to_ascii_lowercase())
            .cmp(other.bytes().map(|b| b.to_ascii_lowercase()))
    }
}
impl PartialOrd for SyncName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl From<&str> for SyncName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}
impl From<MemberName> for SyncName {
    fn from(name: MemberName) -> Self {
        Self(name)
    }
}
impl From<&MemberName> for SyncName {
    fn from(name: &MemberName) -> Self {
        Self(name.clone())
    }
}

/// A name that no standby has. A primary that waits for it acknowledges no commit.
pub const PLACEHOLDER: &str = "__patroni_strict_sync_replica_placeholder__";

/// Turns a name into a placeholder that holds the standby's place in `synchronous_standby_names`,
/// but matches no connection.
pub const PENDING_PREFIX: &str = "__pgherd_pending__";

/// `synchronous_mode`.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum SyncMode {
    /// pgherd does not manage synchronous replication; the user's PostgreSQL parameters apply.
    #[default]
    Off,
    /// Every chosen standby has every acknowledged commit.
    On,
    /// Any `number` of the chosen standbys have each acknowledged commit.
    Quorum,
}

/// The configuration of synchronous replication.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct SyncSettings {
    /// `synchronous_mode`.
    pub mode: SyncMode,
    /// `synchronous_mode_strict`: block commits rather than run without a synchronous standby.
    pub strict: bool,
    /// `synchronous_node_count`: how many standbys must confirm a commit, if that many are
    /// available.
    pub node_count: u32,
    /// `synchronous_spare_count`: how many voters mode `quorum` has beyond `node_count`. `None`
    /// means no limit.
    pub spare_count: Option<u32>,
    /// `maximum_lag_on_syncnode`, in bytes: standbys further behind are not chosen.
    pub maximum_lag: Option<u64>,
    /// `synchronous_cross_site`.
    pub cross_site: CrossSite,
}

impl Default for SyncSettings {
    fn default() -> Self {
        Self {
            mode: SyncMode::Off,
            strict: false,
            node_count: 1,
            spare_count: None,
            maximum_lag: None,
            cross_site: CrossSite::Any,
        }
    }
}

impl SyncSettings {
    /// The requested number of synchronous standbys, at least one.
    pub fn wanted(&self) -> usize {
        self.node_count.max(1) as usize
    }
    /// The largest number of voters in mode `quorum`, if there is a limit.
    pub fn voters_max(&self) -> Option<usize> {
        let spare_count = self.spare_count.filter(|_| self.mode == SyncMode::Quorum)?;
        Some(self.wanted().saturating_add(spare_count as usize))
    }
    /// Whether this lag is within `maximum_lag_on_syncnode`.
    pub fn allows_lag(&self, bytes: u64) -> bool {
        self.maximum_lag
            .is_none_or(|limit| limit == 0 || bytes <= limit)
    }
}

/// The `sync` key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SyncKey {
    /// The revision of the last modification.
    pub mod_revision: Revision,
    /// The primary that wrote the key. Without one, synchronous mode is not yet active.
    pub leader: Option<MemberName>,
    /// How many other voters a candidate must have caught up with; 0 outside quorum mode.
    pub quorum: u32,
    /// The standbys (voters).
    pub standbys: SyncNames,
}

impl SyncKey {
    /// The standbys and the leader.
    pub fn members(&self) -> SyncNames {
        self.standbys
            .iter()
            .cloned()
            .chain(self.leader.as_ref().map(SyncName::from))
            .collect()
    }
    pub fn is_led_by(&self, name: &SyncName) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| SyncName::from(leader) == *name)
    }
    /// Whether the key names this leader and at least one standby.
    pub fn has_standbys_of(&self, leader: &MemberName) -> bool {
        self.is_led_by(&leader.into()) && !self.standbys.is_empty()
    }
    /// A copy of the key in which one member is renamed.
    pub fn renamed(&self, former: &SyncName, now: &MemberName) -> Self {
        let leader = if self.is_led_by(former) {
            Some(now.clone())
        } else {
            self.leader.clone()
        };
        let name = |name: &SyncName| {
            if name == former {
                now.into()
            } else {
                name.clone()
            }
        };
        Self {
            leader,
            standbys: self.standbys.iter().map(name).collect(),
            ..self.clone()
        }
    }
    /// Whether the key lists the name as a standby or as the leader.
    pub fn has_member(&self, name: &SyncName) -> bool {
        self.is_led_by(name) || self.standbys.contains(name)
    }
}

/// The `sync` key as it was read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SyncSeen {
    #[default]
    Absent,
    /// The value could not be parsed.
    Garbage {
        /// The revision of the last modification.
        mod_revision: Revision,
    },
    Valid(SyncKey),
}

impl SyncSeen {
    /// The key, if it is valid and names a leader.
    pub fn active(&self) -> Option<&SyncKey> {
        match self {
            Self::Valid(key) if key.leader.is_some() => Some(key),
            Self::Valid(_) | Self::Absent | Self::Garbage { .. } => None,
        }
    }
    /// The active key, unless `mode` is off.
    pub fn active_in(&self, mode: SyncMode) -> Option<&SyncKey> {
        self.active().filter(|_| mode != SyncMode::Off)
    }
    /// The revision that a write must compare; `None` if the key must not exist.
    pub fn revision(&self) -> Option<Revision> {
        match self {
            Self::Absent => None,
            Self::Garbage { mod_revision } => Some(*mod_revision),
            Self::Valid(key) => Some(key.mod_revision),
        }
    }
}

/// A change to PostgreSQL for synchronous replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncApply {
    /// Set `synchronous_standby_names`, overriding the user's value. The change survives a restart.
    Names(StandbyNames),
    /// Restore the user's value.
    UserNames,
    /// Write a WAL record without waiting for standbys.
    ForceWal,
}

/// The method of `synchronous_standby_names`.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum SyncKind {
    /// `FIRST n`: the first `n` connected standbys in the list.
    #[default]
    First,
    /// `ANY n`.
    Any,
}

/// A parsed value of `synchronous_standby_names`. The order of the list is not preserved. The agent
/// only writes lists in which order is irrelevant: all names are required, or the method is `ANY`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StandbyNames {
    pub kind: SyncKind,
    /// How many standbys a commit waits for; 0 if replication is asynchronous.
    pub number: u32,
    /// The listed names, including the placeholder but not `*`.
    pub names: SyncNames,
    /// The list contains `*`, which matches any standby.
    pub has_star: bool,
    /// The subset of `names` that is written with [`PENDING_PREFIX`]. Commits wait for these
    /// standbys as if they were disconnected.
    pub pending: SyncNames,
}

impl StandbyNames {
    /// Asynchronous replication.
    pub fn none() -> Self {
        Self::default()
    }
    /// Commits wait for all of these standbys. An empty set means asynchronous replication.
    pub fn all(names: SyncNames) -> Self {
        Self {
            kind: SyncKind::First,
            number: count(&names),
            names,
            has_star: false,
            pending: SyncNames::new(),
        }
    }
    /// Commits wait for any `number` of these standbys. An empty set or 0 means asynchronous
    /// replication.
    pub fn any(number: u32, names: SyncNames) -> Self {
        match number.min(count(&names)) {
            0 => Self::none(),
            number => Self {
                kind: SyncKind::Any,
                number,
                names,
                has_star: false,
                pending: SyncNames::new(),
            },
        }
    }
    /// Commits wait for the placeholder, so none is acknowledged.
    pub fn blocked(kind: SyncKind) -> Self {
        Self {
            kind,
            number: 1,
            names: SyncNames::from([PLACEHOLDER.into()]),
            has_star: false,
            pending: SyncNames::new(),
        }
    }
    /// Whether replication is asynchronous.
    pub fn is_none(&self) -> bool {
        self.number == 0
    }
    /// Whether the list contains only the placeholder.
    pub fn is_blocked(&self) -> bool {
        !self.has_star && self.names.len() == 1 && self.names.contains(&PLACEHOLDER.into())
    }
}

fn count(names: &SyncNames) -> u32 {
    u32::try_from(names.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_ignoring_ascii_case() {
        let set: SyncNames = ["n1", "N1", "n2"].map(SyncName::from).into();
        assert_eq!(set.len(), 2);
        assert!(set.contains(&"N2".into()) && !set.contains(&"n3".into()));
        assert_ne!(SyncName::from("ä"), SyncName::from("Ä"));
    }

    #[test]
    fn a_member_name_equals_its_application_name() {
        let host = |number: u8| MemberName(format!("{}{number}", "long-host-name-".repeat(5)));
        for name in [host(1), "münchen".into(), "a,b\n".into()] {
            let shown = SyncName::from(&*name.application_name());
            assert_eq!(SyncName::from(&name), shown);
            assert_eq!(
                StandbyNames::all([name.into()].into())
                    .to_string()
                    .trim_matches('"'),
                shown.as_str()
            );
        }
        assert_eq!(
            SyncNames::from([host(1), host(2)].map(SyncName::from)).len(),
            2
        );
    }

    #[test]
    fn ambiguous_names_are_unusable() {
        for usable in ["n1", "a b", "first", "x\"y"] {
            assert!(SyncName::from(usable).is_usable(), "{usable}");
        }
        for bad in [
            "",
            " n1",
            "n1 ",
            "a,b",
            "*",
            PLACEHOLDER,
            "__PATRONI_STRICT_SYNC_REPLICA_PLACEHOLDER__",
        ] {
            assert!(!SyncName::from(bad).is_usable(), "{bad}");
        }
    }

    #[test]
    fn only_a_valid_key_with_a_leader_is_active() {
        let key = SyncKey {
            mod_revision: Revision::new(4),
            leader: Some("a".into()),
            ..SyncKey::default()
        };
        assert!(SyncSeen::Valid(key.clone()).active().is_some());
        assert!(
            SyncSeen::Valid(SyncKey {
                leader: None,
                ..key.clone()
            })
            .active()
            .is_none()
        );
        let seen = SyncSeen::Valid(SyncKey {
            standbys: ["A".into(), "b".into()].into(),
            ..key.clone()
        });
        assert!(
            seen.active_in(SyncMode::On).is_some() && seen.active_in(SyncMode::Quorum).is_some()
        );
        assert_eq!(
            seen.active_in(SyncMode::Off),
            None,
            "a key left by an earlier leader is ignored"
        );
        let listed = seen.active().unwrap();
        let members = listed.members();
        assert_eq!(
            (members.len(), members.contains(&"B".into())),
            (2, true),
            "the leader is counted once"
        );
        assert!(
            listed.has_member(&"B".into())
                && listed.has_member(&"A".into())
                && !listed.has_member(&"c".into())
        );
        assert!(listed.is_led_by(&"A".into()) && !listed.is_led_by(&"b".into()));
        assert_eq!(
            SyncSeen::Garbage {
                mod_revision: Revision::new(3)
            }
            .active(),
            None
        );
        assert_eq!(
            (SyncSeen::Absent.revision(), SyncSeen::Valid(key).revision()),
            (None, Some(Revision::new(4)))
        );
    }

    #[test]
    fn the_standby_count_is_capped_and_zero_means_asynchronous() {
        assert!(StandbyNames::any(0, SyncNames::from(["a".into()])).is_none());
        assert_eq!(
            StandbyNames::any(3, SyncNames::from(["a".into()])).number,
            1
        );
        assert!(StandbyNames::all(SyncNames::new()).is_none());
        assert!(
            StandbyNames::blocked(SyncKind::Any).is_blocked() && !StandbyNames::none().is_blocked()
        );
    }
}
