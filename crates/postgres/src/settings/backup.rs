//! The section `backup`: where the repository is, and how pgBackRest is called for it.

use crate::settings::options::PostgresOptions;
use pgherd_state_file::names;
use pgherd_types::RestoreTarget;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

pub(crate) const PROGRAM: &str = "pgbackrest";
/// The built-in entry of `create_replica_methods`.
pub const REPLICA_METHOD: &str = "repository";
/// The number of full backups in a repository that pgherd configures.
pub const DEFAULT_RETENTION: u32 = 2;
/// A standby that waits for a hung repository does not stream.
const RESTORE_TIMEOUT_S: u32 = 60;
/// One process with the default compression falls far behind a bulk load.
const ARCHIVING: [(&str, &str); 3] = [
    ("archive-async", "y"),
    ("compress-level", "1"),
    ("process-max", "4"),
];
/// The subdirectory for WAL that the agent has yet to archive (`operations/unarchived_wal.rs`).
pub(crate) const UNARCHIVED: &str = "unarchived";
const DEFAULT_REGION: &str = "us-east-1";

#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub enum Location {
    #[display("{}", _0.display())]
    Directory(PathBuf),
    #[display("s3://{bucket}{path}")]
    S3 { bucket: String, path: String },
    /// The first repository of the user's `pgbackrest.conf`.
    #[display("of {}", _0.display())]
    ConfigFile(PathBuf),
}

impl Location {
    /// Parses the value of `backup.repository`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let is_plain = !text.contains(char::is_control) && text.trim() == text;
        let parts = |path: &str| {
            let parts: Vec<_> = path.split('/').filter(|it| !it.is_empty()).collect();
            parts
                .iter()
                .all(|it| !matches!(*it, "." | ".."))
                .then(|| format!("/{}", parts.join("/")))
        };
        let location = match text.strip_prefix("s3://") {
            Some(rest) => {
                let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
                let path =
                    parts(path).filter(|_| !bucket.is_empty() && bucket.chars().all(is_name));
                path.map(|path| Self::S3 {
                    bucket: bucket.to_owned(),
                    path,
                })
            }
            None => parts(text)
                .filter(|_| text.starts_with('/'))
                .map(|it| Self::Directory(it.into())),
        };
        location
            .filter(|_| is_plain)
            .ok_or("must be an absolute path, or s3://bucket/path")
    }

    /// Also recognizes a directory under another name.
    pub fn is_same(&self, other: &Self) -> bool {
        let real = |it: &Self| match it {
            Self::Directory(path) | Self::ConfigFile(path) => path.canonicalize().ok(),
            Self::S3 { .. } => None,
        };
        self == other || (real(self).is_some() && real(self) == real(other))
    }
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("repository {location}, stanza {stanza}")]
pub struct RepositoryOptions {
    pub location: Location,
    pub stanza: String,
    /// Further options of pgBackRest, which may be secrets. They are only ever written to a file.
    pub options: BTreeMap<String, String>,
    /// The environment variable from which a command has taken the passphrase, for hints.
    pub passphrase_variable: Option<&'static str>,
}

/// `bootstrap.from_backup`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupSource {
    pub repository: RepositoryOptions,
    pub target: RestoreTarget,
}

impl RepositoryOptions {
    /// Whether only the further options differ, which a reload can change.
    pub fn is_same_stanza(&self, other: &Self) -> bool {
        (&self.location, &self.stanza) == (&other.location, &other.stanza)
    }

    /// `work` is the directory of the generated file and of pgBackRest's locks.
    pub(crate) fn config_file(&self, work: &Path) -> PathBuf {
        match &self.location {
            Location::ConfigFile(path) => path.clone(),
            Location::Directory(_) | Location::S3 { .. } => work.join("pgbackrest.conf"),
        }
    }

    /// The generated file; `None` if the user has one.
    pub(crate) fn config_text(&self, work: &Path) -> Option<String> {
        let path = |name: &str| work.join(name).display().to_string();
        let mut all = BTreeMap::from([
            ("compress-type", "zst".to_owned()),
            ("lock-path", path("lock")),
            ("log-level-file", "off".to_owned()),
            ("process-max", "2".to_owned()),
            ("repo1-bundle", "y".to_owned()),
            ("repo1-retention-full", DEFAULT_RETENTION.to_string()),
            ("spool-path", path("spool")),
            ("start-fast", "y".to_owned()),
        ]);
        match &self.location {
            Location::ConfigFile(_) => return None,
            Location::Directory(dir) => all.extend([("repo1-path", dir.display().to_string())]),
            Location::S3 { bucket, path } => {
                let region = self.options.get("repo1-s3-region");
                let region = region.map_or(DEFAULT_REGION, String::as_str);
                all.extend([
                    ("repo1-type", "s3".to_owned()),
                    ("repo1-s3-bucket", bucket.clone()),
                    ("repo1-path", path.clone()),
                    ("repo1-s3-region", region.to_owned()),
                    ("repo1-s3-endpoint", format!("s3.{region}.amazonaws.com")),
                ]);
            }
        }
        all.extend(
            self.options
                .iter()
                .map(|(name, value)| (name.as_str(), value.clone())),
        );
        let mut text = "# Generated by pgherd from its section backup.\n[global]\n".to_owned();
        for (name, value) in all {
            let _ = writeln!(text, "{name}={value}");
        }
        let is_chosen = |name: &str| {
            self.options.contains_key(name)
                || (name == "compress-level" && self.options.contains_key("compress-type"))
        };
        text.push_str("[global:archive-push]\n");
        for (name, value) in ARCHIVING.iter().filter(|(name, _)| !is_chosen(name)) {
            let _ = writeln!(text, "{name}={value}");
        }
        Some(text)
    }

    /// The value that pgBackRest uses for an option of this command, unless it is the default.
    pub fn value(&self, command: &str, name: &str) -> Option<String> {
        let variable = format!("PGBACKREST_{}", name.to_uppercase().replace('-', "_"));
        let (text, stanza) = (self.effective_text(), &self.stanza);
        let in_section = |header: String| {
            let mut is_within = false;
            text.lines().map(str::trim).find_map(|line| {
                if line.starts_with('[') {
                    is_within = line == header;
                }
                let (key, value) = line.split_once('=')?;
                (is_within && key.trim() == name).then(|| value.trim().to_owned())
            })
        };
        let headers = [stanza, "global"].map(|it| [format!("[{it}:{command}]"), format!("[{it}]")]);
        let in_files = || headers.into_iter().flatten().find_map(in_section);
        std::env::var(variable).ok().or_else(in_files)
    }

    /// `archive-push-queue-max` in bytes.
    pub fn queue_limit(&self) -> Option<u64> {
        let text = self
            .value("archive-push", "archive-push-queue-max")?
            .to_lowercase();
        let digits = text.trim_end_matches(char::is_alphabetic);
        let power = "bkmgtp".find(text[digits.len()..].chars().next().unwrap_or('b'))?;
        digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
    }

    /// `None` unless the repository is a directory on this machine.
    pub fn directory(&self) -> Option<PathBuf> {
        let value = |name| self.value("backup", name);
        let is_local = value("repo1-host").is_none()
            && matches!(
                value("repo1-type").as_deref(),
                None | Some("posix" | "cifs")
            );
        value("repo1-path").filter(|_| is_local).map(PathBuf::from)
    }

    fn effective_text(&self) -> String {
        let Location::ConfigFile(file) = &self.location else {
            return self.config_text(Path::new("")).unwrap_or_default();
        };
        let entries = file
            .with_file_name("conf.d")
            .read_dir()
            .into_iter()
            .flatten()
            .flatten();
        let included = entries
            .map(|it| it.path())
            .filter(|it| it.extension().is_some_and(|it| it == "conf"));
        let read = |path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned() + "\n"
        };
        std::iter::once(file.clone())
            .chain(included)
            .map(read)
            .collect()
    }

    /// The arguments that select the repository.
    pub(crate) fn arguments(&self, work: &Path) -> Vec<String> {
        let file = self.config_file(work);
        let mut arguments = vec![
            format!("--config={}", file.display()),
            format!("--stanza={}", self.stanza),
        ];
        // `--config` disables the default directory of further files.
        let includes = file.with_file_name("conf.d");
        if matches!(self.location, Location::ConfigFile(_)) && includes.is_dir() {
            arguments.push(format!("--config-include-path={}", includes.display()));
        }
        arguments
    }

    /// The beginning of a command in PostgreSQL's configuration.
    fn shell_command(&self, work: &Path, data_dir: &Path) -> String {
        let mut words = self.arguments(work);
        words.push(format!("--pg1-path={}", data_dir.display()));
        // Quoting fails only for a NUL byte, which a path cannot contain.
        let quoted = shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default();
        format!(
            "{PROGRAM} --log-level-console=warn {}",
            quoted.replace('%', "%%")
        )
    }

    /// For a recovery that has no other source of WAL.
    pub(crate) fn restore_command(&self, work: &Path, data_dir: &Path) -> String {
        format!(
            "cp {}/%f \"%p\" 2>/dev/null || {} --no-archive-async archive-get %f \"%p\"",
            shell_path(&work.join(UNARCHIVED)),
            self.shell_command(work, data_dir)
        )
    }
}

/// A path in a command of PostgreSQL's configuration.
fn shell_path(path: &Path) -> String {
    let text = path.display().to_string().replace('%', "%%");
    shlex::try_quote(&text).unwrap_or_default().into_owned()
}

impl PostgresOptions {
    /// The directory of pgherd's files for its own repository.
    pub fn backup_dir(&self) -> PathBuf {
        self.state_dir().join(names::BACKUP_DIR)
    }

    pub fn verify_dir(&self) -> PathBuf {
        self.state_dir().join(names::VERIFY_DIR)
    }

    /// Names the stanza that is known to have existed.
    pub fn known_stanza_file(&self) -> PathBuf {
        self.backup_dir().join("known_stanza")
    }

    /// While this file exists, nothing is written into the repository, which may be another cluster's.
    pub fn repository_block_file(&self) -> PathBuf {
        self.backup_dir().join("not_owner")
    }

    /// `None` without a `backup` section.
    pub fn own_archive_command(&self) -> Option<String> {
        let command = (self.backup.as_ref()?).shell_command(&self.backup_dir(), &self.data_dir);
        let block = shell_path(&self.repository_block_file());
        Some(format!(
            "test ! -e {block} && {command} archive-push \"%p\""
        ))
    }

    /// For a standby. PostgreSQL would shut down at an exit code above 125.
    pub(crate) fn own_restore_command(&self) -> Option<String> {
        let command = (self.backup.as_ref()?).shell_command(&self.backup_dir(), &self.data_dir);
        Some(format!(
            "timeout -k 5 {RESTORE_TIMEOUT_S} {command} archive-get %f \"%p\" || exit 1"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_normalized_or_refused() {
        let parsed = |text| Location::parse(text).ok().map(|it| it.to_string());
        assert_eq!(parsed("/mnt//backup/").as_deref(), Some("/mnt/backup"));
        assert_eq!(parsed("s3://bucket").as_deref(), Some("s3://bucket/"));
        assert_eq!(
            parsed("s3://bucket/a/b/").as_deref(),
            Some("s3://bucket/a/b")
        );
        for text in [
            "",
            "backup",
            "gs://bucket",
            "s3:///a",
            "s3://key:secret@bucket",
            "/a/../b",
            "/a\nb",
        ] {
            assert_eq!(parsed(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_secret_is_only_in_the_file() {
        let repository = RepositoryOptions {
            location: Location::parse("s3://bucket/a").unwrap(),
            stanza: "demo".to_owned(),
            options: [("repo1-s3-key-secret".to_owned(), "hidden".to_owned())].into(),
            passphrase_variable: None,
        };
        let work = Path::new("/state dir/100%");
        assert!(
            repository
                .config_text(work)
                .unwrap()
                .contains("repo1-s3-key-secret=hidden\n")
        );
        let command = repository.restore_command(work, Path::new("/data"));
        assert!(
            command.contains("'--config=/state dir/100%%/pgbackrest.conf'"),
            "{command}"
        );
        assert!(!format!("{command} {repository:?}").contains("hidden"));
    }
}
