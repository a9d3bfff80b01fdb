//! Checks what the configuration requires of this host, and the state directory. A standby may not
//! use either until a failover.

use pgherd_actors::conditions::host::{CALLBACK_FAILED, STATE_FILE_UNWRITABLE};
use pgherd_postgres::{Postgres, REQUIREMENT_KINDS, missing_requirements};
use pgherd_state_file::names;
use pgherd_types::CallbackAction;
use rustix::fs::{Access, access, statvfs};
use rustix::io::Errno;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Uses a thread of its own, because a file system may hang.
pub fn watch(server: &Arc<Postgres>) {
    let server = Arc::downgrade(server);
    let check = move || {
        while let Some(server) = server.upgrade() {
            check_requirements(&server);
            check_state_dir(server.state_dir().path());
            drop(server);
            std::thread::sleep(FILE_CHECK_INTERVAL);
        }
    };
    let thread = std::thread::Builder::new().name("file-checks".to_owned());
    if let Err(e) = thread.stack_size(256 << 10).spawn(check) {
        log::warn!("could not start the thread that checks programs and files: {e}");
    }
}

fn check_requirements(server: &Postgres) {
    let missing = missing_requirements(&server.current(), Some(&server.dynamic()), None);
    for kind in REQUIREMENT_KINDS {
        let found = missing.iter().filter(|it| it.kind == kind);
        kind.set_all(found.map(|it| (&it.subject, &it.error)));
    }
    let callbacks = server.scripts().callbacks;
    for action in CallbackAction::ALL {
        if callbacks.get(&action).is_none_or(Vec::is_empty) {
            CALLBACK_FAILED.clear_for(action.as_str());
        }
    }
}

/// Covers the files that are written too rarely for their writers to notice a repair.
fn check_state_dir(directory: &Path) {
    let is_full = statvfs(directory).is_ok_and(|it| it.f_blocks > 0 && it.f_bavail == 0);
    let error = access(directory, Access::WRITE_OK)
        .err()
        .or(is_full.then_some(Errno::NOSPC));
    let events = directory.join(names::EVENTS);
    let failure = error.map(|e| (directory, e)).or_else(|| {
        let error = access(&events, Access::WRITE_OK).err()?;
        (error != Errno::NOENT).then_some((events.as_path(), error))
    });
    let text = failure.map(|(path, e)| format!("cannot write to {}: {e}", path.display()));
    STATE_FILE_UNWRITABLE.set_for("directory", text);
}
