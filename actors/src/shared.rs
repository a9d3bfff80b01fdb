//! State that the coordinator shares with OS threads: a value, and a wakeup when it changes.

use parking_lot::Mutex;
use pgherd_clock::{Alarm, Waker};
use std::sync::Arc;

/// A value that one thread sets and another waits for.
pub(crate) struct Shared<T> {
    value: Mutex<T>,
    pub(crate) waker: Waker,
}

impl<T: Copy + PartialEq> Shared<T> {
    pub(crate) fn new(value: T) -> std::io::Result<(Arc<Self>, Alarm)> {
        let (alarm, waker) = Alarm::new()?;
        Ok((
            Arc::new(Self {
                value: Mutex::new(value),
                waker,
            }),
            alarm,
        ))
    }

    pub(crate) fn get(&self) -> T {
        // no code that holds this lock can panic, so the value is complete even if the lock is
        // poisoned
        *self.value.lock()
    }

    pub(crate) fn set(&self, value: T) {
        self.change(|now| *now = value);
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut T)) {
        let mut value = self.value.lock();
        let before = *value;
        change(&mut value);
        if before != *value {
            self.waker.wake();
        }
    }
}
