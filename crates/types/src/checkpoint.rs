//! The progress of a planned shutdown of PostgreSQL, as a member publishes it.

use crate::progress::size;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CheckpointProgress {
    /// Clients have been disconnected. Until then the shutdown can be canceled.
    pub is_shutdown: bool,
    /// Since the first checkpoint began, or else the shutdown.
    pub elapsed_s: u64,
    /// By the checkpoints before the shutdown, and by a standby that catches up after them.
    pub written_bytes: u64,
    /// The expected duration of the shutdown, if the checkpoints before it do not become shorter.
    pub expected_pause_s: Option<u64>,
}

impl fmt::Display for CheckpointProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (written, elapsed_s) = (size(self.written_bytes), self.elapsed_s);
        match self.is_shutdown {
            true => write!(f, "PostgreSQL has been shutting down for {elapsed_s} s")?,
            false => write!(
                f,
                "writing buffers and sending WAL before the shutdown: {written} in {elapsed_s} s"
            )?,
        }
        match self.expected_pause_s {
            Some(pause_s) => write!(
                f,
                "; expect a write pause of about {pause_s} s, because clients write too fast for \
                 the disk or the standbys"
            ),
            None => Ok(()),
        }
    }
}
