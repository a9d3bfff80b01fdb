//! A consumer that would skip changes stays stopped on every later primary.
//!
//! The `status` key lists its slot with the timeline of the last primary that has stopped it. On that
//! timeline, a missing placeholder means that an operator has dealt with the consumer. On any other,
//! it means that the consumer has yet to be stopped. The standbys have a placeholder too, so that the
//! consumer can neither read nor create its slot just after a promotion.

use crate::View;
use alloc::collections::BTreeMap;
use alloc::string::String;
use pgherd_types::{Cluster, RunningServer, Timeline};

/// The entries for the consumers that this server has yet to stop once it is the primary.
pub(super) fn pending(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
) -> BTreeMap<String, Option<Timeline>> {
    let seen = |name: &String| running.slots.iter().find(|it| it.name == *name);
    let notices_losses = !running.in_recovery && view.settings.stops_consumers();
    let lost = (view.slots.expected.iter()).filter(|it| notices_losses && seen(it).is_none());
    let mut pending = cluster.status.stopped_slots.clone();
    pending.retain(|_, timeline| running.in_recovery || *timeline != running.timeline);
    pending.extend(lost.map(|name| (name.clone(), None)));
    pending
        .retain(|name, _| running.in_recovery || !seen(name).is_some_and(|it| it.stops_consumer));
    pending
}

/// The leader's list for the `status` key.
pub(super) fn published(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
) -> BTreeMap<String, Option<Timeline>> {
    let stopped = (running.slots.iter()).filter(|it| it.stops_consumer && !running.in_recovery);
    let stopped = stopped.map(|it| (it.name.clone(), running.timeline));
    stopped.chain(pending(view, cluster, running)).collect()
}

#[cfg(test)]
mod tests {
    use crate::slots::{plan, status};
    use crate::testing::*;
    use pgherd_types::{SeenSlot, SlotChange, Timeline};

    /// Whether the consumer is stopped now, and the published entry.
    fn outcome(stopped_on: u32, slot: Option<SeenSlot>) -> (bool, Option<Option<Timeline>>) {
        let entry = ("feed".to_owned(), Some(Timeline(stopped_on)));
        let (view, now) = primary()
            .with_server(|it| (it.slots, it.timeline) = (Vec::from_iter(slot), Some(Timeline(3))))
            .with_cluster(|it| it.status.stopped_slots = [entry].into())
            .build();
        let (cluster, running) = (view.cluster.get().unwrap(), view.running().unwrap());
        let changes = plan(&view, cluster, running, now.mono).unwrap().changes;
        let stop = SlotChange::StopConsumer {
            name: "feed".into(),
        };
        let mut published = status(&view, cluster, running, now.mono).stopped_slots;
        (changes.contains(&stop), published.remove("feed"))
    }

    fn slot(stops_consumer: bool) -> SeenSlot {
        SeenSlot {
            name: "feed".into(),
            physical: stops_consumer,
            stops_consumer,
            ..SeenSlot::default()
        }
    }

    #[test]
    fn a_later_primary_stops_the_consumer_again_even_if_it_has_a_copy() {
        let earlier = Some(Some(Timeline(2)));
        assert_eq!(outcome(2, None), (true, earlier));
        assert_eq!(outcome(2, Some(slot(false))), (true, earlier));
        assert_eq!(
            outcome(2, Some(slot(true))),
            (false, Some(Some(Timeline(3))))
        );
    }

    #[test]
    fn a_standby_replaces_its_copy_by_a_placeholder_while_the_slot_is_listed() {
        let changes = |is_listed: bool, slot| {
            let (view, now) = replica()
                .with_server(|it| it.slots = vec![slot])
                .with_cluster(|it| {
                    (it.status_is_leaders, it.status.published_by) =
                        (true, Some(("b".into(), Timeline(1))));
                    it.status
                        .stopped_slots
                        .extend(is_listed.then(|| ("feed".to_owned(), Some(Timeline(1)))));
                })
                .build();
            let (cluster, running) = (view.cluster.get().unwrap(), view.running().unwrap());
            let mut changes = plan(&view, cluster, running, now.mono).unwrap().changes;
            changes.retain(|it| it.slot() == "feed");
            changes
        };
        assert!(matches!(
            changes(true, slot(false))[..],
            [SlotChange::StopConsumer { .. }]
        ));
        assert_eq!(changes(true, slot(true)), []);
        assert!(matches!(
            changes(false, slot(true))[..],
            [SlotChange::Drop { .. }]
        ));
    }

    #[test]
    fn an_operator_ends_the_stop_by_dropping_or_replacing_the_placeholder() {
        assert_eq!(outcome(3, None), (false, None));
        assert_eq!(outcome(3, Some(slot(false))), (false, None));
    }
}
