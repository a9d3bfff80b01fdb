//! PostgreSQL cannot run as root, so root runs the demo in a child process as `postgres`.

use super::{DemoArguments, interrupted, nodes::terminate};
use crate::cli::init::service_user::passwd_entry;
use pgherd_types::{Result, ResultExt, err};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;
use tempfile::TempDir;

const USER: &str = "postgres";
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn run(arguments: &DemoArguments) -> Result<ExitCode> {
    let ids = user_and_group()?;
    let program = std::env::current_exe().context("could not locate the pgherd binary")?;
    println!("switching to the user {USER}, because PostgreSQL cannot run as root");
    let mut started = spawn(&program, arguments, ids);
    // The user may be unable to enter the binary's directory, such as /root.
    let _copy;
    if matches!(&started, Err(e) if e.kind() == ErrorKind::PermissionDenied) {
        let directory = public_copy(&program).context("could not copy the pgherd binary")?;
        started = spawn(&directory.path().join("pgherd"), arguments, ids);
        _copy = directory;
    }
    let mut child = started.map_err(|e| {
        err!(
            "could not run {} as {USER}: {e}",
            program.display(),
            hint = "install the binary in /usr/local/bin, or run it as an unprivileged user"
        )
    })?;
    tokio::select! {
        code = exit_code(&mut child) => return code,
        () = interrupted() => {}
    }
    terminate(&child);
    exit_code(&mut child).await
}

fn user_and_group() -> Result<(u32, u32)> {
    let ids = passwd_entry(USER).and_then(|user| user.owner);
    ids.filter(|(uid, _)| *uid != 0).ok_or_else(|| {
        err!(
            "PostgreSQL cannot run as root, and there is no unprivileged user {USER}",
            hint = "install PostgreSQL's package, or run the demo as an unprivileged user"
        )
    })
}

fn spawn(program: &Path, arguments: &DemoArguments, (uid, gid): (u32, u32)) -> io::Result<Child> {
    let mut command = Command::new(program);
    command
        .arg("demo")
        .args(arguments.once.then_some("--once"))
        .uid(uid)
        .gid(gid)
        .current_dir("/")
        .env("HOME", std::env::temp_dir())
        .envs([("USER", USER), ("LOGNAME", USER)])
        .stdin(Stdio::null());
    if let Some(bin_dir) = &arguments.bin_dir {
        command.arg("--bin-dir").arg(std::path::absolute(bin_dir)?);
    }
    command.spawn()
}

/// The copy belongs to root, because the demo suggests commands that root then runs with it.
fn public_copy(program: &Path) -> io::Result<TempDir> {
    let directory = TempDir::with_prefix("pgherd-")?;
    let copy = directory.path().join("pgherd");
    fs::copy(program, &copy)?;
    for path in [&copy, directory.path()] {
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    Ok(directory)
}

async fn exit_code(child: &mut Child) -> Result<ExitCode> {
    loop {
        match child.try_wait().context("could not wait for the demo")? {
            Some(status) if status.success() => return Ok(ExitCode::SUCCESS),
            Some(_) => return Ok(ExitCode::FAILURE),
            None => tokio::time::sleep(EXIT_POLL_INTERVAL).await,
        }
    }
}
