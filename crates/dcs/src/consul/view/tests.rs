use super::*;
use std::time::Duration;

pub const LEASE: LeaseId = LeaseId::new(7);
pub const TTL: Duration = Duration::from_secs(30);
const PATRONI_SESSION: &str = "2c2b02a5-0000-4000-8000-000000000001";

pub fn layout(me: &str) -> Layout {
    Layout::new("service", "main", me.into())
}

pub fn entry(name: &str, value: &[u8], index: i64) -> Entry {
    Entry {
        key: format!("service/main/{name}"),
        value: value.to_vec(),
        modify_index: index,
        ..Entry::default()
    }
}

fn locked(name: &str, session: &str, flags: u64) -> Entry {
    Entry {
        session: Some(session.into()),
        flags,
        ..entry(name, b"a", 5)
    }
}

/// The keys of `a` as the leader: its leader key, its member key and its heartbeat.
pub fn led_by_a() -> [Entry; 3] {
    let heartbeat = Heartbeat::new(&"a".into(), LEASE, TTL, "s1", "node1").encode();
    [
        locked("leader", "s1", 7),
        locked("members/a", "s1", 7),
        entry(heartbeat::KEY, &heartbeat, 9),
    ]
}

pub fn read(view: &mut View, entries: &[Entry], seconds: u64) -> Rc<Snapshot> {
    view.update(
        10,
        entries.to_vec(),
        &BTreeMap::new(),
        Instant::from_millis(seconds * 1000),
    )
}

fn lease_of(snapshot: &Snapshot, name: &str) -> Option<LeaseId> {
    snapshot.key(&layout("").key(name))?.lease
}

#[test]
fn the_keys_of_a_leader_outlast_its_session_until_its_heartbeat_expires() {
    let (mut view, keys) = (View::new(layout("b")), led_by_a());
    assert_eq!(read(&mut view, &keys, 100).next_expiry, None);
    for seconds in [101, 129] {
        let snapshot = read(&mut view, &keys[2..], seconds);
        assert_eq!(lease_of(&snapshot, "leader"), Some(LEASE));
        assert_eq!(lease_of(&snapshot, "members/a"), Some(LEASE));
        assert_eq!(snapshot.next_expiry, Some(Instant::from_millis(130_000)));
        assert!(!snapshot.heartbeat_is_obsolete);
    }
    let snapshot = read(&mut view, &keys[2..], 130);
    assert_eq!((snapshot.keys.len(), snapshot.next_expiry), (1, None));
    assert!(!snapshot.heartbeat_is_obsolete);
}

#[test]
fn a_new_agent_waits_a_whole_ttl_even_if_an_operator_has_written_the_leader_key() {
    let [_, _, heartbeat] = led_by_a();
    let keys = [entry("leader", b"b", 11), heartbeat];
    let mut view = View::new(layout("b"));
    assert_eq!(
        lease_of(&read(&mut view, &keys, 500), "leader"),
        Some(LEASE)
    );
    assert_eq!(
        lease_of(&read(&mut view, &keys, 529), "leader"),
        Some(LEASE)
    );
    assert_eq!(
        read(&mut view, &keys, 530)
            .key("/service/main/leader")
            .unwrap()
            .value,
        b"b"
    );
}

#[test]
fn the_leader_itself_and_a_command_see_that_the_key_is_gone() {
    let keys = led_by_a();
    let mut leader = View::new(layout("a"));
    let own = [(LEASE, "s2".to_owned())].into();
    let snapshot = leader.update(10, keys[2..].to_vec(), &own, Instant::default());
    assert_eq!(lease_of(&snapshot, "leader"), None);
    assert_eq!(
        lease_of(&read(&mut leader, &keys[2..], 1), "leader"),
        None,
        "also on a later lease"
    );
    let mut command = View::new(layout(""));
    assert_eq!(lease_of(&read(&mut command, &keys[2..], 1), "leader"), None);
    let mut namesake = View::new(layout("a"));
    assert_eq!(
        lease_of(&read(&mut namesake, &keys[2..], 1), "leader"),
        Some(LEASE)
    );
}

#[test]
fn a_heartbeat_is_void_once_patroni_has_held_the_lock() {
    let [_, _, heartbeat] = led_by_a();
    let mut view = View::new(layout("b"));
    let snapshot = read(
        &mut view,
        &[locked("leader", PATRONI_SESSION, 0), heartbeat.clone()],
        1,
    );
    assert_eq!(lease_of(&snapshot, "leader"), PATRONI_SESSION.parse().ok());
    assert!(snapshot.heartbeat_is_obsolete);
    assert_eq!(lease_of(&read(&mut view, &[heartbeat], 2), "leader"), None);
}

#[test]
fn an_invalid_heartbeat_blocks_no_election() {
    let snapshot = read(
        &mut View::new(layout("b")),
        &[entry(heartbeat::KEY, b"{", 1)],
        1,
    );
    assert_eq!(lease_of(&snapshot, "leader"), None);
    assert!(snapshot.heartbeat_is_obsolete);
}
