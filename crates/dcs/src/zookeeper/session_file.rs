//! The file `zookeeper_sessions` in the state directory, with which the next agent resumes a lease.
//!
//! Each line has the ID of a session and its password, both in hexadecimal, and its timeout in
//! milliseconds. The disk may hang, so it is accessed on another thread, with a timeout.

use super::wire::SessionKey;
use crate::conditions::ZOOKEEPER_SESSION_NOT_SAVED;
use pgherd_clock::left_until;
use pgherd_conditions::FindingSet;
use pgherd_state_file::{StateFile, names};
use pgherd_types::{Instant, Result, bail, err};
use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const DISK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct SessionFile {
    /// Shared only with a write that has not finished.
    file: Arc<StateFile>,
    is_outdated: Cell<bool>,
}

impl SessionFile {
    /// A lease is not adopted after a reboot, so the file need not survive one.
    pub fn new(state_dir: &Path) -> Self {
        let file = StateFile::unsynced(state_dir.join(names::ZOOKEEPER_SESSIONS)).private(None);
        Self {
            file: Arc::new(file),
            is_outdated: Cell::new(false),
        }
    }

    pub async fn replace(&self, sessions: &[SessionKey], findings: &FindingSet) {
        let file = self.file.clone();
        let text: String = sessions.iter().map(line).collect();
        let error = in_background(move || file.write(text)).await.err();
        self.is_outdated.set(error.is_some());
        findings.set(&ZOOKEEPER_SESSION_NOT_SAVED, "", error.map(|e| {
            err!(
                "could not write {}: {e}; a restart of pgherd would stop a primary on this node",
                self.file.path().display()
            )
        }));
    }

    /// A hung disk must neither accumulate threads nor make a renewal miss its deadline.
    pub fn should_retry(&self, deadline: Instant) -> bool {
        self.is_outdated.get()
            && Arc::strong_count(&self.file) == 1
            && left_until(deadline) > DISK_TIMEOUT * 2
    }

    pub async fn find(&self, id: i64) -> Result<Option<SessionKey>> {
        let path = self.file.path().to_owned();
        match in_background(move || std::fs::read(path)).await {
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes);
                Ok(text.lines().filter_map(parse).find(|it| it.id == id))
            }
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => bail!("could not read {}", self.file.path().display(), source = e),
        }
    }
}

async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::time::timeout(DISK_TIMEOUT, tokio::task::spawn_blocking(work)).await??
}

fn line(session: &SessionKey) -> String {
    let password = u128::from_be_bytes(session.password);
    format!("{:x} {password:032x} {}\n", session.id, session.timeout_ms)
}

fn parse(line: &str) -> Option<SessionKey> {
    let mut words = line.split(' ');
    Some(SessionKey {
        id: u64::from_str_radix(words.next()?, 16).ok()?.cast_signed(),
        password: u128::from_str_radix(words.next()?, 16).ok()?.to_be_bytes(),
        timeout_ms: words.next()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_has_room_for_negative_ids() {
        let text = "ff00000000000002 01010101010101010101010101010101 30000";
        let session = parse(text).unwrap();
        assert!(session.id < 0 && session.password == [1; 16] && session.timeout_ms == 30_000);
        assert_eq!(line(&session).trim_end(), text);
        assert!(parse("ff00000000000002 0101").is_none());
    }
}
