//! A standby that has cast a fencing vote receives no more WAL from the suspected leader. This file
//! preserves the vote across a crash of the agent or the machine: the next agent reads it before
//! starting PostgreSQL (`crates/kernel/src/early.rs`).

use crate::conditions::host::STATE_FILE_UNWRITABLE;
use pgherd_kernel::RecordedVote;
use pgherd_process::task;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::{StateFile, names};

use std::fs;
use std::io::{ErrorKind, Result};
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

const RECORD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// One line: the revision and the leader's name, or `unknown`. The file exists only while there may
/// be a vote.
#[derive(Clone, Debug)]
pub struct VoteRecord {
    file: StateFile,
}

impl VoteRecord {
    pub fn new(state_dir: &Path) -> Self {
        Self {
            file: StateFile::durable(state_dir.join(names::FENCING_VOTE)),
        }
    }

    /// An unreadable file may contain a vote, so it yields `Unknown`.
    pub fn read(&self) -> RecordedVote {
        let text = match fs::read_to_string(self.file.path()) {
            Ok(text) => text,
            Err(e) if e.kind() == ErrorKind::NotFound => return RecordedVote::Nothing,
            Err(_) => return RecordedVote::Unknown,
        };
        let line = text
            .strip_suffix('\n')
            .and_then(|line| line.split_once(' '));
        let fencing_vote =
            line.and_then(|(revision, leader)| Some((revision.parse().ok()?, leader)));
        match fencing_vote {
            Some((revision, leader)) => RecordedVote::For {
                revision,
                leader: leader.into(),
            },
            None => RecordedVote::Unknown,
        }
    }

    /// Blocks until the record is durable.
    pub fn write(&self, voted: &RecordedVote) -> Result<()> {
        let text = match voted {
            RecordedVote::Nothing => return self.file.remove(),
            RecordedVote::For { revision, leader } => format!("{revision} {leader}\n"),
            RecordedVote::Unknown => "unknown\n".to_owned(),
        };
        self.file.write(text)
    }
}

/// Keeps the record current. Callers wait for the disk only if their next step depends on it.
pub struct VoteKeeper {
    wanted: watch::Sender<RecordedVote>,
    on_disk: watch::Receiver<RecordedVote>,
}

impl VoteKeeper {
    /// Needs a running actix system. `found` is on disk now.
    pub fn start(record: VoteRecord, found: RecordedVote) -> Self {
        let (wanted, changes) = watch::channel(found.clone());
        let (written, on_disk) = watch::channel(found);
        task::spawn(keep(record, changes, written));
        Self { wanted, on_disk }
    }

    pub fn keep(&self, voted: RecordedVote) {
        self.wanted.send_if_modified(|wanted| {
            let is_new = *wanted != voted;
            *wanted = voted;
            is_new
        });
    }

    /// True if the latest vote is durable.
    pub fn is_on_disk(&self) -> bool {
        *self.on_disk.borrow() == *self.wanted.borrow()
    }

    /// Waits until the current vote is durable. Returns false on timeout.
    pub fn when_on_disk(&self, timeout: Duration) -> impl Future<Output = bool> + use<> {
        let (mut on_disk, wanted) = (self.on_disk.clone(), self.wanted.borrow().clone());
        async move {
            let written = on_disk.wait_for(|written| *written == wanted);
            matches!(tokio::time::timeout(timeout, written).await, Ok(Ok(_)))
        }
    }
}

/// Exits with the coordinator.
async fn keep(
    record: VoteRecord,
    mut changes: watch::Receiver<RecordedVote>,
    written: watch::Sender<RecordedVote>,
) {
    loop {
        let wanted = changes.borrow_and_update().clone();
        if *written.borrow() != wanted {
            let (record, voted) = (record.clone(), wanted.clone());
            let path = record.file.path().to_owned();
            match spawn_blocking(move || record.write(&voted)).await {
                Ok(Ok(())) => {
                    written.send_replace(wanted);
                }
                Ok(Err(e)) => {
                    let text = format!(
                        "could not write {}: {e}; this node cannot take part in an early failover",
                        path.display()
                    );
                    STATE_FILE_UNWRITABLE.set_for("fencing vote", Some(text));
                    tokio::time::sleep(RECORD_RETRY_INTERVAL).await;
                    if changes.has_changed().is_err() {
                        return;
                    }
                    continue;
                }
                Err(_) => return, // the process is exiting
            }
        }
        STATE_FILE_UNWRITABLE.clear_for("fencing vote");
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::failing_fsync::with_failing_fsync;
    use pgherd_testkit::postgres::TestDir;
    use pgherd_types::Revision;

    fn fencing_vote(revision: i64) -> RecordedVote {
        RecordedVote::For {
            revision: Revision::new(revision),
            leader: "node b".into(),
        }
    }

    #[test]
    fn a_vote_survives_an_agent_restart() {
        let directory = TestDir::new();
        let record = VoteRecord::new(directory.path());
        assert_eq!(record.read(), RecordedVote::Nothing);
        for voted in [
            fencing_vote(7),
            RecordedVote::Unknown,
            fencing_vote(8),
            RecordedVote::Nothing,
        ] {
            record.write(&voted).unwrap();
            assert_eq!(record.read(), voted);
        }
        for damaged in ["", "7", "7 pg1", "x pg1\n", "\0\0\0\0"] {
            fs::write(directory.path().join("pledge"), damaged).unwrap();
            assert_eq!(record.read(), RecordedVote::Unknown, "{damaged:?}");
        }
    }

    #[test]
    fn a_vote_replaces_the_record_only_after_fsync() {
        let directory = TestDir::new();
        let record = VoteRecord::new(directory.path());
        record.write(&fencing_vote(7)).unwrap();
        assert!(with_failing_fsync(|| record.write(&fencing_vote(8))).is_err());
        assert_eq!(record.read(), fencing_vote(7));
    }

    #[actix_rt::test]
    async fn the_latest_vote_is_durable_before_it_is_used() {
        let directory = TestDir::new();
        let record = VoteRecord::new(directory.path());
        let keeper = VoteKeeper::start(record.clone(), RecordedVote::Nothing);
        for revision in [7, 8, 9] {
            keeper.keep(fencing_vote(revision));
        }
        assert!(!keeper.is_on_disk());
        assert!(keeper.when_on_disk(Duration::from_secs(60)).await);
        assert!(keeper.is_on_disk());
        assert_eq!(record.read(), fencing_vote(9));
    }
}
