//! The warning that the leader's network is slow. pgherd takes no action; an operator decides
//! whether to switch over.

use crate::{Error, MemberName, err};

/// Evidence that the slow network is the leader's rather than a standby's. Times are in
/// milliseconds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlowNetwork {
    /// The name of the DCS.
    pub store: &'static str,
    /// The leader's minimum DCS latency over one minute.
    pub dcs_ms: u64,
    /// The minimum flush lag of any standby over one minute.
    pub standbys_ms: u64,
    /// The recommended switchover candidate.
    pub better: MemberName,
    /// An upper bound on the candidate's DCS latency.
    pub better_dcs_ms: u64,
}

impl SlowNetwork {
    pub fn warning(&self) -> Error {
        let Self {
            store,
            dcs_ms,
            standbys_ms,
            better,
            better_dcs_ms,
        } = self;
        err!(
            "the network of this leader is slow: {store} latency is at least {dcs_ms} ms \
             ({better_dcs_ms} ms from {better}) and standby flush lag is at least {standbys_ms} \
             ms",
            hint = "consider pgherd switchover --candidate {}",
            crate::shell_word(better)
        )
    }
}
