//! Reports when the binaries of PostgreSQL or of the agent have been replaced on disk. The managed
//! store does the same for etcd and for witnesses.

use pgherd_conditions::member_key::{RESTART_AGENT, RESTART_POSTGRES, replaced_binary};
use pgherd_postmaster::find_postmaster;
use pgherd_process::{PidFd, runs_replaced_binary};
use pgherd_types::Program;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The thread is detached, so that a hung disk cannot delay the agent's exit.
pub fn watch(data_dir: PathBuf) {
    let thread = std::thread::Builder::new().name("binaries".to_owned());
    if let Err(e) = thread.spawn(move || run(&data_dir)) {
        log::warn!("could not start the thread that detects replaced binaries: {e}");
    }
}

fn run(data_dir: &Path) {
    loop {
        let outdated_server = find_postmaster(data_dir)
            .filter(|it| runs_replaced_binary(it.pid))
            .and_then(|it| PidFd::open(it.pid).ok());
        RESTART_POSTGRES.set(
            outdated_server
                .is_some()
                .then(|| replaced_binary(Program::Postgres)),
        );
        let is_outdated = runs_replaced_binary(std::process::id().cast_signed());
        RESTART_AGENT.set(is_outdated.then(|| replaced_binary(Program::Agent)));
        match outdated_server {
            // A restart withdraws the report immediately.
            Some(server) => _ = server.wait(CHECK_INTERVAL),
            None => std::thread::sleep(CHECK_INTERVAL),
        }
    }
}
