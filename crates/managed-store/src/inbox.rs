//! Decrypts the messages for this agent, and passes them to the component that rotates secrets.

use crate::encryption::{Encrypted, KeyPair, failed};
use parking_lot::Mutex;
use pgherd_types::{Result, err};
use ring::error::Unspecified;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

/// A message, and the channel for its response. The response is signed, but not encrypted.
pub type Delivery = (Value, oneshot::Sender<Result<Value>>);

#[derive(Default)]
pub(crate) struct Inbox {
    key: Mutex<Option<KeyPair>>,
    recipient: Mutex<Option<mpsc::Sender<Delivery>>>,
}

impl Inbox {
    pub fn open(&self) -> mpsc::Receiver<Delivery> {
        let (sender, receiver) = mpsc::channel(1);
        *self.recipient.lock() = Some(sender);
        receiver
    }

    /// The public key for the next message.
    pub fn new_key(&self) -> Result<Value> {
        Ok(json!(self.key.lock().insert(KeyPair::generate()?).public))
    }

    pub fn decrypt<T: DeserializeOwned>(&self, message: &Encrypted) -> Result<T> {
        let key = self.key.lock().take().ok_or_else(|| failed(Unspecified))?;
        key.decrypt(message)
    }

    pub async fn deliver(&self, message: &Encrypted) -> Result<Value> {
        let (responder, response) = oneshot::channel();
        let delivery = (self.decrypt(message)?, responder);
        // A delivery that is not accepted closes its channel.
        drop(
            self.recipient
                .lock()
                .as_ref()
                .map(move |it| it.try_send(delivery)),
        );
        response
            .await
            .map_err(|_| err!("the agent is starting or busy", hint = "try again"))?
    }
}
