//! Performs a rotation of the secrets. The leader sends each phase to every machine, including
//! witnesses, over the encrypted channel of the managed store.

pub mod leader;
pub mod machine;

use actix::Recipient;
use pgherd_managed_store::Link;
use pgherd_messages::events::EventFeed;
use pgherd_messages::node::ReloadRequested;
use pgherd_node_config::rotation::{NewSecrets, SharedSecret};
use pgherd_process::task::{self, spawn_blocking};
use pgherd_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Message {
    /// Changes nothing.
    Check,
    Apply {
        secrets: NewSecrets,
        /// For a witness, which has no CA key.
        ca_certificates: Option<String>,
    },
}

/// The response to both messages.
#[derive(Default, Serialize, Deserialize)]
struct Inventory {
    /// The secrets that the agent cannot change, each with the reason.
    fixed: BTreeMap<SharedSecret, String>,
    /// Why the agent cannot write its file.
    obstacle: Option<Error>,
    is_generated: bool,
}

/// Starts both parts on a member with a database.
pub fn start(
    rotator: leader::Rotator,
    feed: EventFeed,
    link: Link,
    owner: Recipient<ReloadRequested>,
) {
    let (source, mut deliveries) = (rotator.source.clone(), link.deliveries());
    task::spawn(rotator.run(feed));
    task::spawn(async move {
        while let Some(delivery) = deliveries.recv().await {
            let reload = async || owner.send(ReloadRequested).await.unwrap_or(false);
            machine::receive(delivery, &source, &link, reload).await;
        }
    });
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(Error::new)?
}
