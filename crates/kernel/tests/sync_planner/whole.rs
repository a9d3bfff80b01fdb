//! Randomized tests of the planner and its driver contract. The primary writes WAL, standbys
//! disconnect and reconnect, key writes are delayed, the agent restarts, and primaries fail, even
//! during promotion. Any node that the key allows to win must have every acknowledged commit, and
//! the planner must converge once the faults stop.

use crate::world::{Event, Fault, World};
use pgherd_types::SyncMode;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngSeed, TestRunner};

fn event() -> impl Strategy<Value = Event> {
    let who = || 0..World::NODES;
    let mode = prop::sample::select(
        &[
            SyncMode::On,
            SyncMode::Quorum,
            SyncMode::Quorum,
            SyncMode::Off,
        ][..],
    );
    prop_oneof![
        4 => Just(Event::Write),
        6 => (who(), prop::sample::select(&[30_u64, 100, 100][..])).prop_map(|(who, percent)| Event::Follow(who, percent)),
        4 => who().prop_map(Event::Connect),
        2 => who().prop_map(Event::Disconnect),
        14 => Just(Event::Perform),
        2 => Just(Event::PerformDelayed),
        2 => Just(Event::Arrive),
        1 => Just(Event::Forget),
        1 => (mode, any::<bool>(), 1..4_u32).prop_map(|(mode, strict, count)| Event::Settings(mode, strict, count)),
        1 => prop::option::of(0..3_u32).prop_map(Event::SpareCount),
        1 => (who(), any::<bool>()).prop_map(|(who, nosync)| Event::NoSync(who, nosync)),
        1 => any::<bool>().prop_map(Event::ReconnectGrace),
        1 => Just(Event::Restart),
        3 => (who(), any::<u8>()).prop_map(|(to, reachable)| Event::Failover { to, reachable }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn no_event_sequence_loses_an_acknowledged_commit(events in prop::collection::vec(event(), 1..160)) {
        let mut world = World::new();
        for (at, event) in events.iter().enumerate() {
            world.happen(event);
            prop_assert_eq!(world.lost(), None, "after {:?} in step {}", event, at);
        }
        prop_assert_eq!(world.converge(), Ok(()));
    }
}

/// The former timeline of c has a higher number than the one on which d received everything except
/// the new primary's first record.
#[test]
fn a_promotion_is_known_by_its_first_record() {
    let failover = |to, reachable| Event::Failover { to, reachable };
    let settings = |mode| Event::Settings(mode, false, 1);
    let events = [
        settings(SyncMode::Off),
        Event::Write,
        failover(3, 0),
        Event::Perform,
        failover(0, 0),
        Event::Perform,
        settings(SyncMode::Quorum),
        Event::Perform,
        Event::Connect(4),
        Event::Follow(4, 100),
        Event::Perform,
        Event::Perform,
        failover(3, 1 << 4),
    ];
    let mut world = World::new();
    for event in &events {
        world.happen(event);
        assert_eq!(world.lost(), None, "after {event:?}");
    }
}

/// b has disconnected and PostgreSQL waits only for a. The corresponding key write is delayed, and
/// b reconnects before it is applied.
#[test]
fn a_delayed_write_is_harmless_if_reported_as_in_doubt() {
    let mut events = vec![
        Event::Settings(SyncMode::Quorum, false, 1),
        Event::NoSync(3, true),
        Event::NoSync(4, true),
    ];
    events.extend([
        Event::Connect(1),
        Event::Connect(2),
        Event::Perform,
        Event::Perform,
    ]);
    events.extend([Event::Follow(1, 100), Event::Follow(2, 100), Event::Perform]);
    events.extend([
        Event::Disconnect(2),
        Event::Perform,
        Event::Write,
        Event::Follow(1, 100),
        Event::PerformDelayed,
    ]);
    events.extend([
        Event::Connect(2),
        Event::Perform,
        Event::Arrive,
        Event::Write,
        Event::Follow(2, 100),
    ]);
    let lost = |fault| {
        let mut world = World::new();
        world.fault = fault;
        events.iter().for_each(|event| world.happen(event));
        assert!(world.late.is_empty(), "nothing was late");
        world.lost()
    };
    assert_eq!(lost(Fault::None), None);
    assert!(lost(Fault::InDoubtNotReported).is_some());
}

/// The model is only meaningful if failovers do happen in it.
#[test]
fn members_of_the_key_take_over() {
    let mut world = World::new();
    world.happen(&Event::Settings(SyncMode::Quorum, false, 1));
    assert_eq!(world.converge(), Ok(()));
    world.happen(&Event::Write);
    world.happen(&Event::Follow(1, 100));
    let behind = Event::Failover {
        to: 2,
        reachable: 0b10,
    };
    world.happen(&behind);
    assert_eq!(world.primary, 0, "node 2 is behind node 1");
    world.happen(&Event::Failover {
        to: 1,
        reachable: 0b11100,
    });
    assert_eq!((world.primary, world.lost()), (1, None));
    assert_eq!(world.converge(), Ok(()));
}

/// The model detects violations of the driver contract.
#[test]
fn injected_driver_bugs_are_detected() {
    for fault in [
        Fault::KeyAfterPromotion,
        Fault::NoNamesAtPromotion,
        Fault::ProofForEver,
        Fault::TimelineIgnored,
    ] {
        let mut runner = TestRunner::deterministic();
        let events = prop::collection::vec(event(), 160);
        let found = (0..4000).find(|_| {
            let mut world = World::new();
            world.fault = fault;
            let events = events.new_tree(&mut runner).unwrap().current();
            events.iter().any(|event| {
                world.happen(event);
                world.lost().is_some()
            })
        });
        println!("{fault:?}: found by run {found:?}");
        assert!(found.is_some(), "{fault:?} was not found");
    }
}
