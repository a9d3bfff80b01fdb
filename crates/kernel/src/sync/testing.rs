//! Helpers for the unit tests of synchronous replication.

use super::ready::{ReadyMemory, StandbyRow, SyncState};
use super::view::SyncView;
use pgherd_types::{
    Lsn, Revision, StandbyNames, SyncKey, SyncMode, SyncName, SyncSeen, SyncSettings,
};
use std::collections::BTreeMap;

pub fn key(mod_revision: i64, leader: &str, quorum: u32, standbys: &[&str]) -> SyncSeen {
    let standbys = standbys.iter().map(|name| (*name).into()).collect();
    SyncSeen::Valid(SyncKey {
        mod_revision: Revision::new(mod_revision),
        leader: Some(leader.into()),
        quorum,
        standbys,
    })
}

/// A primary at 1000 without key, names, members and connections.
pub fn view(me: &str, mode: SyncMode) -> SyncView {
    SyncView {
        expected: Default::default(),
        foreign: Default::default(),
        me: me.into(),
        site: None,
        settings: SyncSettings {
            mode,
            ..SyncSettings::default()
        },
        key: SyncSeen::Absent,
        in_doubt: None,
        names: Some(StandbyNames::none()),
        user_names: StandbyNames::none(),
        rows: Vec::new(),
        members: BTreeMap::new(),
        position: Lsn(1000),
        ready: ReadyMemory::default(),
        reconnect_grace: false,
        no_commits_yet: false,
        caught_up: Default::default(),
    }
}

/// A connection at this position, with a PID derived from the name.
pub fn row(name: &str, lsn: u64, sync_state: SyncState) -> StandbyRow {
    let pid = name
        .bytes()
        .fold(0_u32, |pid, b| pid.wrapping_mul(31) + u32::from(b));
    StandbyRow {
        name: name.into(),
        pid,
        lsn: Some(Lsn(lsn)),
        sync_state,
        verified: true,
        unresponsive: false,
    }
}

/// The view with these members streaming.
pub fn streaming(mut view: SyncView, rows: &[StandbyRow]) -> SyncView {
    for row in rows {
        view.members.entry(row.name.clone()).or_default();
    }
    view.rows = rows.to_vec();
    view
}

/// The names of the standbys that are chosen, separated by commas.
pub fn picked(view: &SyncView) -> String {
    let picked = super::eligible(view).picked;
    let names: Vec<_> = picked.iter().map(SyncName::as_str).collect();
    names.join(",")
}
