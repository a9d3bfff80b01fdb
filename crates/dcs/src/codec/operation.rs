//! The `operation` key.

use super::Faults;
use pgherd_types::{ClusterOperation, Revision};

pub(crate) fn encode_operation(operation: &ClusterOperation) -> Vec<u8> {
    serde_json::to_vec(operation).unwrap_or_default()
}

pub(super) fn operation(
    value: &[u8],
    revision: Revision,
    faults: &mut Faults,
) -> Option<ClusterOperation> {
    let parsed = serde_json::from_slice(value)
        .inspect_err(|error| faults.add(format!("not a cluster operation ({error}): ignored")));
    Some(ClusterOperation {
        revision: Some(revision),
        ..parsed.ok()?
    })
}
