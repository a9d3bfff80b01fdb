//! Tokio's functions to spawn a task, with the type of the task erased. Otherwise Tokio's task
//! machinery is compiled again for each caller, which slows the build and enlarges the binary.

use pgherd_types::{Error, Result};
use std::any::Any;
use std::pin::Pin;
use tokio::task::JoinHandle;

/// Runs the task on the current thread.
pub fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local(Box::pin(task) as Pin<Box<dyn Future<Output = T>>>)
}

/// Starts at once, on a thread that may block. Fails if the work panics or the runtime stops.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T>> {
    let task = spawn_erased(Box::new(|| Box::new(work())));
    async {
        let result = task.await.map_err(Error::new)?;
        Ok(*result.downcast().expect("the work returns a T"))
    }
}

type Erased = Box<dyn Any + Send>;

fn spawn_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
    tokio::task::spawn_blocking(work)
}
