//! Facts for unit tests, as seen by node `a` of the list `a`, `b`, `c`.

use crate::*;

pub const STORE: StoreId = StoreId {
    generation: 1,
    token: 0x5be1,
};
const VERSION: Version = Version::new(3, 5, 16);

pub fn step(facts: &Facts) -> Action {
    Planner::default().step(facts)
}

pub fn entry(id: u64, name: &str) -> EtcdMember {
    EtcdMember {
        id: MemberId(id),
        name: name.into(),
        peer_url: format!("https://{name}:2480"),
        client_url: format!("https://{name}:2479"),
        is_learner: false,
    }
}

pub fn new_node_of_three() -> Facts {
    let listed: Vec<String> = vec!["a".into(), "b".into(), "c".into()];
    let peer = |name: &str| {
        let report = Report {
            listed: listed.clone(),
            peer_url: entry(0, name).peer_url,
            reached: Some([("a".into(), entry(1, "a").peer_url)].into()),
            ..Report::default()
        };
        (name.into(), report)
    };
    Facts {
        me: "a".into(),
        peer_url: entry(1, "a").peer_url,
        binary: Some(VERSION),
        peers: [peer("b"), peer("c")].into(),
        listed,
        ..Facts::default()
    }
}

pub fn member_of_three() -> Facts {
    let mut facts = new_node_of_three();
    let probe = |id| Probe {
        id: MemberId(id),
        is_local: id == 1,
        version: VERSION,
        has_quorum: true,
        members: vec![entry(1, "a"), entry(2, "b"), entry(3, "c")],
        ..Probe::default()
    };
    for (peer, id) in facts.peers.values_mut().zip(2..) {
        (peer.record, peer.member) = (Record::of(STORE), Some(MemberId(id)));
    }
    Facts {
        record: Record::of(STORE),
        data: Data::Claimed(Identity {
            store: STORE,
            member: MemberId(1),
            name: "a".into(),
        }),
        process: Process::Running,
        known: probe(1).members,
        probes: vec![probe(1), probe(2), probe(3)],
        ..facts
    }
}

pub fn wiped_member_of_three() -> Facts {
    let mut facts = member_of_three();
    (facts.data, facts.process) = Default::default();
    facts.probes.remove(0);
    facts
}
