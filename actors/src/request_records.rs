//! Records the requests of operators that outlive the agent: a reinitialization, a scheduled
//! restart, and the waiver of strict mode.

use parking_lot::Mutex;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::{StateFile, names};
use pgherd_types::{
    Reinitialization, ReinitializationResult, RestartFilter, RestartRequest, Role,
    ScheduledRestart, WallTime, err, millis,
};
use serde_json::{Value, from_value, json};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub struct RequestRecords {
    reinitialization: Record,
    scheduled_restart: Record,
    without_standby: Record,
    data_dir: PathBuf,
}

/// What the previous agent has recorded.
#[derive(Default)]
pub struct RecordedRequests {
    pub reinitialization: Option<Reinitialization>,
    pub scheduled_restart: Option<ScheduledRestart>,
}

impl RequestRecords {
    pub fn new(state_dir: &Path, data_dir: &Path) -> Self {
        Self {
            reinitialization: Record::new(state_dir.join(names::REINITIALIZATION)),
            scheduled_restart: Record::new(state_dir.join(names::SCHEDULED_RESTART)),
            without_standby: Record::new(state_dir.join(names::WITHOUT_STANDBY)),
            data_dir: data_dir.to_owned(),
        }
    }

    pub fn read(&self) -> RecordedRequests {
        RecordedRequests {
            reinitialization: self.read_reinitialization(),
            scheduled_restart: self.scheduled_restart.read().and_then(decode_restart),
        }
    }

    /// Whether the previous agent has recorded a waiver of strict mode for this data directory.
    pub fn continues_without_standby(&self) -> bool {
        (self.without_standby.read()).is_some_and(|it| it["data"] == identity(&self.data_dir))
    }

    /// Nothing waits for the disk: without the record, the next agent only blocks commits again.
    pub fn save_continues_without_standby(&self, continues: bool) {
        let data_dir = self.data_dir.clone();
        let content = move || continues.then(|| json!({"data": identity(&data_dir)}));
        drop(self.without_standby.save(content));
    }

    /// A request applies only to the data directory for which it was made.
    fn read_reinitialization(&self) -> Option<Reinitialization> {
        let record = self.reinitialization.read()?;
        let mut request: Reinitialization = from_value(record.get("request")?.clone()).ok()?;
        if request.result == ReinitializationResult::Running
            && record["data"] != identity(&self.data_dir)
        {
            request.result = ReinitializationResult::Canceled(err!(
                "the agent was restarted, and the data directory had been replaced or removed",
                hint = "see pgherd list; an empty data directory is cloned automatically"
            ));
        }
        Some(request)
    }

    /// The future resolves to whether the previous record is gone.
    pub fn save_reinitialization(
        &self,
        request: &Reinitialization,
    ) -> impl Future<Output = bool> + use<> {
        let (request, data_dir) = (json!(request), self.data_dir.clone());
        self.reinitialization
            .save(move || Some(json!({"request": request, "data": identity(&data_dir)})))
    }

    pub fn save_scheduled_restart(
        &self,
        restart: Option<&ScheduledRestart>,
    ) -> impl Future<Output = bool> + use<> {
        let content = restart.map(encode_restart);
        self.scheduled_restart.save(move || content)
    }
}

/// PostgreSQL writes `PG_VERSION` once, and every clone or restore creates it again.
fn identity(data_dir: &Path) -> Value {
    let file = fs::metadata(data_dir.join("PG_VERSION")).ok();
    json!(file.map(|it| (it.ino(), it.mtime(), it.mtime_nsec())))
}

fn encode_restart(restart: &ScheduledRestart) -> Value {
    let RestartRequest { filter, timeout } = &restart.request;
    json!({
        "at": restart.at, "text": restart.text, "shown": restart.shown,
        "postmaster_start_time": restart.postmaster_start_time,
        "role": filter.role.map(Role::as_str), "below_version": filter.below_version,
        "pending_only": filter.pending_only, "timeout_ms": timeout.map(millis),
    })
}

fn decode_restart(record: Value) -> Option<ScheduledRestart> {
    let filter = RestartFilter {
        role: record["role"].as_str().and_then(Role::parse),
        below_version: from_value(record["below_version"].clone()).ok()?,
        pending_only: record["pending_only"].as_bool()?,
    };
    let timeout = record["timeout_ms"].as_u64().map(Duration::from_millis);
    Some(ScheduledRestart {
        at: WallTime(record["at"].as_i64()?),
        text: record["text"].as_str()?.to_owned(),
        request: RestartRequest { filter, timeout },
        shown: from_value(record["shown"].clone()).ok()?,
        postmaster_start_time: record["postmaster_start_time"].as_str()?.to_owned(),
    })
}

/// Produces the content on the writing thread; `None` removes the file.
type Content = Box<dyn FnOnce() -> Option<Value> + Send>;

/// A file that always ends up with the latest content, in whichever order the writers run.
#[derive(Clone)]
struct Record {
    file: StateFile,
    unwritten: Arc<Mutex<Option<Content>>>,
    /// Whether the last write has replaced or removed the file. Locked during a write.
    is_current: Arc<Mutex<bool>>,
}

impl Record {
    fn new(path: PathBuf) -> Self {
        Self {
            file: StateFile::durable(path),
            unwritten: Arc::default(),
            is_current: Arc::default(),
        }
    }

    fn read(&self) -> Option<Value> {
        serde_json::from_slice(&fs::read(self.file.path()).ok()?).ok()
    }

    /// The write begins even if the future is dropped.
    fn save<F>(&self, content: F) -> impl Future<Output = bool> + use<F>
    where
        F: FnOnce() -> Option<Value> + Send + 'static,
    {
        *self.unwritten.lock() = Some(Box::new(content));
        let record = self.clone();
        let written = spawn_blocking(move || {
            let mut is_current = record.is_current.lock();
            let content = record.unwritten.lock().take();
            if let Some(content) = content {
                *is_current = record.replace(content());
            }
            *is_current
        });
        async move { written.await.unwrap_or(false) }
    }

    /// A full disk must not preserve a request that has ended, so a failed write removes the file.
    fn replace(&self, content: Option<Value>) -> bool {
        let path = self.file.path().display();
        match content.map(|it| self.file.write(it.to_string())) {
            Some(Ok(())) => return true,
            Some(Err(cause)) => log::warn!(
                "could not write {path}: {cause}; the request will not survive a restart of the agent"
            ),
            None => {}
        }
        let removed = self.file.remove();
        removed
            .inspect_err(|cause| log::warn!("could not remove {path}: {cause}"))
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_does_not_apply_to_another_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (records, version) = (
            RequestRecords::new(dir.path(), dir.path()),
            dir.path().join("PG_VERSION"),
        );
        fs::write(&version, "17").unwrap();
        let request = Reinitialization {
            requested_at: WallTime(1),
            from_leader: true,
            term: None,
            result: ReinitializationResult::Running,
        };
        assert!(
            actix::System::new().block_on(async { records.save_reinitialization(&request).await })
        );
        assert_eq!(records.read().reinitialization, Some(request));
        fs::rename(&version, dir.path().join("old")).unwrap();
        fs::write(&version, "17").unwrap();
        let result = records.read().reinitialization.unwrap().result;
        assert!(result.cause().is_some(), "{result:?}");
    }

    #[test]
    fn a_scheduled_restart_keeps_its_conditions() {
        let restart = ScheduledRestart {
            at: WallTime(5),
            text: "then".into(),
            request: RestartRequest {
                filter: RestartFilter {
                    role: Some(Role::Replica),
                    below_version: Some(170_002),
                    pending_only: true,
                },
                timeout: Some(Duration::from_secs(9)),
            },
            shown: vec![("role".into(), "\"replica\"".into())],
            postmaster_start_time: "earlier".into(),
        };
        assert_eq!(decode_restart(encode_restart(&restart)), Some(restart));
    }
}
