//! Checks the scripts and the state directory, which a standby may not use until a failover.

use crate::conditions::{ROLE_CHANGE_SCRIPT_UNUSABLE, SCRIPT_UNUSABLE};
use pgherd_actors::conditions::host::{CALLBACK_FAILED, STATE_FILE_UNWRITABLE};
use pgherd_postgres::{Postgres, is_executable};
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
            check_scripts(&server);
            check_state_dir(server.state_dir().path());
            drop(server);
            std::thread::sleep(FILE_CHECK_INTERVAL);
        }
    };
    let thread = std::thread::Builder::new().name("file-checks".to_owned());
    if let Err(e) = thread.stack_size(256 << 10).spawn(check) {
        log::warn!("could not start the thread that checks scripts and state files: {e}");
    }
}

/// The checks of the server cover `pre_promote`.
fn check_scripts(server: &Postgres) {
    let scripts = server.scripts();
    let mut commands = vec![(&SCRIPT_UNUSABLE, "before_stop", scripts.before_stop.first())];
    for action in CallbackAction::ALL {
        let kind = match action {
            CallbackAction::OnRoleChange => &ROLE_CHANGE_SCRIPT_UNUSABLE,
            _ => &SCRIPT_UNUSABLE,
        };
        let program = scripts.callbacks.get(&action).and_then(|it| it.first());
        if program.is_none() {
            CALLBACK_FAILED.clear_for(action.as_str());
        }
        commands.push((kind, action.as_str(), program));
    }
    for (kind, key, program) in commands {
        // The command is not quoted, because it may begin with `PASSWORD=...`.
        let text = |_| format!("the {key} script is missing or not executable");
        kind.set_for(key, program.filter(|it| !is_executable(it)).map(text));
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
