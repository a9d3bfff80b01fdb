//! Admits tests with real servers by weight, so that together they do not oversubscribe the cores.
//!
//! The agent's timeouts are between 0.5 and 2 seconds, and a starved agent correctly treats its
//! peers as failed. A slow machine therefore runs fewer servers, not longer timeouts.
//!
//! A test's weight is its number of PostgreSQL servers. Tests are admitted in arrival order, so
//! small tests cannot starve a large one. The budget belongs to the process: `cargo test` runs one
//! test binary at a time.

use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::num::NonZero;
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

/// A server with its agent mostly waits, so several share a core.
const SERVERS_PER_CORE: usize = 4;
/// Overrides [`SERVERS_PER_CORE`] on a slow or shared machine.
const SERVERS_PER_CORE_VARIABLE: &str = "PGHERD_TEST_SERVERS_PER_CORE";
/// Names a file that receives the seconds, the weight and the name of each test.
const DURATIONS_VARIABLE: &str = "PGHERD_TEST_DURATIONS";
/// Bounds memory, ports and shared memory segments on a large machine.
const SERVERS_MAX: usize = 32;
/// Longer than a queue of tests that all fail by a timeout.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3600);

static MACHINE: LazyLock<Arc<Budget>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let per_core = std::env::var(SERVERS_PER_CORE_VARIABLE).map_or(SERVERS_PER_CORE, |text| {
        text.parse().expect(SERVERS_PER_CORE_VARIABLE)
    });
    Budget::new((cores * per_core).clamp(1, SERVERS_MAX))
});

thread_local! {
    static CURRENT_TEST: RefCell<Weak<Reservation>> = const { RefCell::new(Weak::new()) };
}

/// Waits until the machine has capacity for this many servers. A test that already has a
/// reservation shares it, because two tests that each wait for a second one would deadlock.
pub fn reserve(servers: usize) -> Arc<Reservation> {
    CURRENT_TEST.with_borrow_mut(|current| {
        current.upgrade().unwrap_or_else(|| {
            let reservation = Arc::new(MACHINE.reserve(servers));
            *current = Arc::downgrade(&reservation);
            reservation
        })
    })
}

/// Capacity that is returned when this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    weight: usize,
    test: Thread,
    admitted_at: Instant,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.queue().used -= self.weight;
        self.budget.changed.notify_all();
        if let Some(path) = std::env::var_os(DURATIONS_VARIABLE) {
            let (seconds, name) = (self.admitted_at.elapsed().as_secs_f32(), self.test.name());
            let line = format!("{seconds:.1} {} {}\n", self.weight, name.unwrap_or("-"));
            let file = File::options().create(true).append(true).open(path);
            file.and_then(|mut it| it.write_all(line.as_bytes()))
                .expect(DURATIONS_VARIABLE);
        }
    }
}

#[derive(Debug)]
struct Budget {
    capacity: usize,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    used: usize,
    arrived: u64,
    admitted: u64,
}

impl Budget {
    fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity,
            queue: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A test that is heavier than the whole budget runs alone.
    fn reserve(self: &Arc<Self>, weight: usize) -> Reservation {
        let weight = weight.min(self.capacity);
        let mut queue = self.queue();
        let ticket = queue.arrived;
        queue.arrived += 1;
        let must_wait =
            |queue: &mut Queue| queue.admitted != ticket || queue.used + weight > self.capacity;
        let (mut queue, wait) = self
            .changed
            .wait_timeout_while(queue, ADMISSION_TIMEOUT, must_wait)
            .unwrap_or_else(PoisonError::into_inner);
        assert!(!wait.timed_out(), "earlier tests never released the cores");
        queue.admitted += 1;
        queue.used += weight;
        self.changed.notify_all();
        Reservation {
            budget: self.clone(),
            weight,
            test: std::thread::current(),
            admitted_at: Instant::now(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventually::{PATIENCE, eventually_blocking};

    #[test]
    fn a_light_test_does_not_overtake_a_heavy_one() {
        let budget = Budget::new(4);
        let first = budget.reserve(3);
        let order = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (arrived, weight) in [(2, 9), (3, 1)] {
                let (budget, order) = (&budget, &order);
                scope.spawn(move || {
                    let _reservation = budget.reserve(weight);
                    order.lock().unwrap().push((weight, budget.queue().used));
                });
                eventually_blocking(PATIENCE, "the test is queued", || {
                    (budget.queue().arrived == arrived).then_some(())
                });
            }
            assert_eq!(budget.queue().admitted, 1);
            drop(first);
        });
        assert_eq!(*order.lock().unwrap(), [(9, 4), (1, 1)]);
        assert_eq!(budget.queue().used, 0);
    }

    #[test]
    fn a_test_with_two_clusters_has_one_reservation() {
        assert!(Arc::ptr_eq(&reserve(SERVERS_MAX), &reserve(SERVERS_MAX)));
    }
}
