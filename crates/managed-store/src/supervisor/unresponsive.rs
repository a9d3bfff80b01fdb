//! Keeps dead machines from slowing down every step. A request to a target whose last request has
//! failed is awaited only briefly. It continues in the background, and a late success makes the next
//! step wait for that target again.

use crate::RequestError;
use pgherd_types::{Error, Result};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const BRIEF_WAIT: Duration = Duration::from_millis(100);

/// The cause of the last failure, by target.
#[derive(Default)]
pub(super) struct Unresponsive(Rc<RefCell<BTreeMap<String, RequestError>>>);

impl Unresponsive {
    /// `request` must have its own time limit.
    pub async fn run<T: 'static>(
        &self,
        target: &str,
        request: impl Future<Output = Result<T, RequestError>> + 'static,
    ) -> Result<T, RequestError> {
        let (causes, name) = (self.0.clone(), target.to_owned());
        let known = causes.borrow().get(target).cloned();
        let task = tokio::task::spawn_local(async move {
            let result = request.await;
            match &result {
                Ok(_) => causes.borrow_mut().remove(&name),
                Err(cause) => causes.borrow_mut().insert(name, cause.clone()),
            };
            result
        });
        let finished = match known {
            Some(cause) => tokio::time::timeout(BRIEF_WAIT, task)
                .await
                .map_err(|_| cause)?,
            None => task.await,
        };
        finished.map_err(Error::new)?
    }

    /// The next requests are awaited in full.
    pub fn forget(&self) {
        self.0.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn a_late_response_ends_the_brief_waits() {
        let test = async {
            let targets = Unresponsive::default();
            let failed = targets.run::<()>("a", async { Err(RequestError::WrongSecret) });
            assert_eq!(failed.await, Err(RequestError::WrongSecret));
            let (respond, response) = oneshot::channel();
            let slow = targets.run("a", async {
                response
                    .await
                    .map_err(|_| RequestError::Timeout(BRIEF_WAIT))
            });
            assert_eq!(slow.await, Err(RequestError::WrongSecret));
            respond.send(()).unwrap();
            while !targets.0.borrow().is_empty() {
                tokio::task::yield_now().await;
            }
            let slow = async {
                tokio::time::sleep(2 * BRIEF_WAIT).await;
                Ok(7)
            };
            assert_eq!(targets.run("a", slow).await, Ok(7));
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}
