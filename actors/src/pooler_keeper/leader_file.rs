//! Writes the file that points PgBouncer at the leader. A failed write is retried; until it
//! succeeds, PgBouncer points at the previous leader.

use pgherd_pgbouncer::write;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Error, err};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

/// Limits how long a hung disk can delay the poolers.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LeaderFile {
    /// Held during each attempt, so that a hung write cannot overwrite a later one.
    writing: Arc<Mutex<()>>,
    /// Why the last attempt failed.
    failure: Option<Error>,
}

impl LeaderFile {
    /// Why the last write failed, if it did.
    pub fn problem(&self) -> Option<&Error> {
        self.failure.as_ref()
    }

    /// True if the file has changed.
    pub async fn write(&mut self, path: &Path, text: String) -> bool {
        let (file, writing) = (path.to_owned(), self.writing.clone());
        let work = move || {
            let hangs = |_| format!("an earlier attempt to write {} hangs", file.display());
            let _turn = writing.try_lock().map_err(hangs)?;
            write(&file, &text)
        };
        let cause = match timeout(DISK_TIMEOUT, spawn_blocking(work)).await {
            Ok(Ok(Ok(changed))) => {
                if self.failure.take().is_some() {
                    log::info!("wrote {} after an earlier failure", path.display());
                }
                return changed;
            }
            Ok(Ok(Err(cause))) => cause,
            Ok(Err(e)) => Error::new(e),
            Err(_) => err!("could not write {} within 1 s", path.display()),
        };
        let problem = err!(
            "PgBouncer cannot follow a change of the leader",
            source = cause
        );
        if self.failure.as_ref() != Some(&problem) {
            log::error!("{problem}; retrying");
        }
        self.failure = Some(problem);
        false
    }
}
