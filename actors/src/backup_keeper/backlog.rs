//! Looks after the WAL that PostgreSQL has not archived. The local part runs separately, because the
//! other one may hang with the repository.

use super::{BackupKeeper, on_thread};
use crate::mailbox;
use actix::prelude::*;
use pgherd_backup::{archive_backlog, protect_backlog};
use pgherd_postgres::discard_kept_data;
use pgherd_types::RestorePhase;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);

impl BackupKeeper {
    /// A segment that could not be saved is archived from `pg_wal`, or reported as a gap. The data
    /// that a finished restore has kept is removed here, too.
    pub(super) fn protect_backlog(&mut self, ctx: &mut Context<Self>) {
        let server = self.server.clone();
        let cluster = self.status.load().cluster.clone();
        let is_finished = cluster.is_some_and(|(it, _)| {
            it.restore()
                .is_some_and(|it| it.phase == RestorePhase::Done)
        });
        let work = on_thread(move |control| {
            let protected = protect_backlog(&server, true, control);
            if is_finished {
                discard_kept_data(&server)
            } else {
                protected
            }
        });
        mailbox::after(ctx, work, |_, _, ctx| {
            ctx.run_later(INTERVAL, Self::protect_backlog);
        });
    }

    pub(super) fn archive_backlog(&mut self, ctx: &mut Context<Self>) {
        let server = self.server.clone();
        let work = on_thread(move |control| archive_backlog(&server, control));
        mailbox::after(ctx, work, |result, keeper, ctx| {
            keeper.backlog_failure = result.err();
            ctx.run_later(INTERVAL, Self::archive_backlog);
        });
    }
}
