//! Starts the new version with this member's own configuration files, in a scratch cluster. Only a
//! real start reads `pg_hba.conf` and the certificates.

use super::places::{Places, create_dir};
use super::record::Record;
use super::tools::{PORT, Sandbox, Tools};
use super::users_files;
use pgherd_postgres::config_files::config_paths::ConfigPaths;
use pgherd_postgres::config_files::parameter_check::READABLE_MESSAGES;
use pgherd_postgres::config_files::settings_trial::reason_in;
use pgherd_postgres::operations::shell;
use pgherd_postgres::process::error::{Outcome, Tried};
use pgherd_postgres::server::state_dir::set_owner;
use pgherd_postgres::server::{Postgres, files};
use pgherd_types::{Error, bail};
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

/// Larger files, such as logs, cannot be needed for a start.
const COPIED_BYTES_MAX: u64 = 1 << 20;
/// The last version with `stats_temp_directory`, which the running server may be using.
const STATS_DIRECTORY_UNTIL: u32 = 14;
/// These parameters may name a file relative to the data directory.
const FILE_PARAMETERS: [&str; 6] = [
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "ssl_key_file",
];

/// `dir` is a stopped cluster of the new version.
pub(super) fn run(tools: &Tools<'_>, places: &Places, record: &Record, dir: &Path) -> Outcome<()> {
    let (server, to) = (tools.server, record.summary.to);
    for entry in users_files::entries(&places.old)? {
        copy(server, &entry.path(), &dir.join(entry.file_name()))?;
    }
    let sandbox = Sandbox::new(server, &record.parameters)?;
    let arguments = arguments(server, to, dir, sandbox.path());
    let options = shlex::try_join(arguments.iter().map(String::as_str))
        .map_err(Error::new)
        .tried(|| "quote the options of postgres".to_owned())?;
    let output = tools.run(to, "pg_ctl", |command| {
        command.args(["start", "--silent", "--timeout=600", "--options", &options]);
        command.arg("--pgdata").arg(dir);
    })?;
    if !output.success {
        let messages = output.stderr.split("pg_ctl: ").next().unwrap_or_default();
        let reason = Some(reason_in(messages)).filter(|it| !it.is_empty());
        bail!(
            "PostgreSQL {to} does not start with this member's configuration: {}",
            reason.unwrap_or_else(|| output.quote()),
            hint = "correct the configuration, or install a build with the missing feature"
        );
    }
    let stopped = tools.require(to, "pg_ctl", |command| {
        command
            .args(["stop", "--silent", "--mode=immediate", "--pgdata"])
            .arg(dir);
    });
    stopped.map(drop)
}

/// Keeps the server away from clients, the archive and the resources of the running one.
fn arguments(server: &Postgres, version: u32, dir: &Path, sockets: &Path) -> Vec<String> {
    let mut arguments = vec![
        ConfigPaths::of(server).main_argument(),
        format!("--data_directory={}", dir.display()),
        format!("--unix_socket_directories={}", sockets.display()),
        format!("--external_pid_file={}/pid", sockets.display()),
        format!("--port={PORT}"),
    ];
    let fixed = [
        "--listen_addresses=",
        "--archive_mode=off",
        "--fsync=off",
        "--huge_pages=off",
        "--shared_buffers=16MB",
    ];
    arguments.extend(
        fixed
            .into_iter()
            .chain(READABLE_MESSAGES)
            .map(str::to_owned),
    );
    if version <= STATS_DIRECTORY_UNTIL {
        arguments.push("--stats_temp_directory=pg_stat_tmp".to_owned());
    }
    for name in FILE_PARAMETERS {
        let value = shell::setting(server, name).unwrap_or_default();
        if value.starts_with("..") {
            arguments.push(format!(
                "--{name}={}",
                server.real_data_dir().join(value).display()
            ));
        }
    }
    arguments
}

/// Files are copied, because a preloaded library may modify its own. A key that belongs to root
/// must keep its owner and mode, and is linked instead.
fn copy(server: &Postgres, from: &Path, to: &Path) -> Outcome<()> {
    let what = || format!("copy {} for the rehearsal", from.display());
    // The server may rotate its logs meanwhile.
    let Some(metadata) = files::if_present(from, from.symlink_metadata())? else {
        return Ok(());
    };
    if metadata.is_dir() {
        create_dir(server, to, 0o700)?;
        let entries = files::entries(from)?;
        return entries
            .iter()
            .try_for_each(|it| copy(server, &it.path(), &to.join(it.file_name())));
    }
    files::remove(to)?;
    if metadata.is_symlink() || metadata.uid() == 0 {
        symlink(from, to).tried(what)
    } else if metadata.is_file() && metadata.len() <= COPIED_BYTES_MAX {
        fs::copy(from, to).tried(what)?;
        set_owner(to, server.options.run_as)
    } else {
        Ok(())
    }
}
