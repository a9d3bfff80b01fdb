//! The identity of a cluster. A copy has the system identifier of its source, but not its ID.

use serde::{Deserialize, Serialize};

/// The `cluster_id` key, and the file of that name in the data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterId {
    /// Random letters and digits.
    pub id: String,
    /// The cluster was created from the data of another one.
    pub is_copy: bool,
}

impl ClusterId {
    pub const KEY: &str = "cluster_id";

    /// The ID becomes part of a file name, so any other character makes it invalid.
    pub fn is_valid(&self) -> bool {
        (1..=64).contains(&self.id.len()) && self.id.bytes().all(|it| it.is_ascii_alphanumeric())
    }
}
