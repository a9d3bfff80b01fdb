//! Keeps clients away from a primary that may have been replaced, without stopping it.

use super::PostgresOperator;
use actix::prelude::*;
use pgherd_log_once::LogOnce;
use pgherd_postgres::{Postgres, disconnect_clients};
use std::sync::Arc;
use std::time::Duration;

/// Clients can reconnect until PostgreSQL has reloaded its configuration, and for good if
/// `ALTER SYSTEM` or `ALTER ROLE` overrides it, so they are disconnected repeatedly.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(200);

impl PostgresOperator {
    pub(super) fn reject_clients(&mut self, rejects: bool, ctx: &mut Context<Self>) {
        self.server.set_rejects_clients(rejects);
        self.rewrite_config(ctx);
        if let Some(task) = self.disconnecting.take() {
            ctx.cancel_future(task);
        }
        if rejects {
            log::warn!(
                "this primary can reach neither the DCS nor its synchronous standbys and may have \
                 been replaced; disconnecting and rejecting clients; hint: check the network"
            );
            let task = keep_disconnecting(self.server.clone());
            self.disconnecting = Some(ctx.spawn(task.into_actor(self)));
        } else {
            log::info!("no longer rejecting clients");
        }
    }
}

async fn keep_disconnecting(server: Arc<Postgres>) {
    let failure = LogOnce::default();
    loop {
        if let Err(e) = disconnect_clients(&server).await
            && failure.is_new(&())
        {
            log::warn!("could not disconnect clients: {e}; retrying");
        }
        tokio::time::sleep(DISCONNECT_INTERVAL).await;
    }
}
