//! Runs the checks of a restore and of a rewind before a failure needs them.

use super::{Diagnosis, Node, Report};
use pgherd_backup::require_place_beside;
use pgherd_postgres::data_dir::free_space::used_bytes;
use pgherd_postgres::operations::from_repository::require_outside;
use pgherd_postgres::{rewind_obstacles, state_dir_for};

/// A restore without a primary keeps the damaged data. Where it cannot, it still works with
/// `--keep none`, so that is only advice.
pub fn check_restore(node: &Node, report: &mut Report) {
    let options = &node.options;
    let Some(dir) = options
        .backup
        .as_ref()
        .and(options.data_dir.canonicalize().ok())
    else {
        return;
    };
    let diagnose = |cause| Diagnosis::from_hinted(cause, "see Restores in the manual");
    let state_dir = state_dir_for(&options.data_dir, options.state_dir.as_deref());
    report.add(
        "restore",
        require_outside(&state_dir, &dir).err().map(diagnose),
    );
    let backup_bytes = used_bytes(&dir.join("base"));
    let kept = require_place_beside(options, &dir, backup_bytes);
    report.advise("restore", kept.err().map(diagnose));
}

/// The server must be running.
pub async fn check_rewind(node: &Node<'_>, report: &mut Report) {
    let diagnose = |cause| Diagnosis::from_hinted(cause, "see Rewinding in the manual");
    match rewind_obstacles(&node.options).await {
        Ok(obstacles) => report.add("rewind", obstacles.into_iter().map(diagnose)),
        Err(cause) => report.skip("rewind", cause),
    }
}
