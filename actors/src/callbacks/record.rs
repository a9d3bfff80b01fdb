//! Records in a file that scripts were called with the role `primary`. If the agent crashes and
//! PostgreSQL is no longer a primary after the restart, the agent must call `on_role_change
//! demoted`, or a virtual IP address would remain on this node.

use super::transitions::Event;
use pgherd_postgres::Postgres;
use pgherd_state_file::names;
use pgherd_types::{CallbackAction, Role, log_warning};
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

fn path(server: &Postgres) -> PathBuf {
    server.state_dir().path().join(names::CALLBACK_ROLE)
}

pub fn exists(server: &Postgres) -> bool {
    path(server).exists()
}

/// Called before a script starts, because the script may move an address to this node.
pub fn before(server: &Postgres, event: &Event) {
    let starts = !matches!(
        event.action,
        CallbackAction::OnStop | CallbackAction::OnReload
    );
    if event.role == Role::Primary && starts {
        let path = path(server);
        if let Err(e) = fs::write(&path, "") {
            log_warning!(
                "could not write {}: {e}; if pgherd crashes now, it may not call on_role_change \
                 demoted after restarting",
                path.display(),
                hint = "check disk space and permissions"
            );
        }
    }
}

pub fn after(server: &Postgres, event: &Event) {
    let ended = event.role != Role::Primary || event.action == CallbackAction::OnStop;
    if ended && event.action != CallbackAction::OnReload {
        let path = path(server);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                log::warn!("could not remove {}: {e}", path.display())
            }
            _ => {}
        }
    }
}
