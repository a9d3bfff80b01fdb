//! Calls the function that carries out an operation.

use crate::backup_keeper::on_thread;
use pgherd_backup::{check_restore, run_restore_step, switch_wal};
use pgherd_postgres::operations::unarchived_wal::{leave_copied_to_source, return_waiting};
use pgherd_postgres::server::slot_barrier;
use pgherd_postgres::{
    OperationControl, Outcome, Postgres, await_consumers, bootstrap, check_slot_copy,
    clone_by_basebackup, clone_from, clone_preferring_backup, compare_wal, copy_slots, follow,
    free_full_volume, pre_promote, promote, restore, rewind, start_primary, start_replica,
    stop_fast, stop_immediately,
};
use pgherd_types::{CloneMethods, Operation, OperationEnd, RestoreQuery, StopMode, TaskEnd};
use pgherd_upgrade::{discard_staged_upgrade, run_upgrade_step, suspend_unprepared_archive};
use std::sync::Arc;

/// May block the thread.
pub(super) async fn perform(
    server: &Arc<Postgres>,
    operation: &Operation,
    control: &OperationControl,
) -> OperationEnd {
    let work = async {
        if copies_data(operation) && !matches!(operation, Operation::Rewind { .. }) {
            discard_staged_upgrade(server)?;
        }
        if starts(operation) || matches!(operation, Operation::Promote { .. }) {
            free_full_volume(server);
        }
        if matches!(
            operation,
            Operation::StartPrimary | Operation::Promote { .. }
        ) {
            return_waiting(server);
        }
        // An operator may have restored the data directory while the agent was running.
        if starts(operation) && !server.archive_is_suspended() {
            suspend_unprepared_archive(server)?;
        }
        let result = run(server, operation, control).await;
        if result.is_ok()
            && matches!(
                operation,
                Operation::Clone { .. } | Operation::Rewind { .. }
            )
        {
            leave_copied_to_source(server);
        }
        match copies_data(operation) {
            true => suspend_unprepared_archive(server).and(result),
            false => result,
        }
    };
    work.await.unwrap_or_else(|e| e.end())
}

pub(super) const fn starts(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::StartPrimary | Operation::StartReplica { .. }
    )
}

/// The data may come from a major upgrade that this member has missed.
pub(super) const fn copies_data(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Bootstrap
            | Operation::Clone { .. }
            | Operation::Restore
            | Operation::Rewind { .. }
    )
}

async fn run(
    server: &Arc<Postgres>,
    operation: &Operation,
    control: &OperationControl,
) -> Outcome<OperationEnd> {
    let result = match operation {
        Operation::Bootstrap => bootstrap(server, control).await,
        Operation::Clone {
            from,
            replace,
            methods,
        } => match methods {
            CloneMethods::Configured => clone_from(server, from, *replace, control).await,
            CloneMethods::FreshBackupFirst => {
                clone_preferring_backup(server, from, *replace, control).await
            }
            CloneMethods::BasebackupOnly => {
                clone_by_basebackup(server, from, *replace, control).await
            }
        },
        Operation::Restore => restore(server, control).await,
        Operation::Rewind { from } => rewind(server, from, control),
        Operation::CompareWal {
            from,
            control: data,
            is_suspect,
            ..
        } => {
            let compared = compare_wal(server, from, data, *is_suspect, control).await;
            let hint =
                "if the error persists and this member's data is not needed, run pgherd reinit";
            return (compared.map(OperationEnd::Compared)).map_err(|error| error.or_hint(hint));
        }
        Operation::StartPrimary => start_primary(server, control),
        Operation::StartReplica { upstream } => start_replica(server, upstream.as_ref(), control),
        Operation::Follow { upstream } => follow(server, upstream.as_ref(), control).await,
        Operation::CheckSlotCopy { from, slots } => check_slot_copy(server, from, slots, control),
        Operation::CopySlots { from, slots } => copy_slots(server, from, slots, control).await,
        Operation::PrePromote => pre_promote(server, control),
        Operation::Promote {
            timeline,
            min_lsn,
            switches_wal,
            has_all_wal,
        } => {
            await_consumers(server, *has_all_wal);
            let promoted = promote(server, *timeline, *min_lsn, *switches_wal, control).await;
            promoted.inspect_err(|_| slot_barrier::lower_all(server))
        }
        Operation::Stop {
            mode: StopMode::Fast,
        } => stop_fast(server, control).await,
        Operation::Stop {
            mode: StopMode::Immediate,
        } => stop_immediately(server, control),
        Operation::PointInTime(step) => run_restore_step(server, step, control).await,
        Operation::Upgrade(step) => run_upgrade_step(server, step, control),
    };
    result.map(|()| OperationEnd::Done)
}

/// Does not block the thread.
pub(super) async fn find_restore_target(
    server: Arc<Postgres>,
    id: u64,
    query: RestoreQuery,
) -> TaskEnd {
    let until = match query.without_primary {
        true => None,
        false => switch_wal(&server).await,
    };
    let found = on_thread(move |control| check_restore(&server, &query, until, control));
    TaskEnd::CheckRestore(id, found.await.map(Box::new))
}
