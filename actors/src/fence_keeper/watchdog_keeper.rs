//! Arms the watchdog device together with the fence. Operations that make PostgreSQL writable check
//! here that a required watchdog is armed, and the coordinator is notified if it is unusable.

use crate::conditions::host::WATCHDOG_NOT_DISARMED;
use actix::prelude::*;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pgherd_messages::coordinator::WatchdogChecked;
use pgherd_postgres::WatchdogGate;
use pgherd_types::{FenceOrder, Instant, NodeStatus};
use pgherd_watchdog::{Watchdog, Wish};
use std::sync::Arc;
use std::time::Duration;

/// The watchdog device, and the settings that it depends on.
pub struct Watch {
    pub watchdog: Watchdog,
    /// Provides the current settings.
    pub status: Arc<ArcSwap<NodeStatus>>,
}

pub(super) type SharedListener = Arc<Mutex<Option<Recipient<WatchdogChecked>>>>;

pub(super) struct WatchdogKeeper {
    watchdog: Watchdog,
    status: Arc<ArcSwap<NodeStatus>>,
    /// Only if the watchdog is required.
    gate: Option<WatchdogGate>,
    notify: SharedListener,
    notified: Option<bool>,
    check_at: Instant,
}

impl WatchdogKeeper {
    pub fn new(Watch { watchdog, status }: Watch, notify: SharedListener) -> Self {
        let gate = watchdog.is_required().then(WatchdogGate::default);
        Self {
            watchdog,
            status,
            gate,
            notify,
            notified: None,
            check_at: Instant::default(),
        }
    }

    pub fn gate(&self) -> Option<WatchdogGate> {
        self.gate.clone()
    }

    /// Arms, keeps alive or disarms the device. Returns when to check again. Never waits.
    pub fn tend(
        &mut self,
        order: FenceOrder,
        granted_ttl: Option<Duration>,
        now: Instant,
    ) -> Option<Instant> {
        let settings = &self.status.load().settings;
        let ttl = granted_ttl.map_or(settings.ttl, |granted| granted.min(settings.ttl));
        let wish = Wish {
            order,
            ttl,
            loop_wait: settings.loop_wait,
            paused: settings.pause,
        };
        let was_held = self.watchdog.is_held();
        let tend_at = self.watchdog.tend(&wish, now);
        if self.watchdog.is_held() != was_held {
            let text = "the watchdog cannot be disarmed, and resets this machine if pgherd stops";
            WATCHDOG_NOT_DISARMED.set(self.watchdog.is_held().then_some(text));
        }
        let check_at = self
            .gate
            .clone()
            .and_then(|gate| self.report(&gate, &wish, now));
        tend_at.into_iter().chain(check_at).min()
    }

    /// Called on graceful shutdown.
    pub fn leave(&mut self) {
        self.watchdog.leave();
    }

    fn report(&mut self, gate: &WatchdogGate, wish: &Wish, now: Instant) -> Option<Instant> {
        if wish.paused {
            gate.open();
            self.notify(false);
            return None;
        }
        if wish.order != FenceOrder::Disarmed {
            match self.watchdog.problem() {
                Some(cause) => gate.shut(cause),
                None if self.watchdog.is_armed() => gate.open(),
                None => {}
            }
            self.notify(self.watchdog.problem().is_some());
            return None;
        }
        gate.forget();
        self.watchdog.check(wish);
        self.notify(self.watchdog.problem().is_some());
        if now >= self.check_at {
            self.check_at = now + wish.loop_wait;
        }
        Some(self.check_at)
    }

    fn notify(&mut self, failed: bool) {
        if self.notified == Some(failed) {
            return;
        }
        let to = self.notify.lock();
        if let Some(to) = &*to
            && crate::mailbox::try_send(to, WatchdogChecked { failed })
        {
            self.notified = Some(failed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_postgres::OperationControl;
    use pgherd_types::LeaseId;
    use pgherd_watchdog::{WatchdogMode, WatchdogOptions};
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

    struct Listener(UnboundedSender<bool>);

    impl Actor for Listener {
        type Context = Context<Self>;
    }

    impl Handler<WatchdogChecked> for Listener {
        type Result = ();
        fn handle(&mut self, WatchdogChecked { failed }: WatchdogChecked, _: &mut Self::Context) {
            let _ = self.0.send(failed);
        }
    }

    fn listening() -> (SharedListener, UnboundedReceiver<bool>) {
        let (notified, heard) = unbounded_channel();
        (
            Arc::new(Mutex::new(Some(Listener(notified).start().recipient()))),
            heard,
        )
    }

    fn keeper(mode: WatchdogMode, device: &str, notify: SharedListener) -> WatchdogKeeper {
        let options = WatchdogOptions {
            mode,
            device: device.into(),
            ..WatchdogOptions::default()
        };
        WatchdogKeeper::new(
            Watch {
                watchdog: Watchdog::new(options),
                status: Arc::default(),
            },
            notify,
        )
    }

    const ARMED: FenceOrder = FenceOrder::Armed {
        lease: LeaseId::new(1),
        stop_at: Instant::from_millis(27_000),
        kill_at: Instant::from_millis(28_500),
    };

    #[actix::test]
    async fn a_missing_required_device_is_reported_once_and_blocks_promotion() {
        let (notify, mut heard) = listening();
        let mut keeper = keeper(WatchdogMode::Required, "/no/such/watchdog", notify);
        let control = OperationControl::new(None).watched_by(keeper.gate());
        let now = Instant::from_millis(1_000);
        let again = keeper.tend(FenceOrder::Disarmed, None, now);
        assert_eq!(
            again,
            Some(now + Duration::from_secs(10)),
            "the device is checked again"
        );
        assert_eq!(
            keeper.tend(FenceOrder::Disarmed, None, Instant::from_millis(1_001)),
            again
        );
        keeper.tend(
            ARMED,
            Some(Duration::from_secs(30)),
            Instant::from_millis(2_000),
        );
        assert_eq!(heard.recv().await, Some(true));
        let refused = control.may_become_writable().unwrap_err().to_string();
        assert!(refused.contains("/no/such/watchdog"), "{refused}");

        // Maintenance mode does not require the watchdog.
        let mut paused = NodeStatus::default();
        paused.settings.pause = true;
        keeper.status.store(Arc::new(paused));
        keeper.tend(ARMED, None, Instant::from_millis(3_000));
        assert_eq!(heard.recv().await, Some(false), "no duplicate notification");
        assert_eq!(control.may_become_writable(), Ok(()));
    }

    #[actix::test]
    async fn a_missing_optional_device_is_not_reported() {
        let (notify, mut heard) = listening();
        let mut keeper = keeper(WatchdogMode::Automatic, "/no/such/watchdog", notify);
        assert!(keeper.gate().is_none());
        assert_eq!(
            keeper.tend(FenceOrder::Disarmed, None, Instant::from_millis(1_000)),
            None
        );
        assert_eq!(keeper.tend(ARMED, None, Instant::from_millis(2_000)), None);
        drop(keeper);
        assert_eq!(heard.recv().await, None);
    }
}
