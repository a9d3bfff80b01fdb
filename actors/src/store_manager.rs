//! Runs the supervisor of the managed store on a thread of its own, and handles the requests of other
//! agents and of `pgherd store`. Neither fencing nor lease renewal waits for this actor.

use actix::prelude::*;
use pgherd_managed_store::{Link, Supervisor};
use pgherd_messages::store_manager::{ManagedStore, RequestStore};
use pgherd_types::Result;
use serde_json::Value;
use std::sync::Arc;

struct StoreManager {
    link: Link,
}

/// Needs a running actix system.
pub fn start(supervisor: Supervisor, link: &Link) -> ManagedStore {
    let (link, status, agents) = (link.clone(), link.clone(), link.clone());
    let manager = StoreManager::start_in_arbiter(&Arbiter::new().handle(), |ctx| {
        ctx.spawn(fut::wrap_future(supervisor.run()));
        StoreManager { link }
    });
    ManagedStore {
        status: Arc::new(move || status.status()),
        agent_urls: Arc::new(move || agents.agent_urls()),
        requests: manager.recipient(),
    }
}

impl Actor for StoreManager {
    type Context = Context<Self>;
}

impl Handler<RequestStore> for StoreManager {
    type Result = ResponseFuture<Result<Value>>;
    fn handle(&mut self, RequestStore(body): RequestStore, _: &mut Self::Context) -> Self::Result {
        let link = self.link.clone();
        Box::pin(async move { link.receive(&body).await })
    }
}
