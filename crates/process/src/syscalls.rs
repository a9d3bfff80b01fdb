//! The system calls for which no library has a safe wrapper: the ioctls of the watchdog interface
//! (`linux/watchdog.h`), and file leases. This module contains pgherd's only `unsafe` code.
//!
//! The ioctls are sound because the opcodes are derived from the argument type (`read::<T>`,
//! `read_write::<T>`), so the kernel reads and writes exactly one `T`; every bit pattern is a valid
//! value of these types; and a file that is not a watchdog device returns `ENOTTY`.
#![allow(unsafe_code)]

use rustix::io::Errno;
use rustix::ioctl::{Getter, Opcode, Updater, ioctl, opcode};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

/// `struct watchdog_info`.
#[repr(C)]
struct Info {
    options: u32,
    _firmware_version: u32,
    _identity: [u8; 32],
}

const GET_SUPPORT: Opcode = opcode::read::<Info>(b'W', 0);
const SET_OPTIONS: Opcode = opcode::read::<i32>(b'W', 4);
const SET_TIMEOUT: Opcode = opcode::read_write::<i32>(b'W', 6);
const GET_TIMEOUT: Opcode = opcode::read::<i32>(b'W', 7);
/// `WDIOS_DISABLECARD`.
const STOP: i32 = 1;
/// `WDIOF_SETTIMEOUT`.
const CAN_SET_TIMEOUT: u32 = 0x80;
/// `WDIOF_MAGICCLOSE`.
const CAN_BE_STOPPED: u32 = 0x100;

#[derive(Copy, Clone, Debug)]
pub struct WatchdogFeatures {
    pub can_set_timeout: bool,
    /// The driver supports magic close.
    pub can_be_stopped: bool,
}

pub fn watchdog_features(device: &OwnedFd) -> Result<WatchdogFeatures, Errno> {
    // SAFETY: WDIOC_GETSUPPORT writes one `struct watchdog_info`; see the module
    let info = unsafe { ioctl(device, Getter::<GET_SUPPORT, Info>::new()) }?;
    Ok(WatchdogFeatures {
        can_set_timeout: info.options & CAN_SET_TIMEOUT != 0,
        can_be_stopped: info.options & CAN_BE_STOPPED != 0,
    })
}

/// Stops the timer. `BUSY` means that the driver was loaded with `nowayout`. Other errors mean that
/// the driver supports only magic close.
pub fn stop_watchdog(device: &OwnedFd) -> Result<(), Errno> {
    let mut options = STOP;
    // SAFETY: WDIOC_SETOPTIONS reads one `int`; see the module
    unsafe { ioctl(device, Updater::<SET_OPTIONS, i32>::new(&mut options)) }
}

pub fn set_watchdog_timeout(device: &OwnedFd, seconds: u64) -> Result<(), Errno> {
    let mut seconds = i32::try_from(seconds).map_err(|_| Errno::INVAL)?;
    // SAFETY: WDIOC_SETTIMEOUT reads and writes one `int`; see the module
    unsafe { ioctl(device, Updater::<SET_TIMEOUT, i32>::new(&mut seconds)) }
}

pub fn watchdog_timeout(device: &OwnedFd) -> Result<u64, Errno> {
    // SAFETY: WDIOC_GETTIMEOUT writes one `int`; see the module
    let seconds = unsafe { ioctl(device, Getter::<GET_TIMEOUT, i32>::new()) }?;
    u64::try_from(seconds).map_err(|_| Errno::INVAL)
}

/// Until `file` is closed, every attempt to open it waits, for at most `fs.lease-break-time`, or fails
/// with `O_NONBLOCK`. The first attempt sends `SIGIO` to this process, which must handle that signal.
pub fn lease(file: &File) -> io::Result<()> {
    // SAFETY: F_SETLEASE takes an `int` by value, and accesses no memory
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(any(
        target_arch = "x86_64",
        target_arch = "aarch64",
        target_arch = "riscv64"
    ))]
    fn opcodes_are_those_of_the_kernels_header() {
        assert_eq!((GET_SUPPORT, SET_OPTIONS), (0x8028_5700, 0x8004_5704));
        assert_eq!((SET_TIMEOUT, GET_TIMEOUT), (0xC004_5706, 0x8004_5707));
    }

    #[test]
    fn other_files_return_enotty() {
        let file: OwnedFd = std::fs::OpenOptions::new()
            .write(true)
            .open("/dev/null")
            .unwrap()
            .into();
        assert_eq!(watchdog_features(&file).err(), Some(Errno::NOTTY));
        assert_eq!(stop_watchdog(&file), Err(Errno::NOTTY));
        assert_eq!(set_watchdog_timeout(&file, 5), Err(Errno::NOTTY));
        assert_eq!(watchdog_timeout(&file), Err(Errno::NOTTY));
    }
}
