//! The record of which archived timelines are the cluster's own: an annotation of its backups, of
//! which the highest applies. Every new backup repeats it, so it outlasts their expiry.
//!
//! A server that is promoted outside pgherd archives a timeline above that of the primary. The
//! archive alone does not show which of the two branches the cluster has continued.

use pgherd_types::Timeline;
use std::collections::BTreeSet;

pub(super) const ANNOTATION: &str = "pgherd_lineage";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lineage {
    /// Every change increments it. Zero if nothing is recorded.
    generation: u64,
    /// The highest timeline on which a leader has been the primary.
    pub own: Timeline,
    pub foreign: BTreeSet<Timeline>,
}

impl Default for Lineage {
    fn default() -> Self {
        Self {
            generation: 0,
            own: Timeline(1),
            foreign: BTreeSet::new(),
        }
    }
}

impl Lineage {
    /// The next record, if it differs. `history` has the timelines of the leader's primary, which an
    /// operator may have chosen although they were foreign. A leader on an outdated copy of the data
    /// cannot disown the timelines of later ones.
    pub fn updated(&self, history: &[Timeline], found: &BTreeSet<Timeline>) -> Option<Self> {
        let own = history.iter().copied().fold(self.own, Timeline::max);
        let mut foreign = self.foreign.clone();
        foreign.extend(found.iter().filter(|it| **it > own));
        foreign.retain(|it| !history.contains(it));
        (own != self.own || foreign != self.foreign).then(|| Self {
            generation: self.generation.saturating_add(1),
            own,
            foreign,
        })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(3, '-');
        let timeline = |id: &str| id.parse().ok().map(Timeline);
        Some(Self {
            generation: fields.next()?.parse().ok()?,
            own: timeline(fields.next()?)?,
            foreign: (fields.next()?.split_terminator(',').map(timeline)).collect::<Option<_>>()?,
        })
    }

    /// For the commands `backup` and `annotate`.
    pub fn argument(&self) -> String {
        let foreign = Vec::from_iter(self.foreign.iter().map(|it| it.0.to_string())).join(",");
        let (generation, own) = (self.generation, self.own.0);
        format!("--annotation={ANNOTATION}={generation}-{own}-{foreign}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn updated(record: &str, history: &[u32], found: &[u32]) -> Option<Lineage> {
        let ids = |ids: &[u32]| Vec::from_iter(ids.iter().copied().map(Timeline));
        let record = Lineage::parse(record).unwrap();
        record.updated(&ids(history), &BTreeSet::from_iter(ids(found)))
    }

    #[test]
    fn the_leader_records_its_own_and_the_foreign_timelines() {
        for (record, history, found, expected) in [
            ("0-1-", &[1][..], &[2, 10][..], "1-1-2,10"),
            ("1-1-2", &[1, 3], &[], "2-3-2"),
            ("1-1-2", &[1, 2], &[], "2-2-"),
        ] {
            let expected = Lineage::parse(expected).unwrap();
            assert_eq!(updated(record, history, found), Some(expected));
        }
    }

    #[test]
    fn a_leader_on_an_older_timeline_does_not_disown_a_recorded_one() {
        assert_eq!(updated("1-2-", &[1], &[2]), None);
    }
}
