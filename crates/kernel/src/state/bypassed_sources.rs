//! The sources of cascading standbys that do not pass on this primary's WAL, or soon will not.
//!
//! The member key of a failed source remains for up to `ttl`, and that of a partitioned one
//! indefinitely. Its standbys receive no WAL meanwhile, so none of them can replace it as the
//! synchronous standby. The leader therefore lists such a source in its own member key, and those
//! standbys stream from the leader. If one of them has become synchronous, it returns to the source
//! after its replacement, or after a timeout.

use crate::sync::StandbyRow;
use alloc::collections::BTreeMap;
use core::time::Duration;
use pgherd_types::{Instant, Lsn, MemberName, SyncName};

/// Enough for a source to reconnect after its restart or a promotion, and well below the time for
/// which commits wait for the last synchronous standby.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A source that has not replaced its standby by then is assumed to be unable to.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// A member that should stream from this primary, and that other members cascade from.
pub struct Source {
    pub name: MemberName,
    /// A warm standby receives WAL, but cannot send any.
    pub rejects_connections: bool,
    /// Commits wait for one of the members that should cascade from it.
    pub is_substituted: bool,
    /// It is synchronous and has requested its release, usually in order to stop.
    pub is_leaving: bool,
}

#[derive(Copy, Clone, Debug)]
enum State {
    Disconnected { since: Instant },
    Bypassed,
    Returning { since: Instant },
}

#[derive(Clone, Debug, Default)]
pub struct BypassedSources {
    states: BTreeMap<MemberName, State>,
    /// The position of each unresponsive source. It has recovered only when that has changed, even
    /// if the planner gives it more time.
    stalled_at: BTreeMap<MemberName, Lsn>,
}

impl BypassedSources {
    pub fn names(&self) -> impl Iterator<Item = &MemberName> {
        self.states.keys().filter(|name| self.contains(name))
    }

    pub fn contains(&self, name: &MemberName) -> bool {
        matches!(
            self.states.get(name),
            Some(State::Bypassed | State::Returning { .. })
        )
    }

    /// The source streams again, and should replace its standby as the synchronous one.
    pub fn is_returning(&self, name: &MemberName) -> bool {
        matches!(self.states.get(name), Some(State::Returning { .. }))
    }

    /// Records one observation of the primary and its streaming standbys.
    pub fn observed(
        &mut self,
        sources: impl Iterator<Item = Source>,
        rows: &[StandbyRow],
        at: Instant,
    ) {
        let before = core::mem::take(self);
        for source in sources {
            let name = SyncName::from(&source.name);
            let own_rows = rows.iter().filter(|row| row.name == name);
            let row = own_rows.max_by_key(|row| (row.lsn, !row.unresponsive));
            let stalled_at = before.stalled_at.get(&source.name).copied();
            let streams = row.is_some_and(|row| !row.unresponsive && row.lsn != stalled_at);
            if let Some(lsn) = row.and_then(|row| row.lsn).filter(|_| !streams) {
                self.stalled_at.insert(source.name.clone(), lsn);
            }
            let state = before.states.get(&source.name).copied();
            let state = match streams && !source.rejects_connections {
                _ if source.is_leaving => Some(State::Bypassed),
                true => connected(state, &source, at),
                false => Some(disconnected(state, &source, at)),
            };
            self.states.extend(state.map(|it| (source.name, it)));
        }
    }
}

fn connected(before: Option<State>, source: &Source, at: Instant) -> Option<State> {
    let since = match before? {
        State::Disconnected { .. } => return None,
        State::Bypassed => at,
        State::Returning { since } => since,
    };
    let waits = source.is_substituted && at < since + REPLACEMENT_TIMEOUT;
    waits.then_some(State::Returning { since })
}

fn disconnected(before: Option<State>, source: &Source, at: Instant) -> State {
    match before.unwrap_or(State::Disconnected { since: at }) {
        State::Disconnected { since }
            if at < since + RECONNECT_TIMEOUT && !source.is_substituted =>
        {
            State::Disconnected { since }
        }
        _ => State::Bypassed,
    }
}

#[cfg(test)]
mod tests;
