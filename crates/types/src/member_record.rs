//! The `member_records` key: what operators have decided about members. Unlike a member key, a
//! record outlives the member's agent.

use crate::{Cluster, MemberName, Revision, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberRecords {
    pub by_name: BTreeMap<MemberName, MemberRecord>,
    /// `None` if the key is absent.
    #[serde(skip)]
    pub revision: Option<Revision>,
}

/// The default applies to a member without a record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRecord {
    pub state: RecordedState,
    /// `host:port` of the REST API, as in the member's join token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Whether the member votes in the managed store; `None` leaves that to `store.members`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voter: Option<bool>,
    /// Unknown if an earlier release has written the record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drained_at: Option<WallTime>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordedState {
    #[default]
    Active,
    Drained,
    Removed,
}

impl MemberRecord {
    /// The record also withdraws the vote, because configuration files may list the member.
    pub fn mark_removed(&mut self) {
        (self.state, self.voter) = (RecordedState::Removed, Some(false));
    }
}

impl MemberRecords {
    pub const KEY: &str = "member_records";

    pub fn state(&self, name: &str) -> RecordedState {
        self.by_name
            .get(&name.into())
            .map(|it| it.state)
            .unwrap_or_default()
    }

    /// Whether the member is neither drained nor removed, and so is expected to run.
    pub fn is_active(&self, name: &str) -> bool {
        self.state(name) == RecordedState::Active
    }

    pub fn is_removed(&self, name: &str) -> bool {
        self.state(name) == RecordedState::Removed
    }

    pub fn in_state(&self, state: RecordedState) -> impl Iterator<Item = &MemberName> {
        self.by_name
            .iter()
            .filter_map(move |(name, it)| (it.state == state).then_some(name))
    }
}

impl Cluster {
    /// The agent of a removed member may keep running, and so keep its key. The holder of the leader
    /// lock is never hidden.
    pub fn hide_removed_members(&mut self) {
        let leader = self.leader.as_ref().map(|key| &key.name);
        self.members
            .retain(|name, _| Some(name) == leader || !self.records.is_removed(name.as_str()));
    }
}
