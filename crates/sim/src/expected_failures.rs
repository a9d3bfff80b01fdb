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

pub const ALL: &[ExpectedFailure] = &[];

/// The entry for a failed run of `Setup::draw(seed).on(store)`.
pub fn find(store: Store, seed: u64, failure: &str) -> Option<&'static ExpectedFailure> {
    ALL.iter().find(|it| {
        (it.store, it.seed) == (store, seed) && failure.contains(&format!(" s: {}: ", it.invariant))
    })
}
