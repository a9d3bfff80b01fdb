//! Writes a state file in the background, for records on which no command depends. Nothing waits for
//! the disk: an outdated record only leaves its task to the other members.

use crate::conditions::host::STATE_FILE_UNWRITABLE;
use pgherd_process::task::{self, spawn_blocking};
use pgherd_state_file::StateFile;
use std::io::Result;
use std::time::Duration;
use tokio::sync::watch;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub trait BackgroundRecord: Clone + Send + 'static {
    type Value: Clone + Send + Sync + 'static;
    /// The subject of the condition that reports a failed write.
    const SUBJECT: &'static str;
    /// What the next agent may not notice without the record.
    const UNNOTICED: &'static str;
    const WRITE_INTERVAL_MIN: Duration = Duration::ZERO;

    fn file(&self) -> &StateFile;

    fn encode(value: &Self::Value) -> String;

    fn write(&self, value: Option<&Self::Value>) -> Result<()> {
        match value {
            Some(value) => self.file().write(Self::encode(value)),
            None => self.file().remove(),
        }
    }

    /// Writes every new value of the returned channel. Needs a running actix system.
    fn keep(self, found: Option<Self::Value>) -> watch::Sender<Option<Self::Value>> {
        let (sender, mut changes) = watch::channel(found);
        task::spawn(async move {
            while changes.changed().await.is_ok() {
                let (record, value) = (self.clone(), changes.borrow_and_update().clone());
                let written = spawn_blocking(move || record.write(value.as_ref())).await;
                let Ok(Err(cause)) = written else {
                    STATE_FILE_UNWRITABLE.clear_for(Self::SUBJECT);
                    tokio::time::sleep(Self::WRITE_INTERVAL_MIN).await;
                    continue;
                };
                let text = format!(
                    "could not write {}: {cause}; after a restart, this agent may not notice {}",
                    self.file().path().display(),
                    Self::UNNOTICED
                );
                STATE_FILE_UNWRITABLE.set_for(Self::SUBJECT, Some(text));
                tokio::time::sleep(RETRY_INTERVAL).await;
                changes.mark_changed();
            }
        });
        sender
    }
}
