//! The reply channel of a command that has a result.

use tokio::sync::oneshot;

/// Delivers the result of one command. If it is dropped, the requester receives an error.
#[derive(Debug)]
pub struct Responder<T>(oneshot::Sender<T>);

impl<T> Responder<T> {
    pub fn channel() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }

    /// For a sender that does not need the result.
    pub fn ignored() -> Self {
        Self::channel().0
    }

    /// The result is discarded if the requester has stopped waiting.
    pub fn respond(self, result: T) {
        let _ = self.0.send(result);
    }
}
