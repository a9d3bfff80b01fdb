//! Tests that use the testing driver on a FIFO.

use super::*;
use crate::options::WatchdogDriver;
use pgherd_types::LeaseId;
use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::io::{Errno, read};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

struct Fifo {
    path: PathBuf,
    reader: OwnedFd,
    _dir: tempfile::TempDir,
}

impl Fifo {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("watchdog");
        rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let reader =
            rustix::fs::open(&path, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty()).unwrap();
        Self {
            path,
            reader,
            _dir: dir,
        }
    }
    fn watchdog(&self, mode: WatchdogMode) -> Watchdog {
        let (driver, device) = (WatchdogDriver::Testing, self.path.clone());
        Watchdog::new(WatchdogOptions {
            mode,
            driver,
            device,
            ..WatchdogOptions::default()
        })
    }
    /// A simulated device that may have been left armed, and whose driver may use `nowayout`.
    fn simulated(&self, left_armed: bool, nowayout: bool) -> Watchdog {
        let mut watchdog = self.watchdog(WatchdogMode::Automatic);
        watchdog.options.driver = WatchdogDriver::Simulated {
            left_armed,
            nowayout,
        };
        watchdog
    }
    /// The bytes written since the last call.
    fn written(&self) -> String {
        let mut bytes = [0; 1000];
        match read(&self.reader, &mut bytes) {
            Ok(len) => String::from_utf8_lossy(&bytes[..len]).into_owned(),
            Err(Errno::AGAIN) => String::new(),
            Err(e) => panic!("{e}"),
        }
    }
}

fn at(ms: u64) -> Instant {
    Instant::from_millis(ms)
}

fn wish(order: FenceOrder, ttl_s: u64) -> Wish {
    Wish {
        order,
        ttl: Duration::from_secs(ttl_s),
        loop_wait: Duration::from_secs(ttl_s / 3),
        paused: false,
    }
}

/// The inputs for a lease that was renewed at `sent_ms`.
fn renewed(sent_ms: u64, ttl_s: u64) -> Wish {
    let (end, margin) = (sent_ms + ttl_s * 1000, (ttl_s * 100).max(1000));
    wish(
        FenceOrder::Armed {
            lease: LeaseId::new(1),
            stop_at: at(end - margin),
            kill_at: at(end - margin / 2),
        },
        ttl_s,
    )
}

fn disarmed() -> Wish {
    wish(FenceOrder::Disarmed, 20)
}

#[test]
fn the_device_is_pinged_only_at_renewals() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Automatic);
    watchdog.tend(&disarmed(), at(1));
    assert_eq!(fifo.written(), "");
    watchdog.tend(&renewed(1_000, 20), at(1_100));
    assert!(watchdog.is_armed());
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    watchdog.tend(&renewed(1_000, 20), at(1_200));
    watchdog.tend(&renewed(1_000, 20), at(6_000));
    assert_eq!(fifo.written(), "", "nothing was renewed");
    watchdog.tend(&renewed(6_000, 20), at(6_100));
    assert_eq!(fifo.written(), "1");
    watchdog.tend(&disarmed(), at(7_000));
    assert_eq!(fifo.written(), "V");
    watchdog.tend(&disarmed(), at(7_001));
    assert_eq!(fifo.written(), "");
    assert!(!watchdog.is_armed());
}

#[test]
fn an_unstoppable_device_is_pinged_until_it_is_needed_again() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.simulated(false, true);
    watchdog.tend(&renewed(0, 20), at(10));
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    assert_eq!(
        watchdog.tend(&disarmed(), at(5_000)),
        Some(at(10_000)),
        "a third of its timeout later"
    );
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    assert!(!watchdog.is_armed());
    assert_eq!(watchdog.tend(&disarmed(), at(9_999)), Some(at(10_000)));
    assert_eq!(fifo.written(), "");
    assert_eq!(watchdog.tend(&disarmed(), at(10_010)), Some(at(15_010)));
    assert_eq!(fifo.written(), "1");

    // From here on only the fence order determines the pings.
    let order = renewed(12_000, 20);
    assert_eq!(watchdog.tend(&order, at(12_100)), Some(at(24_500)));
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    assert!(watchdog.is_armed());
    assert_eq!(watchdog.tend(&order, at(15_010)), Some(at(24_500)));
    assert_eq!(fifo.written(), "");
    assert_eq!(
        watchdog.tend(
            &Wish {
                paused: true,
                ..order
            },
            at(16_000)
        ),
        Some(at(21_000))
    );
    assert_eq!(fifo.written(), "Ctimeout=15\n1", "in maintenance mode too");
    watchdog.leave();
    assert_eq!(fifo.written(), "1");
    assert_eq!(watchdog.tend(&disarmed(), at(22_000)), None);
    assert_eq!(fifo.written(), "", "the next agent takes over the device");
}

#[test]
fn an_unstoppable_device_is_pinged_even_with_an_invalid_timeout() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.simulated(false, true);
    watchdog.tend(&renewed(0, 20), at(10));
    watchdog.tend(&disarmed(), at(1_000));
    fifo.written();
    watchdog.options.safety_margin_s = Some(17);
    watchdog.tend(&renewed(2_000, 20), at(2_010));
    assert!(!watchdog.is_armed() && watchdog.problem().is_some());
    watchdog.tend(&renewed(2_000, 20), at(6_000));
    assert_eq!(fifo.written(), "1");
}

#[test]
fn a_device_left_armed_is_disarmed_once_or_pinged() {
    let paused = Wish {
        paused: true,
        ..renewed(0, 20)
    };
    for first in [disarmed(), paused] {
        let fifo = Fifo::new();
        let mut watchdog = fifo.simulated(true, false);
        watchdog.tend(&first, at(1));
        assert_eq!(fifo.written(), "V");
        watchdog.tend(&first, at(2));
        assert_eq!(fifo.written(), "");

        let mut watchdog = fifo.simulated(true, true);
        assert_eq!(watchdog.tend(&first, at(1)), Some(at(5_001)));
        assert_eq!(fifo.written(), "Ctimeout=15\n1");
    }
}

#[test]
fn a_device_left_armed_is_taken_over_by_a_primary() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.simulated(true, false);
    watchdog.tend(&renewed(0, 20), at(10));
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    watchdog.tend(&disarmed(), at(20));
    watchdog.tend(&disarmed(), at(30));
    assert_eq!(fifo.written(), "V");
}

#[test]
fn an_inactive_or_disabled_device_is_not_touched() {
    let fifo = Fifo::new();
    fifo.watchdog(WatchdogMode::Automatic)
        .tend(&disarmed(), at(1));
    let mut off = fifo.simulated(true, false);
    off.options.mode = WatchdogMode::Off;
    off.tend(&disarmed(), at(1));
    assert_eq!(fifo.written(), "");
}

#[test]
fn a_changed_ttl_applies_from_the_next_ping() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Automatic);
    watchdog.tend(&renewed(0, 21), at(10));
    assert_eq!(fifo.written(), "Ctimeout=16\n1");
    let shorter = Wish {
        ttl: Duration::from_secs(20),
        ..renewed(0, 21)
    };
    watchdog.tend(&shorter, at(20));
    assert_eq!(fifo.written(), "");
    watchdog.tend(
        &Wish {
            order: renewed(5_000, 21).order,
            ..shorter
        },
        at(5_010),
    );
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
}

#[test]
fn the_timeout_never_exceeds_the_lease() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Automatic);
    // PostgreSQL was adopted with six seconds of the lease left.
    watchdog.tend(&renewed(0, 20), at(14_000));
    assert_eq!(fifo.written(), "Ctimeout=6\n1");
    // A renewal with a slow response.
    watchdog.tend(&renewed(15_000, 20), at(22_500));
    assert_eq!(fifo.written(), "Ctimeout=12\n1");
    watchdog.tend(&renewed(23_000, 20), at(23_100));
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
}

#[test]
fn without_renewals_the_device_fires_between_fencing_and_lease_expiry() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Automatic);
    let order = renewed(0, 20);
    let mut wake = watchdog.tend(&order, at(100));
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    assert_eq!(wake, Some(at(12_500)));
    wake = watchdog.tend(&order, at(12_499));
    assert_eq!((fifo.written().as_str(), wake), ("", Some(at(12_500))));
    wake = watchdog.tend(&order, at(12_503));
    assert_eq!(
        (fifo.written().as_str(), wake),
        ("Ctimeout=7\n1", None),
        "at 19.5 s; the lease ends at 20 s"
    );
    assert_eq!(
        watchdog.tend(&order, at(18_500)),
        None,
        "the deadline has passed"
    );
    assert_eq!(fifo.written(), "");
    watchdog.tend(&disarmed(), at(18_600));
    assert_eq!(fifo.written(), "V", "the fence has worked");
}

#[test]
fn a_late_call_does_not_extend_the_timeout_past_the_lease_expiry() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Automatic);
    let order = renewed(0, 20);
    watchdog.tend(&order, at(100));
    assert_eq!(fifo.written(), "Ctimeout=15\n1");
    watchdog.tend(&order, at(14_900));
    assert_eq!(
        fifo.written(),
        "Ctimeout=5\n1",
        "at 19.9 s; the lease ends at 20 s"
    );
}

#[test]
fn maintenance_mode_disarms_and_mode_off_never_arms() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Automatic);
    watchdog.tend(&renewed(0, 20), at(10));
    watchdog.tend(
        &Wish {
            paused: true,
            ..renewed(5_000, 20)
        },
        at(5_010),
    );
    assert_eq!(fifo.written(), "Ctimeout=15\n1V");
    let mut off = fifo.watchdog(WatchdogMode::Off);
    assert_eq!(off.tend(&renewed(0, 20), at(10)), None);
    assert_eq!((fifo.written().as_str(), off.problem()), ("", None));
}

#[test]
fn an_unusable_device_is_reported_and_retried_at_the_next_renewal() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Required);
    std::fs::remove_file(&fifo.path).unwrap();
    watchdog.tend(&renewed(0, 20), at(10));
    let problem = watchdog.problem().unwrap().to_owned();
    assert!(
        problem.to_string().contains(fifo.path.to_str().unwrap())
            && problem.to_string().contains("softdog"),
        "{problem}"
    );
    watchdog.check(&disarmed());
    assert_eq!(watchdog.problem(), Some(&problem));

    let fifo = Fifo::new();
    watchdog.options.device = fifo.path.clone();
    watchdog.tend(&renewed(0, 20), at(20));
    assert!(!watchdog.is_armed(), "nothing changed");
    watchdog.tend(&renewed(5_000, 20), at(5_010));
    assert!(watchdog.is_armed() && watchdog.problem().is_none());
    assert_eq!(fifo.written(), "Ctimeout=15\n1");

    let mut watchdog = fifo.watchdog(WatchdogMode::Required);
    watchdog.options.safety_margin_s = Some(17);
    watchdog.tend(&renewed(0, 20), at(10));
    assert!(watchdog.problem().unwrap().to_string().contains("renewal"));
    watchdog.options.driver = WatchdogDriver::Linux;
    watchdog.options.safety_margin_s = Some(5);
    watchdog.tend(&renewed(1_000, 20), at(1_010));
    assert!(
        watchdog
            .problem()
            .unwrap()
            .to_string()
            .contains("watchdog device")
    );
}

#[test]
fn a_failed_ping_is_reported() {
    let fifo = Fifo::new();
    let mut watchdog = fifo.watchdog(WatchdogMode::Required);
    watchdog.tend(&renewed(0, 20), at(10));
    assert!(watchdog.is_armed());
    drop(std::mem::replace(
        &mut { fifo }.reader,
        std::fs::File::open("/dev/null").unwrap().into(),
    ));
    watchdog.tend(&renewed(5_000, 20), at(5_010));
    assert!(!watchdog.is_armed());
    assert!(
        watchdog.problem().unwrap().to_string().contains("ping"),
        "{:?}",
        watchdog.problem()
    );
}
