//! Keeps copies of the configuration files inside the data directory, because backup tools often
//! omit files outside it.

use crate::config_files::auto_conf;
use crate::config_files::config_paths::ConfigPaths;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::file_modes::write_server_file;
use crate::server::files;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Copies the configuration files after a successful start of the server. A failure is only logged.
pub(crate) fn keep(server: &Postgres) {
    let dir = &server.options.data_dir;
    for file in ConfigPaths::of(server).files() {
        let Ok(text) = fs::read(&file) else { continue };
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let copy = dir.join(format!("{name}.backup"));
        if fs::read(&copy).is_ok_and(|old| old == text) {
            continue;
        }
        if let Err(e) = write_server_file(dir, &copy, &text, server.options.run_as) {
            log::warn!("could not back up {name}: {e}");
        }
    }
}

/// Restores configuration files that are missing from a clone or a restored backup.
pub(crate) fn restore(server: &Postgres, dir: &Path) -> Outcome<()> {
    for file in ConfigPaths::of(server).files() {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if files::exists(&dir.join(name.as_ref()))? {
            continue;
        }
        let copy = dir.join(format!("{name}.backup"));
        let text = match fs::read(&copy) {
            Err(e) if e.kind() == ErrorKind::NotFound && name == "pg_ident.conf" => Vec::new(),
            Err(e) if e.kind() == ErrorKind::NotFound => continue,
            other => other.tried(|| format!("read {}", copy.display()))?,
        };
        write_server_file(dir, &dir.join(name.as_ref()), &text, server.options.run_as)?;
        // The source's file was outside its data directory, and refers to paths that are not cloned.
        let was_outside = text
            .split(|it| *it == b'\n')
            .any(|it| it.starts_with(b"data_directory"));
        let paths = ConfigPaths::of(server);
        if was_outside && file == paths.base() && !paths.is_outside() {
            let is_path = |it: &str| {
                [
                    "data_directory",
                    "external_pid_file",
                    "include",
                    "include_dir",
                ]
                .contains(&it)
            };
            auto_conf::remove_from(server, dir, &dir.join(name.as_ref()), is_path)?;
        }
    }
    Ok(())
}
