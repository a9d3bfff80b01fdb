//! The `history` key, which the leader maintains from its timeline history file.

use crate::View;
use alloc::{string::ToString, vec::Vec};
use pgherd_types::{Cluster, HistoryRow, RunningServer, Timeline};

/// The DCS may have refused the key for its size. This many rows also fit into the member key.
const ROWS_AFTER_REFUSAL: usize = 100;

/// The rows that a primary publishes in its member key while it cannot write the `history` key. A
/// former primary needs them to rejoin.
pub fn substitute(view: &View, running: &RunningServer) -> Option<Vec<HistoryRow>> {
    if running.in_recovery || !view.requests.history_write_failed {
        return None;
    }
    let rows = owed(view, view.cluster.get()?, running)?;
    let newest = rows
        .iter()
        .skip(rows.len().saturating_sub(ROWS_AFTER_REFUSAL));
    let switches = newest.map(|row| HistoryRow::of_switch(row.timeline, row.switch_lsn));
    Some(switches.collect())
}

/// The rows to write, if the key is out of date. The writer fills in the time of the newest row.
pub fn owed(view: &View, cluster: &Cluster, running: &RunningServer) -> Option<Vec<HistoryRow>> {
    if running.timeline? <= Timeline(1) {
        let stale = cluster
            .history
            .as_ref()
            .is_some_and(|rows| !rows.is_empty());
        return stale.then(Vec::new);
    }
    if running.history.is_empty() {
        return None;
    }
    let keep = match view.settings.max_timelines_history {
        0 => running.history.len(),
        n => n.min(running.history.len()),
    };
    let keep = match view.requests.history_was_refused {
        true => keep.min(ROWS_AFTER_REFUSAL),
        false => keep,
    };
    let wanted = &running.history[running.history.len() - keep..];
    let known = cluster.history.as_deref().unwrap_or_default();
    let same =
        known.len() == wanted.len() && known.iter().zip(wanted).all(|(a, b)| same_switch(a, b));
    (!same).then(|| {
        wanted
            .iter()
            .map(|row| with_known(view, row, known, wanted))
            .collect()
    })
}

fn same_switch(a: &HistoryRow, b: &HistoryRow) -> bool {
    a.timeline == b.timeline && a.switch_lsn == b.switch_lsn
}

fn with_known(
    view: &View,
    row: &HistoryRow,
    known: &[HistoryRow],
    wanted: &[HistoryRow],
) -> HistoryRow {
    if let Some(before) = known.iter().find(|k| same_switch(k, row)) {
        return before.clone();
    }
    let newest = wanted.last().is_some_and(|last| same_switch(last, row));
    HistoryRow {
        new_leader: newest.then(|| view.me.name.to_string()),
        ..row.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_history_is_shortened() {
        use pgherd_types::{DcsError, DcsWrite, Lsn};
        let (mut view, now) = crate::testing::primary().build();
        let row = |n| HistoryRow {
            timeline: Timeline(n),
            switch_lsn: Lsn(n.into()),
            reason: Default::default(),
            at: None,
            new_leader: None,
        };
        let running = RunningServer {
            timeline: Some(Timeline(301)),
            history: (1..=300).map(row).collect(),
            ..crate::testing::server(false)
        };
        let all = owed(&view, &Cluster::default(), &running).unwrap();
        assert_eq!(all.len(), 300);
        let refusal = DcsError::Denied("too large".into());
        view.apply(
            crate::Observation::WriteRefused(DcsWrite::History(all.clone()), refusal),
            now,
        );
        assert_eq!(
            owed(&view, &Cluster::default(), &running).unwrap(),
            all[200..]
        );
    }

    #[test]
    fn after_any_failed_write_the_member_key_has_the_history() {
        use pgherd_types::{DcsError, DcsWrite, Lsn};
        let rows = vec![HistoryRow::of_switch(Timeline(1), Lsn(500))];
        let running = RunningServer {
            timeline: Some(Timeline(2)),
            history: rows.clone(),
            ..crate::testing::server(false)
        };
        for cause in [DcsError::Denied, DcsError::OutcomeUnknown] {
            let (mut view, now) = crate::testing::primary().build();
            assert_eq!(substitute(&view, &running), None);
            let write = DcsWrite::History(rows.clone());
            view.apply(
                crate::Observation::WriteRefused(write, cause("no".into())),
                now,
            );
            assert_eq!(substitute(&view, &running).as_ref(), Some(&rows));
        }
    }
}
