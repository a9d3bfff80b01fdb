//! Creates, advances and drops replication slots as the kernel orders, one order after the other.

use crate::conditions::server::{FailingOrders, SLOTS_NOT_UPDATED};
use actix::prelude::*;
use pgherd_messages::coordinator::SlotsAligned;
use pgherd_messages::slot_manager::AlignSlots;
use pgherd_postgres::{
    Postgres, align_slots, free_full_volume, invalidate_slots, remove_released_wal,
};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Instant, Result, ResultExt, SlotReport, SlotTarget, err};
use std::sync::Arc;

pub struct SlotManager {
    server: Arc<Postgres>,
    aligned: Recipient<SlotsAligned>,
    failures: FailingOrders,
}

impl SlotManager {
    pub fn new(server: Arc<Postgres>, aligned: Recipient<SlotsAligned>) -> Self {
        Self {
            server,
            aligned,
            failures: FailingOrders::new(&SLOTS_NOT_UPDATED),
        }
    }
}

impl Actor for SlotManager {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
    }
}

impl Handler<AlignSlots> for SlotManager {
    type Result = ();
    fn handle(
        &mut self,
        AlignSlots {
            round,
            target,
            fence,
        }: AlignSlots,
        ctx: &mut Self::Context,
    ) {
        let (server, aligned) = (self.server.clone(), self.aligned.clone());
        let work = async move {
            let result = match in_time(fence) {
                true => align(&server, &target, fence).await,
                false => Err(err!("the lease expired before the slots could be changed")),
            };
            let failure = result
                .as_ref()
                .context("could not update the replication slots")
                .err();
            let _ = aligned.send(SlotsAligned { round, result }).await;
            failure
        };
        // The next order waits in the mailbox.
        ctx.wait(
            work.into_actor(self)
                .map(|failure, manager, _| manager.failures.record(failure)),
        );
    }
}

async fn align(
    server: &Arc<Postgres>,
    target: &SlotTarget,
    fence: Option<Instant>,
) -> Result<SlotReport> {
    if target.frees_wal {
        let server = server.clone();
        spawn_blocking(move || free_full_volume(&server)).await?;
    }
    if let Some(bytes) = target.wal_limit {
        invalidate_slots(server, bytes, target.spared.clone());
    }
    let report = align_slots(server, target, || in_time(fence)).await?;
    if target.needs_checkpoint {
        remove_released_wal(server);
    }
    Ok(report)
}

/// False once the lease has expired.
pub(crate) fn in_time(fence: Option<Instant>) -> bool {
    fence.is_none_or(|until| pgherd_clock::boottime() < until)
}
