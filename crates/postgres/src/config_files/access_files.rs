//! Writes `pg_hba.conf` and `pg_ident.conf`. If PostgreSQL finds an error in a new file, pgherd
//! restores the last good one. PostgreSQL does not start with an error in `pg_hba.conf`, and an
//! error in `pg_ident.conf` locks users out.

use crate::conditions::ACCESS_RULES_REJECTED;
use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::format::HEAD;
use crate::process::error::Outcome;
use crate::server::redaction::without_token;
use crate::server::{Postgres, files};
use crate::settings::access_file::AccessFile;
use crate::settings::server_config::ServerConfig;
use pgherd_state_file::names;
use pgherd_types::{Error, err, log_error};
use std::fs;
use std::path::PathBuf;

/// A file that was just replaced, with its old and new text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Replaced {
    pub file: AccessFile,
    pub path: PathBuf,
    /// `None` if there was no file before.
    old: Option<Vec<u8>>,
    new: String,
}

impl AccessFile {
    pub fn path(self, paths: &ConfigPaths) -> PathBuf {
        match self {
            Self::Hba => paths.hba(),
            Self::Ident => paths.ident(),
        }
    }
    fn lines(self, config: &ServerConfig) -> &[String] {
        match self {
            Self::Hba => &config.pg_hba,
            Self::Ident => &config.pg_ident,
        }
    }
    /// Does pgherd write this file? Otherwise the user maintains it.
    pub(crate) fn is_managed(self, paths: &ConfigPaths, config: &ServerConfig) -> bool {
        let users_own = paths.users_own(config, self.parameter(), &self.path(paths));
        !self.lines(config).is_empty() && users_own.is_none()
    }
    /// The file that stores the contents PostgreSQL last rejected.
    fn refused(self, server: &Postgres) -> PathBuf {
        let name = match self {
            Self::Hba => names::REFUSED_HBA,
            Self::Ident => names::REFUSED_IDENT,
        };
        server.state.path().join(name)
    }
}

/// Writes both files, unless the user maintains them, and returns those that changed. Contents that
/// PostgreSQL has already rejected are not written again.
pub(crate) fn write(
    server: &Postgres,
    paths: &ConfigPaths,
    config: &ServerConfig,
) -> Outcome<Vec<Replaced>> {
    let mut replaced = Vec::new();
    for file in AccessFile::ALL {
        let (path, options) = (file.path(paths), server.current());
        let lines = match file {
            AccessFile::Hba => config
                .networks
                .around(&config.pg_hba, &options.user_of(&options.replication)),
            AccessFile::Ident => config.pg_ident.clone(),
        };
        if !file.is_managed(paths, config) {
            server
                .conditions
                .clear(&ACCESS_RULES_REJECTED, file.parameter());
            continue;
        }
        let new = format!("{HEAD}\n{}\n", lines.join("\n"));
        let was_refused =
            fs::read_to_string(file.refused(server)).is_ok_and(|refused| refused == new);
        if was_refused && path.exists() {
            report_rejected(server, file, None);
            continue;
        }
        server
            .conditions
            .clear(&ACCESS_RULES_REJECTED, file.parameter());
        let old = files::read(&path)?;
        if old.as_deref() != Some(new.as_bytes()) {
            if let Some(old) = &old {
                paths.keep_original(server, &path, old)?;
            }
            paths.write(server, &path, &new)?;
            replaced.push(Replaced {
                file,
                path,
                old,
                new,
            });
        }
    }
    Ok(replaced)
}

/// Without an `error`, the last one is repeated. It is unknown after a restart of the agent.
fn report_rejected(server: &Postgres, file: AccessFile, error: Option<&str>) {
    let mut errors = server.config_writers.access_errors.lock();
    errors.extend(error.map(|it| (file.parameter(), it.to_owned())));
    let error = errors
        .get(file.parameter())
        .map_or("see the agent's earlier log", String::as_str);
    let path = file.path(&ConfigPaths::of(server));
    let text = err!(
        "PostgreSQL rejected the new {}, and uses the last valid version: {}",
        path.file_name().unwrap_or_default().display(),
        without_token(error)
    );
    server
        .conditions
        .set(&ACCESS_RULES_REJECTED, file.parameter(), Some(text));
}

/// Restores the previous contents and records the new ones as rejected. Returns false if there was
/// no previous file, or if the file has been rewritten in the meantime.
pub(crate) fn put_back(server: &Postgres, replaced: &Replaced, error: &str) -> Outcome<bool> {
    let _one_writer = server.config_writers.lock();
    server
        .state
        .write(&replaced.file.refused(server), &replaced.new)?;
    let Some(old) = &replaced.old else {
        return Ok(false);
    };
    if fs::read(&replaced.path).ok().as_deref() != Some(replaced.new.as_bytes()) {
        return Ok(false);
    }
    report_rejected(server, replaced.file, Some(error));
    ConfigPaths::of(server)
        .write(server, &replaced.path, old)
        .map(|()| true)
}

/// A stopped server cannot check a new `pg_hba.conf`. If the server does not start and its error
/// names that file, pgherd restores the copy from the last successful start. Returns true if it
/// did, so that the caller can retry the start.
pub(crate) fn restore_after_failed_start(server: &Postgres, cause: &Error) -> bool {
    let (file, path) = (AccessFile::Hba, ConfigPaths::of(server).hba());
    let name = path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let copy = server.options.data_dir.join(format!("{name}.backup"));
    let (Ok(new), Ok(old)) = (fs::read_to_string(&path), fs::read(copy)) else {
        return false;
    };
    let is_to_blame = cause.cause().contains(&name);
    let is_generated = new.starts_with(HEAD);
    let has_changed = old != new.as_bytes();
    if !is_to_blame || !is_generated || !has_changed {
        return false;
    }
    let put_back = put_back(
        server,
        &Replaced {
            file,
            path,
            old: Some(old),
            new,
        },
        "the server did not start; see its log",
    );
    if let Err(e) = &put_back {
        log_error!(
            "could not start PostgreSQL with the new {name}, and could not restore the last valid \
             version: {e}",
            hint = "correct the file manually"
        );
    }
    put_back.unwrap_or(false)
}

/// Discards the rejected contents once PostgreSQL has accepted the current file.
pub(crate) fn forget_refused(server: &Postgres, file: AccessFile) {
    let _ = files::remove(&file.refused(server));
}
