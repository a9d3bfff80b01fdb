//! Aborts a base backup or rewind whose source hangs. Neither tool has a timeout, and TCP
//! keepalives do not help while the source's kernel still responds.
//!
//! A transfer without progress is not enough evidence: the source may be writing a spread
//! checkpoint, or the tool may be working on local files. The source must also ignore or refuse new
//! connections.

use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::server::accept::probe_member_blocking;
use pgherd_types::{Upstream, bail};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long the source may show no sign of life.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The source is probed after this long without a sign of life, which is also the probe's timeout.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// How quickly a cancellation is passed on.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a step that reads from `from`. The step must obey the control that it is given.
pub(crate) fn unless_source_hangs<T>(
    server: &Postgres,
    from: &Upstream,
    control: &OperationControl,
    step: impl FnOnce(&OperationControl) -> Outcome<T>,
) -> Outcome<T> {
    control.check_cancelled()?;
    let own = &OperationControl::new(None);
    let (running, ended) = channel::<()>();
    let outcome = std::thread::scope(|threads| {
        threads.spawn(move || {
            let mut watch = Watch::new(from);
            while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if control.check_cancelled().is_err() || watch.hangs(server) {
                    return own.cancel();
                }
            }
        });
        let _running = running;
        step(own)
    });
    match outcome {
        Err(OperationError::Cancelled) if control.check_cancelled().is_ok() => bail!(
            "the source {} ({}:{}) has sent no data and has not responded to new connections for \
             {} s",
            from.member,
            from.host,
            from.port,
            SOURCE_TIMEOUT.as_secs(),
            hint = "check that member and the network"
        ),
        outcome => outcome,
    }
}

struct Watch<'a> {
    from: &'a Upstream,
    alive_at: Instant,
    checked_at: Instant,
    done_bytes: Option<u64>,
    /// On a thread of its own, because name resolution has no timeout.
    probe: Option<JoinHandle<bool>>,
}

impl<'a> Watch<'a> {
    fn new(from: &'a Upstream) -> Self {
        let now = Instant::now();
        Self {
            from,
            alive_at: now,
            checked_at: now,
            done_bytes: None,
            probe: None,
        }
    }

    fn hangs(&mut self, server: &Postgres) -> bool {
        let now = Instant::now();
        let finished = self.probe.take_if(|probe| probe.is_finished());
        if finished.is_some_and(|probe| probe.join().unwrap_or(false)) {
            self.alive_at = now;
        }
        if now < self.checked_at + PROBE_INTERVAL {
            return false;
        }
        // This process may have been frozen itself, which says nothing about the source.
        let was_frozen = now > self.checked_at + 2 * PROBE_INTERVAL;
        self.checked_at = now;
        let done_bytes = server.progress().map(|progress| progress.done_bytes);
        if std::mem::replace(&mut self.done_bytes, done_bytes) != done_bytes || was_frozen {
            self.alive_at = now;
        } else if self.probe.is_none() {
            let (hosts, port) = (self.from.host.clone(), self.from.port);
            // The tool may be connected to any host of a list. Its next attempt omits a failed one.
            self.probe = Some(std::thread::spawn(move || {
                let mut hosts = hosts.split(',').map(str::trim);
                hosts.all(|host| probe_member_blocking(host, port, PROBE_INTERVAL))
            }));
        }
        now >= self.alive_at + SOURCE_TIMEOUT
    }
}
