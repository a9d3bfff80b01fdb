//! Applies the kernel's synchronous replication changes to PostgreSQL, one at a time. The
//! coordinator repeats an order if it gets no response. A repeated order is executed only once, and
//! the response goes to the newest copy.

use crate::conditions::server::{FailingOrders, SYNC_NOT_APPLIED};
use crate::mailbox;
use crate::slot_manager::in_time;
use actix::fut::wrap_future;
use actix::prelude::*;
use pgherd_messages::coordinator::SyncAligned;
use pgherd_messages::sync_manager::AlignSync;
use pgherd_postgres::{Postgres, apply_sync};
use pgherd_types::{Result, ResultExt, err};
use std::collections::VecDeque;
use std::sync::Arc;

pub struct SyncManager {
    server: Arc<Postgres>,
    aligned: Recipient<SyncAligned>,
    busy: bool,
    waiting: VecDeque<AlignSync>,
    failures: FailingOrders,
}

impl SyncManager {
    pub fn new(server: Arc<Postgres>, aligned: Recipient<SyncAligned>) -> Self {
        Self {
            server,
            aligned,
            busy: false,
            waiting: VecDeque::new(),
            failures: FailingOrders::new(&SYNC_NOT_APPLIED),
        }
    }

    fn begin(&mut self, order: AlignSync, ctx: &mut Context<Self>) {
        self.busy = true;
        let server = self.server.clone();
        let work = async move {
            let AlignSync { apply, fence, .. } = &order;
            let result = match in_time(*fence) {
                true => apply_sync(&server, apply, || in_time(*fence)).await,
                false => Err(err!(
                    "the lease expired before synchronous replication could be changed"
                )),
            };
            (order, result)
        };
        mailbox::after(ctx, work, |(order, result), manager, ctx| {
            manager.done(order, result, ctx)
        });
    }

    fn done(&mut self, order: AlignSync, result: Result<()>, ctx: &mut Context<Self>) {
        self.busy = false;
        let failure = result
            .as_ref()
            .context("could not change synchronous replication")
            .err();
        self.failures.record(failure);
        let is_done = self
            .waiting
            .front()
            .is_some_and(|next| result.is_ok() && next.apply == order.apply);
        let repeated = if is_done {
            self.waiting.pop_front()
        } else {
            None
        };
        let (aligned, round) = (self.aligned.clone(), repeated.unwrap_or(order).round);
        ctx.spawn(wrap_future(async move {
            _ = aligned.send(SyncAligned { round, result }).await
        }));
        if let Some(next) = self.waiting.pop_front() {
            self.begin(next, ctx);
        }
    }
}

impl Actor for SyncManager {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
    }
}

impl Handler<AlignSync> for SyncManager {
    type Result = ();
    fn handle(&mut self, order: AlignSync, ctx: &mut Self::Context) {
        if !self.busy {
            return self.begin(order, ctx);
        }
        if self
            .waiting
            .back()
            .is_some_and(|last| last.apply == order.apply)
        {
            self.waiting.pop_back();
        }
        self.waiting.push_back(order);
    }
}
