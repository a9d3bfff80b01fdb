//! An open watchdog device. Opening the device starts its timer. Only `disarm` stops the timer, and
//! not every driver allows that.

use crate::options::{WatchdogDriver, WatchdogOptions};
use pgherd_process::syscalls;
use pgherd_types::{Error, Result, bail, err};
use rustix::fs::{Access, Mode, OFlags, Stat, access, major, minor};
use rustix::io::{Errno, write};
use std::os::fd::OwnedFd;
use std::path::Path;

/// Any byte except the magic one keeps the device alive.
const PING: &[u8] = b"1";
/// Written before closing, it stops the device.
const MAGIC_CLOSE: &[u8] = b"V";

#[derive(Debug)]
pub(crate) struct Device {
    file: OwnedFd,
    driver: Driver,
}

#[derive(Debug)]
enum Driver {
    Linux(syscalls::WatchdogFeatures),
    Testing(Result<(), Errno>),
}

/// A device that cannot be stopped.
#[derive(Debug)]
pub(crate) struct Unstoppable {
    pub device: Device,
    pub cause: Error,
}

/// Checks write permission without opening the device, which would arm it.
pub(crate) fn is_writable(path: &Path) -> Result<()> {
    access(path, Access::WRITE_OK).map_err(|e| no_access(path, e))
}

fn no_access(path: &Path, e: Errno) -> Error {
    let error = err!("could not open {} for writing: {e}", path.display());
    let hint = match e {
        Errno::NOENT => "load a watchdog driver, or softdog if there is no hardware watchdog",
        Errno::ACCESS | Errno::PERM => {
            "make the device writable for the user that runs pgherd, for example with a udev rule"
        }
        Errno::BUSY => "check whether another process is using the device",
        Errno::NXIO => "check whether the device or FIFO has a reader",
        _ => return error,
    };
    error.with_hint(hint)
}

impl Device {
    pub fn open(options: &WatchdogOptions) -> Result<Self> {
        let path = &options.device;
        // Opening must not block, even on a FIFO.
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
        let file = rustix::fs::open(path, flags, Mode::empty()).map_err(|e| no_access(path, e))?;
        let driver = match options.driver {
            WatchdogDriver::Testing => Driver::Testing(Ok(())),
            #[cfg(test)]
            WatchdogDriver::Simulated { nowayout, .. } => {
                Driver::Testing(if nowayout { Err(Errno::BUSY) } else { Ok(()) })
            }
            WatchdogDriver::Linux => match syscalls::watchdog_features(&file) {
                Ok(features) => Driver::Linux(features),
                Err(e) => {
                    // A file that rejects this ioctl has no timer that could keep running.
                    bail!("{} is not a watchdog device: {e}", path.display());
                }
            },
        };
        Ok(Self { file, driver })
    }

    /// Sets the timeout, and returns the one that the device chose.
    pub fn set_timeout(&self, seconds: u64) -> Result<u64> {
        match &self.driver {
            Driver::Testing(_) => write_all(&self.file, format!("Ctimeout={seconds}\n").as_bytes())
                .map(|()| seconds)
                .map_err(|e| err!("could not set the timeout: {e}")),
            Driver::Linux(features) => {
                if features.can_set_timeout {
                    syscalls::set_watchdog_timeout(&self.file, seconds)
                        .map_err(|e| err!("could not set a timeout of {seconds} s: {e}"))?;
                }
                syscalls::watchdog_timeout(&self.file)
                    .map_err(|e| err!("could not read the current timeout: {e}"))
            }
        }
    }

    pub fn ping(&self) -> Result<()> {
        write_all(&self.file, PING).map_err(|e| err!("could not ping the device: {e}"))
    }

    /// Stops and closes the device, or returns it if it cannot be stopped.
    pub fn disarm(self) -> Result<(), Unstoppable> {
        let (stopped, features) = match self.driver {
            Driver::Linux(features) => (syscalls::stop_watchdog(&self.file), features),
            Driver::Testing(result) => (
                result,
                syscalls::WatchdogFeatures {
                    can_set_timeout: true,
                    can_be_stopped: true,
                },
            ),
        };
        if let Some(cause) = unstoppable(stopped, features) {
            return Err(Unstoppable {
                device: self,
                cause: cause.into(),
            });
        }
        // Written even if the timer is already stopped, because some drivers restart it when the
        // device is closed without the magic character.
        write_all(&self.file, MAGIC_CLOSE).map_err(|e| Unstoppable {
            device: self,
            cause: Error::new(e),
        })
    }

    /// True if the driver was loaded with `nowayout`, as far as the kernel reports it.
    pub fn has_nowayout(&self) -> bool {
        match &self.driver {
            Driver::Linux(_) => rustix::fs::fstat(&self.file)
                .is_ok_and(|file| attribute_equals(&file, "nowayout", "1")),
            Driver::Testing(result) => result.is_err(),
        }
    }
}

/// Derives from the result of the stop ioctl why the device cannot be stopped, if so.
fn unstoppable(
    stopped: Result<(), Errno>,
    features: syscalls::WatchdogFeatures,
) -> Option<&'static str> {
    match stopped {
        Ok(()) => None,
        // The driver would accept the magic close and ignore it.
        Err(Errno::BUSY) => Some("its driver was loaded with nowayout"),
        Err(_) if features.can_be_stopped => None,
        Err(_) => Some("its driver does not support magic close"),
    }
}

/// True if the kernel reports that the timer runs. Does not touch the device.
pub(crate) fn is_running(options: &WatchdogOptions) -> bool {
    match options.driver {
        WatchdogDriver::Linux => rustix::fs::stat(&options.device)
            .is_ok_and(|file| attribute_equals(&file, "state", "active")),
        WatchdogDriver::Testing => false,
        #[cfg(test)]
        WatchdogDriver::Simulated { left_armed, .. } => left_armed,
    }
}

fn attribute_equals(file: &Stat, attribute: &str, wanted: &str) -> bool {
    let path = format!(
        "{}/{attribute}",
        sysfs(major(file.st_rdev), minor(file.st_rdev))
    );
    std::fs::read_to_string(path).is_ok_and(|value| value.trim() == wanted)
}

fn sysfs(major: u32, minor: u32) -> String {
    match (major, minor) {
        // The legacy device number of /dev/watchdog is an alias for the first device.
        (10, 130) => "/sys/class/watchdog/watchdog0".to_owned(),
        _ => format!("/sys/dev/char/{major}:{minor}"),
    }
}

fn write_all(file: &OwnedFd, bytes: &[u8]) -> Result<(), Errno> {
    loop {
        match write(file, bytes) {
            Err(Errno::INTR) => {}
            Err(e) => return Err(e),
            Ok(written) if written == bytes.len() => return Ok(()),
            Ok(_) => return Err(Errno::AGAIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unstoppable_device_is_detected_from_the_ioctl_result() {
        let knows = |can_be_stopped| syscalls::WatchdogFeatures {
            can_set_timeout: true,
            can_be_stopped,
        };
        assert_eq!(unstoppable(Ok(()), knows(true)), None);
        assert_eq!(
            unstoppable(Ok(()), knows(false)),
            None,
            "closing it is enough"
        );
        assert_eq!(
            unstoppable(Err(Errno::BUSY), knows(true)),
            Some("its driver was loaded with nowayout")
        );
        assert_eq!(
            unstoppable(Err(Errno::OPNOTSUPP), knows(true)),
            None,
            "magic close is still available"
        );
        assert_eq!(
            unstoppable(Err(Errno::OPNOTSUPP), knows(false)),
            Some("its driver does not support magic close")
        );
    }

    #[test]
    fn sysfs_is_queried_by_device_number() {
        assert_eq!(sysfs(10, 130), "/sys/class/watchdog/watchdog0");
        assert_eq!(sysfs(247, 1), "/sys/dev/char/247:1");
        for none in ["/dev/null", "/no/such/watchdog"] {
            assert!(
                !is_running(&WatchdogOptions {
                    device: none.into(),
                    ..WatchdogOptions::default()
                }),
                "{none}"
            );
        }
    }
}
