//! Performs a rotation of the secrets. `leader` executes the kernel's attempts, and sends each phase
//! to every machine over the encrypted channel of the managed store. `machine` applies a phase to
//! this machine's configuration file; a witness calls it without this actor.
//!
//! The leader sends a phase to one machine at a time through `POST /store`, encrypted with
//! single-use X25519 keys, so the old secrets do not decrypt recorded traffic. A witness gets
//! neither database passwords nor the CA key.
//!
//! Every machine stores and accepts the new secrets before any machine uses them, so each possible
//! leader can continue. `crates/node-config/src/rotation.rs` defines what a phase changes in a
//! file. The simulator has no secrets; `tests/busy/test_rotation.py` kills the leader in each phase
//! instead.

mod leader;
pub mod machine;
mod protocol;

use crate::mailbox;
use actix::fut::wrap_future;
use actix::prelude::*;
use arc_swap::ArcSwap;
use leader::{Completed, Leader};
use pgherd_managed_store::{Delivery, Link};
use pgherd_messages::node::ReloadRequested;
use pgherd_messages::responder::Responder;
use pgherd_messages::rotator::RotatorCommand;
use pgherd_node_config::Source;
use pgherd_postgres::Postgres;
use pgherd_types::{NodeStatus, PhaseResult, RotationAttempt, TaskEnd};
use std::sync::Arc;
use tokio::sync::mpsc;

pub struct Rotator {
    source: Source,
    status: Arc<ArcSwap<NodeStatus>>,
    postgres: Arc<Postgres>,
    /// Kept between the attempts at one phase.
    completed: Completed,
    /// The leader's messages wait here until `AcceptPhases`. `None` without the managed store.
    inbox: Option<(mpsc::Receiver<Delivery>, Link)>,
}

impl Rotator {
    pub fn new(
        source: Source,
        status: Arc<ArcSwap<NodeStatus>>,
        postgres: Arc<Postgres>,
        store: Option<Link>,
    ) -> Self {
        Self {
            source,
            status,
            postgres,
            completed: Completed::new(),
            inbox: store.map(|link| (link.deliveries(), link)),
        }
    }

    /// The actor must remain responsive, because the leader also sends each phase to itself.
    fn attempt(
        &mut self,
        attempt: RotationAttempt,
        responder: Responder<TaskEnd>,
        ctx: &mut Context<Self>,
    ) {
        if !attempt.is_retry {
            self.completed.clear();
        }
        let mut completed = std::mem::take(&mut self.completed);
        let leader = Leader {
            source: self.source.clone(),
            postgres: self.postgres.clone(),
        };
        let status = self.status.load_full();
        let work = async move {
            let result = leader
                .attempt(&status, &attempt.rotation, &mut completed)
                .await;
            let result = result.unwrap_or_else(PhaseResult::Waiting);
            (TaskEnd::Rotation(attempt.revision, result), completed)
        };
        mailbox::after(ctx, work, |(end, completed), rotator, _| {
            rotator.completed = completed;
            responder.respond(end);
        });
    }

    fn accept_phases(&mut self, owner: Recipient<ReloadRequested>, ctx: &mut Context<Self>) {
        let Some((mut deliveries, link)) = self.inbox.take() else {
            return;
        };
        let source = self.source.clone();
        ctx.spawn(wrap_future(async move {
            while let Some(delivery) = deliveries.recv().await {
                let reload = async || owner.send(ReloadRequested).await.unwrap_or(false);
                machine::receive(delivery, &source, &link, reload).await;
            }
        }));
    }
}

impl Actor for Rotator {
    type Context = Context<Self>;
}

impl Handler<RotatorCommand> for Rotator {
    type Result = ();
    fn handle(&mut self, command: RotatorCommand, ctx: &mut Self::Context) {
        match command {
            RotatorCommand::Attempt(attempt, responder) => self.attempt(*attempt, responder, ctx),
            RotatorCommand::AcceptPhases(owner) => self.accept_phases(owner, ctx),
        }
    }
}
