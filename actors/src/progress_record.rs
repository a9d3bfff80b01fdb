//! Records how far the cluster's keys have advanced, so that an agent that starts after the DCS was
//! restored from a backup still notices the rollback.

use crate::background_record::BackgroundRecord;
use pgherd_kernel::{ClusterRole, DcsProgress};
use pgherd_state_file::{StateFile, names};
use pgherd_types::{SystemId, Timeline};
use serde_json::Value;
use std::fs;
use std::path::Path;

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
}

impl BackgroundRecord for ProgressRecord {
    type Value = DcsProgress;
    const SUBJECT: &'static str = "DCS progress";
    const UNNOTICED: &'static str = "that the DCS was restored from a backup";

    fn file(&self) -> &StateFile {
        &self.file
    }

    fn encode(progress: &DcsProgress) -> String {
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
        format!("{system} {timeline}{sync}{role}\n{members}\n")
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
            record.write(written.as_ref()).unwrap();
            assert_eq!(record.read(), written);
        }
        fs::write(dir.path().join("dcs-progress"), "7 2").unwrap();
        assert_eq!(record.read(), None, "a truncated line");
    }
}
