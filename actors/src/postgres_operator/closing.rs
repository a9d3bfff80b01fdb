//! Prevents other processes from starting PostgreSQL in the data directory while this node releases
//! the leader lock, because the next leader may be promoted immediately.

use super::PostgresOperator;
use crate::mailbox::spawn_response;
use actix::prelude::*;
use pgherd_messages::responder::Responder;
use pgherd_postgres::{Postgres, close_directory, hold_back_successor, open_directory};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Result, err};
use std::sync::Arc;
use std::time::Duration;

/// Afterwards, regular observations detect a server started by another process. The block must not
/// last longer, because tools such as pg_rewind need PostgreSQL's lock.
const START_BLOCK_DURATION: Duration = Duration::from_secs(10);

/// Allows starting PostgreSQL again.
pub(super) async fn open(server: &Arc<Postgres>) {
    let server = server.clone();
    let _ = spawn_blocking(move || open_directory(&server)).await;
}

async fn hold_back(server: Arc<Postgres>) {
    if let Ok(Err(e)) = spawn_blocking(move || hold_back_successor(&server)).await {
        log::warn!("could not prevent other processes from starting a second primary here: {e}");
    }
}

impl PostgresOperator {
    pub(super) fn close(&self, responder: Responder<Result<()>>, ctx: &mut Context<Self>) {
        let server = self.server.clone();
        match &self.running {
            // `pg_ctl restart` may wait for the end of this stop to start the server again
            Some(running) if running.stops => {
                return spawn_response(responder, async move {
                    hold_back(server).await;
                    Ok(())
                });
            }
            Some(_) => return responder.respond(Ok(())), // the operation has the directory
            None => {}
        }
        ctx.run_later(START_BLOCK_DURATION, |operator, ctx| {
            let server = operator.server.clone();
            if operator.running.is_none() {
                ctx.spawn(async move { open(&server).await }.into_actor(operator));
            }
        });
        spawn_response(responder, async move {
            match spawn_blocking(move || close_directory(&server)).await {
                Ok(Ok(Some(pid))) => {
                    Err(err!("another process has started PostgreSQL (pid {pid})"))
                }
                Ok(Ok(None)) | Err(_) => Ok(()),
                Ok(Err(e)) => {
                    log::warn!(
                        "could not prevent other processes from starting PostgreSQL here: {e}"
                    );
                    Ok(())
                }
            }
        });
    }
}
