//! The work of a major upgrade on one member. `crates/kernel/src/cluster_operation/upgrade.rs`
//! describes the protocol and its invariants.
//!
//! The new data directory is staged beside the old one, and shares its table files through hard
//! links. Until `switch`, the old one stays complete and can be started.
//!
//! `--link` is the only mode of `pg_upgrade` that is used. `--swap` destroys the old directory, and
//! `--clone` needs a file system with reflinks.
//!
//! - `record` says how far this member has come, and `places` where its files are.
//! - `check` collects the `findings` of `layout`, `losses`, `subscriptions` and `output_plugins`,
//!   with the queries in `catalog`, and runs the `rehearsal` and the `trial_start`.
//! - `convert` runs `pg_upgrade` on the primary, through `tools`, and writes the `bundle`.
//! - `link` builds a standby's directory. Both take over the `users_files`.
//! - `switch` puts the new directory in place, and `finish` (with `statistics`) and `cleanup` end
//!   the upgrade.
//! - `archive` keeps the two versions from sharing a WAL archive.

mod archive;
mod bundle;
mod catalog;
mod check;
mod cleanup;
mod convert;
mod findings;
mod finish;
mod layout;
mod link;
mod losses;
mod output_plugins;
mod places;
mod record;
mod rehearsal;
mod statistics;
mod subscriptions;
mod switch;
mod tools;
mod trial_start;
mod users_files;

pub use archive::suspend_if_unprepared as suspend_unprepared_archive;
pub use bundle::{
    TEST_BUNDLE, create as create_bundle, open as open_bundle, proof as bundle_proof,
};
pub use cleanup::{discard_staged as discard_staged_upgrade, recover as recover_upgrade};
pub use record::summary as upgrade_record;

use pgherd_postgres::config_files::reload::reload_config;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::server::Postgres;
use pgherd_types::{Error, UpgradeStep, UpgradeTask};

/// PostgreSQL must be stopped. For a link, the bundle must have been downloaded.
pub fn run_upgrade_step(
    server: &Postgres,
    step: &UpgradeStep,
    control: &OperationControl,
) -> Outcome<()> {
    server.require_stopped()?;
    match step {
        UpgradeStep::Convert { id } => convert::run(server, *id, control),
        UpgradeStep::Link {
            id,
            to,
            shutdown,
            converted,
            ..
        } => link::run(server, (*id, *to), *shutdown, converted, control),
        UpgradeStep::SuspendArchive {
            id,
            from,
            to,
            converted,
        } => archive::suspend_old(server, (*id, *from, *to), converted),
        UpgradeStep::Switch => switch::run(server),
    }
}

/// Blocks the thread. A check reports `download_error` as an obstacle.
pub async fn run_upgrade_task(
    server: &std::sync::Arc<Postgres>,
    task: UpgradeTask,
    download_error: Option<Error>,
    control: &OperationControl,
) -> Outcome<()> {
    match task {
        UpgradeTask::Check {
            id,
            to,
            is_leader,
            accepted,
            ..
        } => {
            check::run(
                server,
                id,
                findings::Scope {
                    to,
                    is_leader,
                    accepted,
                },
                download_error,
                control,
            )
            .await
        }
        UpgradeTask::Finish { is_primary } => finish::run(server, is_primary, control).await,
        UpgradeTask::Discard => {
            let was_suspended = server.archive_is_suspended();
            cleanup::discard(server)?;
            if was_suspended {
                reload_config(server).await?;
            }
            Ok(())
        }
    }
}
