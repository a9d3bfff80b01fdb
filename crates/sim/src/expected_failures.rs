//! Random runs that fail because of a known fault, which `docs/limitations.md` describes.
//!
//! `explore` reports them without failing, so no seed range has to avoid one. A test requires that
//! each still fails; after the fix, move its seed to `scenarios/seeds.txt`.

use crate::store::Store;

#[derive(Copy, Clone, Debug)]
pub struct ExpectedFailure {
    pub store: Store,
    pub seed: u64,
    /// A violation of another invariant is not expected.
    pub invariant: &'static str,
    pub cause: &'static str,
}

const UNPUBLISHED_SOURCE_TIMELINE: &str =
    "a standby cluster is promoted before a member could publish its timeline";
const FOREIGN_UPSTREAM: &str = "`replicatefrom` names a member with another system identifier";

pub const ALL: &[ExpectedFailure] = &[
    ExpectedFailure {
        store: Store::Consul,
        seed: 4543,
        invariant: "L4",
        cause: UNPUBLISHED_SOURCE_TIMELINE,
    },
    ExpectedFailure {
        store: Store::Consul,
        seed: 5591,
        invariant: "L4",
        cause: UNPUBLISHED_SOURCE_TIMELINE,
    },
    ExpectedFailure {
        store: Store::Consul,
        seed: 6955,
        invariant: "L4",
        cause: "a former primary that stops during its promotion publishes WAL padding as lag",
    },
    ExpectedFailure {
        store: Store::Consul,
        seed: 13067,
        invariant: "L4",
        cause: UNPUBLISHED_SOURCE_TIMELINE,
    },
    ExpectedFailure {
        store: Store::Kubernetes,
        seed: 4182,
        invariant: "slots",
        cause: "a logical slot stays safe after the primary has dropped the standby's member slot",
    },
    ExpectedFailure {
        store: Store::Kubernetes,
        seed: 9783,
        invariant: "L4",
        cause: UNPUBLISHED_SOURCE_TIMELINE,
    },
    ExpectedFailure {
        store: Store::ZooKeeper,
        seed: 12358,
        invariant: "L2",
        cause: FOREIGN_UPSTREAM,
    },
    ExpectedFailure {
        store: Store::ZooKeeper,
        seed: 15357,
        invariant: "L2",
        cause: FOREIGN_UPSTREAM,
    },
];

/// The entry for a failed run of `Setup::draw(seed).on(store)`.
pub fn find(store: Store, seed: u64, failure: &str) -> Option<&'static ExpectedFailure> {
    ALL.iter().find(|it| {
        (it.store, it.seed) == (store, seed) && failure.contains(&format!(" s: {}: ", it.invariant))
    })
}
