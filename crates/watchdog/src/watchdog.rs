//! Arms, pings and disarms the device according to the fence order. Never blocks. Must be called
//! whenever the order changes, and at the time that the previous call returned.

use crate::device::{Device, Unstoppable, is_running, is_writable};
use crate::held::Held;
use crate::options::{WatchdogMode, WatchdogOptions};
use crate::running::Running;
use crate::span::Span;
use pgherd_log_once::LogOnce;
use pgherd_types::{Error, FenceOrder, Instant, Result, bail, err, log_warning};
use std::time::Duration;

/// The inputs that determine the state of the device.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Wish {
    /// The order of the fence.
    pub order: FenceOrder,
    pub ttl: Duration,
    pub loop_wait: Duration,
    /// Maintenance mode: the fence is off.
    pub paused: bool,
}

#[derive(Debug)]
pub struct Watchdog {
    options: WatchdogOptions,
    running: Option<Running>,
    /// A device that is no longer needed but cannot be stopped.
    held: Option<Held>,
    disarm_failure: LogOnce,
    /// The device may have been armed before this agent started.
    maybe_left: bool,
    /// The order for which the device was last armed or kept alive.
    served: Option<Instant>,
    problem: Option<Error>,
    /// Never resolved, so a problem that comes and goes is logged once.
    logged_problem: LogOnce<Error>,
}

impl Watchdog {
    pub fn new(options: WatchdogOptions) -> Self {
        Self {
            options,
            running: None,
            held: None,
            disarm_failure: LogOnce::default(),
            maybe_left: true,
            served: None,
            problem: None,
            logged_problem: LogOnce::default(),
        }
    }

    pub fn is_required(&self) -> bool {
        self.options.mode == WatchdogMode::Required
    }

    pub fn is_armed(&self) -> bool {
        self.running.is_some()
    }

    /// The device is no longer needed, but could not be disarmed.
    pub fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Why the device cannot be used, as far as that is known.
    pub fn problem(&self) -> Option<&Error> {
        self.problem.as_ref()
    }

    /// Arms, keeps alive or disarms the device. Returns when to call this again.
    pub fn tend(&mut self, wish: &Wish, now: Instant) -> Option<Instant> {
        if self.options.mode == WatchdogMode::Off {
            return None;
        }
        if wish.paused || wish.order == FenceOrder::Disarmed {
            self.disarm(wish, now);
            (self.served, self.problem) = (None, None);
            return self.ping_held(now);
        }
        // After the deadline the device stays armed but is no longer pinged.
        let span = Span::of(wish.order, now)?;
        if self.served != Some(span.stop_at) {
            self.served = Some(span.stop_at);
            self.renewed(wish, &span, now);
        } else {
            self.stretch(&span, now);
        }
        self.plan_stretch(&span, now)
            .or_else(|| self.ping_held(now))
    }

    /// Called when the agent exits. A device that cannot be stopped is no longer pinged.
    pub fn leave(&mut self) {
        if let Some(held) = self.held.take() {
            let timeout_s = held.release();
            let device = self.options.device.display();
            log::error!(
                "could not disarm the watchdog {device}; it will reset this machine in \
                 {timeout_s} s unless pgherd is restarted in time"
            );
        }
    }

    /// Checks whether the device could be used, without arming it.
    pub fn check(&mut self, wish: &Wish) {
        let usable = is_writable(&self.options.device).and_then(|()| self.fits(wish).map(drop));
        self.set_problem(usable.err());
    }

    /// Returns the timeout, or an error if it is shorter than the lease renewal interval.
    fn fits(&self, wish: &Wish) -> Result<u64> {
        let timeout_s = self.options.timeout_s(wish.ttl);
        // The lease is renewed at least this often, regardless of loop_wait.
        let between = wish.loop_wait.min(wish.ttl * 2 / 5);
        if timeout_s == 0 || Duration::from_secs(timeout_s) < between {
            bail!(
                "its timeout of {timeout_s} s (ttl of {} s minus watchdog.safety_margin) is \
                 shorter than the lease renewal interval",
                wish.ttl.as_secs()
            );
        }
        Ok(timeout_s)
    }

    /// The lease was renewed, or this is the first order.
    fn renewed(&mut self, wish: &Wish, span: &Span, now: Instant) {
        let kept = match &mut self.running {
            Some(running) => {
                let seconds = self.options.timeout_s(wish.ttl).min(span.seconds_left(now));
                running.ping(seconds, now)
            }
            None => self.start(wish, span, now),
        };
        if kept.is_err() {
            self.running = None; // a timer that is still running will fire
        }
        self.set_problem(kept.err());
    }

    fn start(&mut self, wish: &Wish, span: &Span, now: Instant) -> Result<()> {
        let seconds = self.fits(wish)?.min(span.seconds_left(now));
        if seconds == 0 {
            bail!("the lease expires too soon to arm the device");
        }
        let device = match self.held.take() {
            Some(held) => held.into_device(),
            None => Device::open(&self.options)?,
        };
        self.maybe_left = false;
        let in_force = device.set_timeout(seconds);
        let fitting = in_force.and_then(|timeout_s| match timeout_s {
            long if long > seconds && self.is_required() => Err(err!(
                "could not set the timeout to {seconds} s: the device uses {long} s"
            )),
            short if Duration::from_secs(short) < wish.loop_wait.min(wish.ttl * 2 / 5) => Err(
                err!("could not set the timeout to {seconds} s: the device uses {short} s"),
            ),
            fitting => Ok(fitting),
        });
        let timeout_s = match fitting {
            Ok(timeout_s) => timeout_s,
            Err(cause) => {
                self.stop(device, wish, now);
                return Err(cause);
            }
        };
        if timeout_s > seconds {
            log_warning!(
                "the watchdog timeout is {timeout_s} s instead of {seconds} s, so another node may \
                 be promoted before this machine is reset",
                hint = "increase ttl"
            );
        }
        let fires_at = now + Duration::from_secs(timeout_s);
        let mut running = Running {
            device,
            set_s: seconds,
            timeout_s,
            fires_at,
            stretch: None,
        };
        running.ping(seconds, now)?;
        log::info!(
            "the watchdog {} is armed: it resets this machine {timeout_s} s after the last ping",
            self.options.device.display()
        );
        if running.device.has_nowayout() {
            log_warning!(
                "the watchdog driver was loaded with nowayout and will reset this machine even \
                 after a graceful shutdown of pgherd",
                hint = "load the driver without nowayout"
            );
        }
        self.running = Some(running);
        self.disarm_failure.resolve();
        Ok(())
    }

    /// Extends the timeout once without a lease renewal, so that the device does not reset the
    /// machine before fencing has finished. See the crate documentation. A late call sets a shorter
    /// timeout than planned.
    fn stretch(&mut self, span: &Span, now: Instant) {
        let Some(running) = &mut self.running else {
            return;
        };
        let Some(due) = running.stretch.filter(|stretch| stretch.at <= now) else {
            return;
        };
        let seconds = due.seconds.min(span.seconds_left(now));
        log::warn!(
            "the lease was not renewed: the watchdog will reset this machine in {seconds} s if \
             PostgreSQL cannot be stopped"
        );
        let done = running.ping(seconds, now);
        // If this fails, the device resets the machine earlier.
        self.set_problem(done.err());
    }

    fn plan_stretch(&mut self, span: &Span, now: Instant) -> Option<Instant> {
        let running = self.running.as_mut()?;
        if running.stretch.is_none() {
            running.stretch = span.stretch(running.fires_at, running.timeout_s, now);
        }
        running.stretch.map(|stretch| stretch.at)
    }

    fn disarm(&mut self, wish: &Wish, now: Instant) {
        let device = match self.running.take() {
            Some(running) => Some(running.device),
            None => self.open_if_left_armed(),
        };
        if device.is_some_and(|device| self.stop(device, wish, now)) {
            log::info!("the watchdog is disarmed");
        }
    }

    /// Opens a device that another process has left armed. The kernel is queried only once, at
    /// startup.
    fn open_if_left_armed(&mut self) -> Option<Device> {
        if !std::mem::take(&mut self.maybe_left) || !is_running(&self.options) {
            return None;
        }
        let name = self.options.device.display();
        match Device::open(&self.options) {
            Ok(device) => {
                log::warn!(
                    "the watchdog {name} was already armed, by an earlier run of pgherd or by \
                     another process"
                );
                Some(device)
            }
            Err(cause) => {
                log::info!("the watchdog {name} is armed but could not be taken over: {cause}");
                None
            }
        }
    }

    /// Returns true if the device was stopped. Otherwise it continues to be pinged.
    fn stop(&mut self, device: Device, wish: &Wish, now: Instant) -> bool {
        let Err(Unstoppable { device, cause }) = device.disarm() else {
            return true;
        };
        match Held::new(device, self.options.timeout_s(wish.ttl), now) {
            Ok(held) => {
                if self.disarm_failure.is_first() {
                    log::error!(
                        "could not disarm the watchdog: {cause}; continuing to ping it while \
                         pgherd is running"
                    );
                }
                self.held = Some(held);
            }
            Err(e) => {
                log::error!(
                    "could not disarm the watchdog, so it will reset this machine: {cause}; {e}"
                )
            }
        }
        false
    }

    /// Pings a device that cannot be stopped. Returns the time of the next call.
    fn ping_held(&mut self, now: Instant) -> Option<Instant> {
        match self.held.as_mut()?.tend(now) {
            Ok(ping_at) => Some(ping_at),
            Err(cause) => {
                log::error!(
                    "could not disarm the watchdog, so it will reset this machine: {cause}"
                );
                self.held = None;
                None
            }
        }
    }

    fn set_problem(&mut self, problem: Option<Error>) {
        if let Some(cause) = &problem
            && self.logged_problem.is_new(cause)
        {
            let device = self.options.device.display();
            match self.options.mode {
                WatchdogMode::Required => log::error!(
                    "the watchdog {device} is required but cannot be used, so this node will not \
                     be promoted: {cause}"
                ),
                WatchdogMode::Automatic => {
                    log::info!("continuing without the watchdog {device}: {cause}")
                }
                WatchdogMode::Off => {}
            }
        }
        self.problem = problem;
    }
}

#[cfg(test)]
mod tests;
