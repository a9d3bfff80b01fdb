//! Records how far the cluster's keys have advanced, so that an agent that starts after the DCS was
//! restored from a backup still notices the rollback.

use crate::conditions::host::STATE_FILE_UNWRITABLE;
use pgherd_kernel::{ClusterRole, DcsProgress};
use pgherd_process::task;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::{StateFile, names};
use pgherd_types::{SystemId, Timeline};
use serde_json::Value;
use std::fs;
use std::io::Result;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first line has the system identifier, the highest reserved timeline and, if the `sync` key
/// exists, its revision. It may end with the cluster's role. The second is a JSON array of the
/// members' names.
#[derive(Clone, Debug)]
pub struct ProgressRecord {
    file: StateFile,
}

impl ProgressRecord {
    pub fn new(state_dir: &Path) -> Self {
        Self {
            file: StateFile::durable(state_dir.join(names::DCS_PROGRESS)),
        }
    }

    pub fn read(&self) -> Option<DcsProgress> {
        let text = fs::read_to_string(self.file.path()).ok()?;
        let (numbers, members) = text.split_once('\n')?;
        let members: Vec<String> = serde_json::from_str(members).ok()?;
        let mut words = numbers.split(' ');
        Some(DcsProgress {
            system: SystemId(words.next()?.parse().ok()?),
            timeline: Timeline(words.next()?.parse().ok()?),
            sync: words.next().and_then(|word| word.parse().ok()),
            members: members.iter().map(|name| name.as_str().into()).collect(),
            role: match numbers.rsplit(' ').next() {
                Some("standby") => ClusterRole::Standby,
                Some("restored") => ClusterRole::Restored,
                _ => ClusterRole::Primary,
            },
        })
    }

    fn write(&self, progress: Option<DcsProgress>) -> Result<()> {
        let Some(progress) = progress else {
            return self.file.remove();
        };
        let sync = progress
            .sync
            .map_or_else(String::new, |it| format!(" {it}"));
        let role = match progress.role {
            ClusterRole::Primary => "",
            ClusterRole::Standby => " standby",
            ClusterRole::Restored => " restored",
        };
        let (system, timeline) = (progress.system.0, progress.timeline.0);
        let members = progress.members.iter().map(|name| name.member().0.as_str());
        let members: Value = members.collect();
        self.file
            .write(format!("{system} {timeline}{sync}{role}\n{members}\n"))
    }

    /// Writes every new value of the returned channel in the background. Nothing waits for the
    /// disk: an outdated record only leaves the detection to the other members. Needs a running
    /// actix system.
    pub fn keep(self, found: Option<DcsProgress>) -> watch::Sender<Option<DcsProgress>> {
        let (sender, mut changes) = watch::channel(found);
        task::spawn(async move {
            while changes.changed().await.is_ok() {
                let (record, progress) = (self.clone(), changes.borrow_and_update().clone());
                let written = spawn_blocking(move || record.write(progress)).await;
                let Ok(Err(cause)) = written else {
                    STATE_FILE_UNWRITABLE.clear_for("DCS progress");
                    continue;
                };
                let text = format!(
                    "could not write {}: {cause}; after a restart, this agent may not notice that \
                     the DCS was restored from a backup",
                    self.file.path().display()
                );
                STATE_FILE_UNWRITABLE.set_for("DCS progress", Some(text));
                tokio::time::sleep(PROGRESS_RETRY_INTERVAL).await;
                changes.mark_changed();
            }
        });
        sender
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::Revision;

    #[test]
    fn the_next_agent_reads_what_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let record = ProgressRecord::new(dir.path());
        let progress = |sync, role| DcsProgress {
            role,
            system: SystemId(7),
            timeline: Timeline(2),
            sync,
            members: ["pg 1".into(), "pg2".into()].into(),
        };
        let revision = Some(Revision::new(40));
        for written in [
            Some(progress(None, ClusterRole::Primary)),
            Some(progress(None, ClusterRole::Standby)),
            Some(progress(revision, ClusterRole::Restored)),
            None,
        ] {
            record.write(written.clone()).unwrap();
            assert_eq!(record.read(), written);
        }
        fs::write(dir.path().join("dcs-progress"), "7 2").unwrap();
        assert_eq!(record.read(), None, "a truncated line");
    }
}
