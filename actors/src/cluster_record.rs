//! Records the DCS in use and the other members, so that the next agent takes neither an empty or
//! different DCS nor a lease that expired in maintenance mode for evidence of fencing.

use crate::background_record::BackgroundRecord;
use pgherd_kernel::DcsProgress;
use pgherd_state_file::{StateFile, names};
use pgherd_types::KnownCluster;
use std::fs;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct ClusterRecord {
    file: StateFile,
}

impl ClusterRecord {
    pub fn new(state_dir: &Path) -> Self {
        Self {
            file: StateFile::durable(state_dir.join(names::KNOWN_CLUSTER)),
        }
    }

    /// A state directory without this record still has the members' names in `progress`. Its DCS is
    /// taken to be the configured one, unless that turns out to be empty.
    pub fn read(&self, progress: Option<&DcsProgress>, dcs: &str) -> Option<Arc<KnownCluster>> {
        let stored = || serde_json::from_slice(&fs::read(self.file.path()).ok()?).ok();
        let derived = |progress: &DcsProgress| KnownCluster {
            system: progress.system,
            timeline: progress.timeline,
            dcs: Some(dcs.to_owned()),
            peers: (progress.members.iter())
                .map(|name| (name.member().clone(), None))
                .collect(),
            paused_primary: None,
            marked_primary: None,
        };
        stored().or_else(|| progress.map(derived)).map(Arc::new)
    }
}

impl BackgroundRecord for ClusterRecord {
    type Value = Arc<KnownCluster>;
    const SUBJECT: &'static str = "known cluster";
    const UNNOTICED: &'static str = "that the other members use a different DCS";

    fn file(&self) -> &StateFile {
        &self.file
    }

    fn encode(known: &Self::Value) -> String {
        format!("{}\n", serde_json::json!(**known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{SystemId, Timeline};

    #[test]
    fn the_record_takes_precedence_over_the_names_in_the_progress_record() {
        let dir = tempfile::tempdir().unwrap();
        let record = ClusterRecord::new(dir.path());
        assert_eq!(record.read(None, "etcd3:/service/demo/"), None);

        let progress = DcsProgress {
            system: SystemId(7),
            timeline: Timeline(2),
            sync: None,
            members: ["pg2".into()].into(),
            role: Default::default(),
        };
        let derived = record.read(Some(&progress), "etcd3:/service/demo/");
        let derived = derived.unwrap();
        assert_eq!(derived.system, SystemId(7));
        assert_eq!(derived.peers, [("pg2".into(), None)].into());

        let stored = Arc::new(KnownCluster {
            system: SystemId(u64::MAX),
            timeline: Timeline(3),
            dcs: None,
            peers: [("pg3".into(), Some("http://pg3:8008/patroni".into()))].into(),
            paused_primary: Some("pg3".into()),
            marked_primary: None,
        });
        record.write(Some(&stored)).unwrap();
        assert_eq!(record.read(Some(&progress), ""), Some(stored));
    }
}
