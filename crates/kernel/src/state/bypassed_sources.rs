//! The sources of cascading standbys that this primary's WAL does not reach.
//!
//! The member key of a failed source remains for up to `ttl`, and that of a partitioned one
//! indefinitely. Its standbys receive no WAL meanwhile, so none of them can replace it as the
//! synchronous standby. The leader therefore lists such a source in its own member key, and those
//! standbys stream from the leader until the source has caught up.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;
use pgherd_types::{Instant, MemberName};

/// Enough for a source to reconnect after its restart or a promotion, and well below the time for
/// which commits wait for the last synchronous standby.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub struct BypassedSources {
    disconnected_since: BTreeMap<MemberName, Instant>,
    names: BTreeSet<MemberName>,
}

impl BypassedSources {
    pub fn names(&self) -> &BTreeSet<MemberName> {
        &self.names
    }

    /// Records the sources that are not streaming, or are unresponsive, in one observation.
    pub fn observed(&mut self, disconnected: impl Iterator<Item = MemberName>, at: Instant) {
        let before = core::mem::take(self);
        for name in disconnected {
            let since = before.disconnected_since.get(&name).copied().unwrap_or(at);
            if at >= since + RECONNECT_TIMEOUT {
                self.names.insert(name.clone());
            }
            self.disconnected_since.insert(name, since);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Observation;
    use crate::testing::{Case, primary, replica};
    use pgherd_types::{Instant, Lsn, MemberName, Now, WalSender};

    /// `c` cascades from `b`.
    fn cascade(case: Case) -> Case {
        case.with_member("c", |doc| doc.tags.replicatefrom = Some("b".into()))
    }

    fn connected(state: &str, flushed: u64) -> Case {
        cascade(primary()).with_server(|server| {
            server.walsenders = vec![WalSender {
                application_name: "b".into(),
                state: state.into(),
                flushed: Some(Lsn(flushed)),
                ..WalSender::default()
            }];
        })
    }

    /// Whether `b` is bypassed after each of these observations, which are `step_s` apart.
    fn bypassed<const N: usize>(cases: [Case; N], step_s: u64) -> [bool; N] {
        let mut node = None;
        cases.map(|case| {
            let mut state = case.postgres.clone();
            let (view, ms) = node.get_or_insert_with(|| (case.build().0, 60_000));
            state.observed_at = Instant::from_millis(*ms);
            let now = Now {
                mono: state.observed_at,
                ..Now::default()
            };
            view.apply(Observation::Postgres(state.into()), now);
            *ms += step_s * 1000;
            (view.bypassed_sources.names()).contains(&MemberName::from("b"))
        })
    }

    #[test]
    fn a_disconnected_source_is_bypassed_until_it_has_caught_up() {
        let absent = || cascade(primary());
        let cases = [
            absent(),
            absent(),
            absent(),
            absent().stopped(),
            connected("catchup", 500),
            connected("streaming", 1000),
            absent(),
        ];
        let expected = [false, false, true, true, true, false, false];
        assert_eq!(bypassed(cases, 2), expected);
    }

    #[test]
    fn a_source_that_acknowledges_no_wal_is_bypassed() {
        let frozen = [(); 3].map(|()| connected("streaming", 500));
        assert_eq!(bypassed(frozen, 5), [false, false, true]);
    }

    #[test]
    fn only_a_source_that_should_stream_from_this_primary_is_bypassed() {
        let cases: [fn() -> Case; 4] = [
            primary,
            || cascade(replica()),
            || cascade(primary()).with_member("b", |doc| doc.tags.nostream = true),
            || cascade(primary()).with_member("b", |doc| doc.tags.replicatefrom = Some("c".into())),
        ];
        for case in cases {
            assert_eq!(bypassed([case(), case()], 10), [false, false]);
        }
    }
}
