//! Lets the primary record which archived timelines are the cluster's own.
//!
//! A timeline above that of the primary is foreign, unless this primary has just been replaced
//! without knowing it yet. One survey therefore only finds such timelines. A later one records them,
//! if this member has held the leader lock in between.

use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::resolve::Contents;
use pgherd_types::Timeline;
use std::collections::BTreeSet;

/// The timelines that seem to be foreign, but are not recorded.
pub(super) fn unrecorded(contents: &Contents<'_>, primary: Timeline) -> BTreeSet<Timeline> {
    let own = contents.catalog.lineage.own.max(primary);
    let all = contents.archive.own_timelines().map(|(it, _)| *it);
    all.filter(|it| *it > own).collect()
}

/// Records the primary's timeline, and the `foreign` ones. Without a backup there is no record.
pub(super) fn record(
    contents: &mut Contents<'_>,
    primary: Timeline,
    foreign: &BTreeSet<Timeline>,
) -> Outcome<()> {
    let spans = (contents.archive.history_in(contents.data_dir, primary)).spans;
    let history = Vec::from_iter(spans.iter().map(|it| it.timeline));
    let updated = contents.catalog.lineage.updated(&history, foreign);
    let Some((lineage, backup)) = updated.zip(contents.catalog.backups.last()) else {
        return Ok(());
    };
    let what = "record the cluster's timelines";
    (contents.repository).annotate(backup, &lineage.argument(), what)?;
    for timeline in lineage.foreign.difference(&contents.archive.foreign) {
        log::info!("recorded that the archived timeline {timeline} is not this cluster's");
    }
    contents.archive.foreign = lineage.foreign;
    Ok(())
}
