//! Sends messages between actors. `do_send` queues without limit; `send` and `try_send` drop the
//! message if the mailbox is full, and count and log the failure. `request` waits for a result.

use actix::fut::wrap_future;
use actix::prelude::*;
use pgherd_messages::responder::Responder;
use pgherd_process::task;
use pgherd_types::log_warning;
use std::sync::atomic::{AtomicU64, Ordering};

/// Actors exchange few messages. A full mailbox means that an actor hangs.
pub const MAILBOX_CAPACITY: usize = 256;

static REFUSED: AtomicU64 = AtomicU64::new(0);

pub fn refused_total() -> u64 {
    REFUSED.load(Ordering::Relaxed)
}

/// Sends the message, or drops it with a warning.
pub fn send<M>(to: &Recipient<M>, message: M)
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let _ = try_send(to, message);
}

/// Sends the message. False if it was refused, so that the sender can try again later.
pub fn try_send<M>(to: &Recipient<M>, message: M) -> bool
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let Err(refusal) = to.try_send(message) else {
        return true;
    };
    let count = REFUSED.fetch_add(1, Ordering::Relaxed) + 1;
    // Only the 1st, 2nd, 4th, 8th ... refusal is logged: an actor that hangs must not fill the log.
    if count.is_power_of_two() {
        let what = std::any::type_name::<M>()
            .rsplit("::")
            .next()
            .unwrap_or_default();
        let cause = match refusal {
            SendError::Full(_) => "the mailbox of the receiver is full",
            SendError::Closed(_) => "the receiver has stopped",
        };
        log_warning!(
            "could not deliver internal message {what}: {cause} ({count} so far)",
            hint = "restart pgherd if this persists"
        );
    }
    false
}

/// Sends a command immediately and returns a future of its result, which the caller must limit with
/// a timeout. If the future is dropped while the command is still in the mailbox, the command is
/// not executed.
pub fn request<C, T, F>(
    to: &Recipient<C>,
    command: F,
) -> impl Future<Output = Result<T, MailboxError>> + use<C, T, F>
where
    C: Message<Result = ()> + Send + 'static,
    F: FnOnce(Responder<T>) -> C,
{
    let (responder, response) = Responder::channel();
    let handled = to.send(command(responder));
    async move {
        handled.await?;
        response.await.map_err(|_| MailboxError::Closed)
    }
}

/// Computes the result of a command in a separate task, so that the actor can handle the next
/// command. The task runs to completion even if the requester stops waiting.
pub(crate) fn spawn_response<T: 'static>(
    responder: Responder<T>,
    result: impl Future<Output = T> + 'static,
) {
    task::spawn(async move { responder.respond(result.await) });
}

/// Passes the result of the future to the actor, which handles other messages meanwhile.
pub(crate) fn after<A: Actor<Context = Context<A>>, T: 'static>(
    ctx: &mut Context<A>,
    future: impl Future<Output = T> + 'static,
    then: impl FnOnce(T, &mut A, &mut Context<A>) + 'static,
) -> SpawnHandle {
    ctx.spawn(wrap_future(future).map(then))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Message)]
    #[rtype(result = "()")]
    struct Note;

    struct Sleeper;

    impl Actor for Sleeper {
        type Context = Context<Self>;
    }

    impl Handler<Note> for Sleeper {
        type Result = ();
        fn handle(&mut self, _: Note, _: &mut Self::Context) {}
    }

    #[actix::test]
    async fn a_full_or_closed_mailbox_refuses_and_is_counted() {
        let sleeper = Sleeper.start();
        let to = sleeper.clone().recipient();
        let before = refused_total();
        // Nothing is handled as long as this test does not wait.
        let sent = (0..1000).take_while(|_| try_send(&to, Note)).count();
        assert!(sent > 0 && sent < 1000, "{sent}");
        assert!(refused_total() > before);
        sleeper.send(Note).await.unwrap();
        assert!(try_send(&to, Note), "the mailbox has drained");
    }

    #[derive(Message)]
    #[rtype(result = "()")]
    struct Increment(Responder<u32>);

    struct Counter(u32);

    impl Actor for Counter {
        type Context = Context<Self>;
    }

    impl Handler<Increment> for Counter {
        type Result = ();
        fn handle(&mut self, Increment(responder): Increment, _: &mut Self::Context) {
            self.0 += 1;
            responder.respond(self.0);
        }
    }

    #[actix::test]
    async fn requests_are_executed_in_the_order_of_sending_unless_abandoned() {
        let counter = Counter(0).start().recipient();
        let first = request(&counter, Increment);
        drop(request(&counter, Increment));
        let second = request(&counter, Increment);
        assert_eq!((second.await, first.await), (Ok(2), Ok(1)));
    }
}
