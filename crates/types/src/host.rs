//! What the databases need from a member's host, apart from WAL.

use crate::{Cluster, FailoverKey, Member, MemberName, Revision};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// `pgherd_host` in the member key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostReport {
    /// The libraries, collations, dictionaries and settings that fail here, each with its kind
    /// first. Members compare these names.
    pub defects: BTreeSet<String>,
    /// The parameters that affect applications and do not have their default value.
    pub parameters: BTreeMap<String, String>,
    /// The entries of `postgresql.auto.conf` that change this member's configuration. `None` if
    /// they are unknown.
    pub altered: Option<BTreeMap<String, AlteredValue>>,
    /// The names in PostgreSQL's certificate. `true` marks one that is not specific to this host.
    pub certificate_names: BTreeMap<String, bool>,
    /// Some of a primary's unlogged tables and sequences.
    pub unlogged_tables: Vec<String>,
    /// The number of databases that have changed since they were last checked.
    pub unchecked_databases: usize,
    /// The first check of all databases has not finished.
    pub is_incomplete: bool,
    /// The revision of the last switchover request that preceded the check.
    pub checked_for: Option<Revision>,
}

/// A value that was set with `ALTER SYSTEM`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlteredValue {
    /// Its key is not in the DCS, so a reader cannot test a guess of the value.
    pub digest: String,
    /// `None` if the value is long, or can contain a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

impl HostReport {
    /// The limit for each published list. That of the tables also ends with the number of the others.
    pub const ITEMS_MAX: usize = 20;

    /// The defects with which queries return other results, rather than fail.
    pub fn result_defects(&self) -> impl Iterator<Item = &String> {
        let defects = self.defects.iter();
        defects.filter(|it| it.starts_with("collation ") || it.starts_with("setting "))
    }

    pub fn unlogged_warning(&self) -> Option<String> {
        let tables = match self.unlogged_tables.split_at_checked(Self::ITEMS_MAX) {
            Some((first, [_, _, ..])) => format!("{}, and more", first.join(", ")),
            _ => self.unlogged_tables.join(", "),
        };
        (!tables.is_empty()).then(|| {
            format!("a leader change empties these unlogged tables and sequences: {tables}")
        })
    }
}

impl Cluster {
    pub fn host_of(&self, member: &MemberName) -> Option<&HostReport> {
        self.doc_of(member)?.host.as_ref()
    }

    /// A member that reports nothing has no known defect.
    pub fn defect_count(&self, member: &MemberName) -> usize {
        self.host_of(member).map_or(0, |it| it.defects.len())
    }

    /// Whether a standby with a better host is available, and no operator has chosen this member.
    pub fn prefers_another_host(&self, member: &MemberName) -> bool {
        let is_fit = |it: &Member| {
            it.doc.is_streaming()
                && it.doc.is_eligible()
                && it.doc.tags.allows_sync()
                && self.new_defects(&it.name).is_empty()
        };
        let is_chosen = |it: &FailoverKey| it.allow_unfit && it.candidate.as_ref() == Some(member);
        !self.new_defects(member).is_empty()
            && !self.manual().is_some_and(is_chosen)
            && self.members.values().any(is_fit)
    }

    /// The defects that a leader change to this member would introduce.
    pub fn new_defects(&self, member: &MemberName) -> Vec<&str> {
        let leader = self.leader.as_ref().and_then(|it| self.host_of(&it.name));
        let own = self.host_of(member).into_iter().flat_map(|it| &it.defects);
        own.filter(|it| leader.is_none_or(|leader| !leader.defects.contains(*it)))
            .map(String::as_str)
            .collect()
    }
}
