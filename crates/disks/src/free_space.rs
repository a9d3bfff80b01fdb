//! The disk space that an unprivileged user can still allocate.

use std::io;
use std::path::Path;

/// The free bytes of the file system of this path.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let file_system = rustix::fs::statvfs(path)?;
    Ok(file_system.f_bavail.saturating_mul(file_system.f_frsize))
}
