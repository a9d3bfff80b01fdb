//! Reads what a data directory contains: the output of `pg_controldata`, `PG_VERSION` and the
//! signal files.

use super::entries::is_wal;
use crate::process::error::Outcome;
use crate::server::files;
use crate::server::programs::ProgramOutput;
use crate::settings::options::PostgresOptions;
use crate::settings::paths::is_mount_point;
use pgherd_postmaster::find_postmaster;
use pgherd_state_file::names;
use pgherd_types::postgres::ControlState;
use pgherd_types::{ControlData, Error, Lsn, Result, SystemId, Timeline, bail, err};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// `pg_controldata` reads one small file.
const CONTROLDATA_TIMEOUT: Duration = Duration::from_secs(10);

/// The output of `pg_controldata`: labels and values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControlFile(BTreeMap<String, String>);

impl ControlFile {
    /// Runs `pg_controldata`.
    pub fn read(options: &PostgresOptions) -> Result<Self> {
        Self::read_at(options, &options.data_dir)
    }
    pub fn read_at(options: &PostgresOptions, data_dir: &Path) -> Result<Self> {
        let output = options.for_directory(data_dir).run_short(
            "pg_controldata",
            |c| _ = c.arg(data_dir),
            CONTROLDATA_TIMEOUT,
        )?;
        if !output.success {
            bail!("pg_controldata failed: {}", output.quote());
        }
        // A running server may have been writing the file, and repairs it at its next checkpoint.
        let is_damaged = [&output.stdout, &output.stderr]
            .iter()
            .any(|it| it.contains("CRC checksum does not match"));
        if is_damaged && find_postmaster(data_dir).is_none() {
            bail!(
                "the control file is damaged, or belongs to another major version",
                hint = "run pgherd reinit, or pgherd restore --to-latest if no member is intact"
            );
        }
        Ok(Self::parse(&output))
    }
    fn parse(output: &ProgramOutput) -> Self {
        let pair = |line: &str| {
            let (key, value) = line.split_once(':')?;
            let key = key.trim();
            Some((
                key.strip_prefix("Current ").unwrap_or(key).to_owned(),
                value.trim().to_owned(),
            ))
        };
        Self(output.stdout.lines().filter_map(pair).collect())
    }
    /// The value with this label.
    pub fn text(&self, key: &str) -> Result<&str> {
        self.0
            .get(key)
            .map(String::as_str)
            .ok_or_else(|| err!("pg_controldata did not report '{key}'"))
    }
    /// Was this a primary that was shut down cleanly?
    pub fn was_shut_down(&self) -> bool {
        self.state() == Ok(ControlState::ShutDown)
    }
    fn number<T: std::str::FromStr>(&self, key: &str) -> Result<T> {
        let text = self.text(key)?;
        text.parse()
            .map_err(|_| err!("pg_controldata reported '{key}: {text}', which is not a number"))
    }
    fn lsn(&self, key: &str) -> Result<Lsn> {
        let text = self.text(key)?;
        text.parse().map_err(|_| {
            err!("pg_controldata reported '{key}: {text}', which is not a WAL position")
        })
    }
    /// The timeline of the last checkpoint or restartpoint.
    pub fn checkpoint_timeline(&self) -> Result<Timeline> {
        self.number("Latest checkpoint's TimeLineID").map(Timeline)
    }
    /// The value of `Database cluster state`.
    pub fn state(&self) -> Result<ControlState> {
        Ok(match self.text("Database cluster state")? {
            "starting up" => ControlState::StartingUp,
            "shut down" => ControlState::ShutDown,
            "shut down in recovery" => ControlState::ShutDownInRecovery,
            "shutting down" => ControlState::ShuttingDown,
            "in crash recovery" => ControlState::InCrashRecovery,
            "in archive recovery" => ControlState::InArchiveRecovery,
            "in production" => ControlState::InProduction,
            other => {
                bail!("pg_controldata reported the unrecognized cluster state '{other}'");
            }
        })
    }
    pub fn system_id(&self) -> Result<SystemId> {
        self.number("Database system identifier").map(SystemId)
    }
    /// The fields that pgherd uses for its decisions.
    pub fn control_data(&self, data_dir: &Path, major_version: u32) -> Result<ControlData> {
        let state = self.state()?;
        let exists = |name| files::exists(&data_dir.join(name)).map_err(Error::from);
        let has_signal_file = exists("standby.signal")? || exists("recovery.signal")?;
        let signal = signal_content(data_dir);
        let is_held_back = signal == HELD_BACK;
        // pgherd itself wrote the signal file of such a former primary.
        let is_held_back_primary = state == ControlState::ShutDown && is_held_back;
        let mut control = ControlData {
            system_id: self.system_id()?,
            state,
            checkpoint_lsn: self.lsn("Latest checkpoint location")?,
            redo_lsn: self.lsn("Latest checkpoint's REDO location")?,
            checkpoint_timeline: self.checkpoint_timeline()?,
            min_recovery_lsn: self.lsn("Minimum recovery ending location")?,
            min_recovery_timeline: Timeline(self.number("Min recovery ending loc's timeline")?),
            standby_signal: has_signal_file && !is_held_back_primary,
            was_primary: false,
            wal_end: None,
            major_version,
            rewindable: self.text("wal_log_hints setting")? == "on"
                || self.number::<u32>("Data page checksum version")? != 0,
            rewind_interrupted: false,
            needs_reinitialization: false,
            has_duplicate_timeline: false,
            wal_extent: None,
        };
        control.was_primary = match has_signal_file && !is_held_back {
            true => signal == former_primary_signal(control.wal_timeline()),
            // Backup tools omit `postmaster.opts`, unlike a crash during an exclusive backup.
            false => !exists("backup_label")? || exists("postmaster.opts")?,
        };
        Ok(control)
    }
}

/// The content of the `standby.signal` that pgherd writes on a former primary. PostgreSQL ignores
/// the content and starts in recovery, even if it is started outside pgherd. pgherd recognises by
/// the content that the data directory belonged to a primary.
pub(crate) const HELD_BACK: &str =
    "pgherd: another member may lead, so this server must not take writes\n";

fn is_held_back(data_dir: &Path) -> bool {
    signal_content(data_dir) == HELD_BACK
}

/// The content of the `standby.signal` of a former primary that pgherd has started without an
/// upstream. It keeps [`ControlData::was_primary`] across restarts, and a promotion removes it.
pub(crate) fn former_primary_signal(timeline: Timeline) -> String {
    format!(
        "pgherd: this server was a primary on timeline {timeline}, and has had no upstream since\n"
    )
}

/// Empty if `standby.signal` is missing or unreadable.
fn signal_content(data_dir: &Path) -> String {
    fs::read_to_string(data_dir.join("standby.signal")).unwrap_or_default()
}

/// Does `standby.signal` or `recovery.signal` exist?
pub(crate) fn starts_in_recovery(data_dir: &Path) -> bool {
    ["standby.signal", "recovery.signal"]
        .iter()
        .any(|name| data_dir.join(name).exists())
}

/// Does the data directory belong to a standby, or to a backup that is being restored?
pub fn has_signal_file(data_dir: &Path) -> bool {
    starts_in_recovery(data_dir) && !is_held_back(data_dir)
}

/// The number in `PG_VERSION`; `None` if the file is missing or invalid.
pub(crate) fn read_major_version(data_dir: &Path) -> Outcome<Option<u32>> {
    let text = files::read(&data_dir.join("PG_VERSION"))?;
    Ok(text.and_then(|text| String::from_utf8_lossy(&text).trim().parse().ok()))
}

/// Like `read_major_version`, but also `None` after an I/O error.
pub fn major_version(data_dir: &Path) -> Option<u32> {
    read_major_version(data_dir).ok()?
}

/// This file exists while a custom method creates the data directory in its final location.
pub(crate) fn in_place_record(options: &PostgresOptions) -> PathBuf {
    options.state_dir().join(names::IN_PLACE)
}

/// Did a custom method fail to finish, leaving the data directory incomplete?
pub fn is_incomplete(options: &PostgresOptions) -> Outcome<bool> {
    files::exists(&in_place_record(options))
}

/// Is the directory missing, or does it contain only hidden files and `lost+found`?
pub fn is_empty(data_dir: &Path) -> std::io::Result<bool> {
    let entries = match fs::read_dir(data_dir) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(true),
        other => other?,
    };
    for entry in entries {
        let entry = entry?;
        if is_data(&entry.file_name()) && !is_empty_wal_volume(&entry.path())? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Is a file of this name part of the cluster? Hidden files are not, and neither is `lost+found`,
/// which every ext4 volume has.
pub fn is_data(name: &OsStr) -> bool {
    !name.as_bytes().starts_with(b".") && name != "lost+found"
}

fn is_empty_wal_volume(path: &Path) -> std::io::Result<bool> {
    if !path.ends_with("pg_wal") || path.is_symlink() || !is_mount_point(&fs::canonicalize(path)?) {
        return Ok(false);
    }
    for entry in fs::read_dir(path)? {
        if is_wal(&entry?.file_name()) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "Database system identifier:           7300000000000000001\nDatabase cluster state:               in production\n\
        Latest checkpoint location:           0/15D6F28\nLatest checkpoint's TimeLineID:       3\n\
        Latest checkpoint's REDO location:    0/15D6EF0\n\
        Minimum recovery ending location:     0/0\nMin recovery ending loc's timeline:   0\nCurrent wal_level setting: replica\n\
        Current wal_log_hints setting:        off\nData page checksum version:           0\n";

    fn file(text: &str) -> ControlFile {
        ControlFile::parse(&ProgramOutput {
            success: true,
            stdout: text.to_owned(),
            stderr: String::new(),
        })
    }

    #[test]
    fn labels_become_fields() {
        let data = file(OUTPUT)
            .control_data(Path::new("/nonexistent"), 15)
            .unwrap();
        assert_eq!(data.system_id, SystemId(7_300_000_000_000_000_001));
        assert_eq!(
            (data.state, data.checkpoint_timeline),
            (ControlState::InProduction, Timeline(3))
        );
        assert_eq!(data.checkpoint_lsn.to_string(), "0/15D6F28");
        assert_eq!(data.redo_lsn.to_string(), "0/15D6EF0");
        assert_eq!(file(OUTPUT).text("wal_level setting"), Ok("replica"));
        assert!(!data.rewindable && !data.rewind_interrupted);
        for (off, on) in [
            ("hints setting:        off", "hints setting: on"),
            ("version:           0", "version: 1"),
        ] {
            assert!(
                file(&OUTPUT.replace(off, on))
                    .control_data(Path::new("/nonexistent"), 15)
                    .unwrap()
                    .rewindable
            );
        }
    }

    #[test]
    fn unknown_states_and_missing_labels_are_errors() {
        let invalid = OUTPUT.replace("in production", "dreaming");
        assert!(
            file(&invalid)
                .control_data(Path::new("/x"), 15)
                .unwrap_err()
                .to_string()
                .contains("dreaming")
        );
        assert!(file("").control_data(Path::new("/x"), 15).is_err());
    }
}
