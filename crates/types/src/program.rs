//! The long-running programs of a machine. Each is restarted by a different command.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Program {
    Postgres,
    Agent,
    Witness,
    /// Of the managed store.
    Etcd,
}
