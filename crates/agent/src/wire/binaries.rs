//! Reports when the binaries of PostgreSQL or of the agent have been replaced on disk. The managed
//! store does the same for etcd and for witnesses.

use actix::Recipient;
use pgherd_messages::coordinator::BinariesChanged;
use pgherd_postmaster::find_postmaster;
use pgherd_process::{PidFd, runs_replaced_binary};
use pgherd_types::Program;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The thread is detached, so that a hung disk cannot delay the agent's exit.
pub fn watch(data_dir: PathBuf, coordinator: Recipient<BinariesChanged>) {
    let thread = std::thread::Builder::new().name("binaries".to_owned());
    if let Err(e) = thread.spawn(move || run(&data_dir, &coordinator)) {
        log::warn!("could not start the thread that detects replaced binaries: {e}");
    }
}

fn run(data_dir: &Path, coordinator: &Recipient<BinariesChanged>) {
    let mut reported = Vec::new();
    while coordinator.connected() {
        let outdated_server = find_postmaster(data_dir)
            .filter(|it| runs_replaced_binary(it.pid))
            .and_then(|it| PidFd::open(it.pid).ok());
        let mut replaced = Vec::from_iter(outdated_server.is_some().then_some(Program::Postgres));
        if runs_replaced_binary(std::process::id().cast_signed()) {
            replaced.push(Program::Agent);
        }
        if replaced != reported {
            coordinator.do_send(BinariesChanged(replaced.clone()));
            reported = replaced;
        }
        match outdated_server {
            // A restart withdraws the report immediately.
            Some(server) => _ = server.wait(CHECK_INTERVAL),
            None => std::thread::sleep(CHECK_INTERVAL),
        }
    }
}
