//! The state of the file systems that PostgreSQL writes to.

use crate::Instant;

/// What PostgreSQL stores on a file system.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DiskUse {
    /// The data directory, including WAL unless that is on a separate file system.
    #[default]
    Data,
    /// Only WAL.
    Wal,
}

impl DiskUse {
    /// The label in metrics and events.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Wal => "wal",
        }
    }
    /// The name of the directory in messages.
    pub const fn directory(self) -> &'static str {
        match self {
            Self::Data => "the data directory",
            Self::Wal => "pg_wal",
        }
    }
}

/// Disk space of a file system.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// Free space is below the warning threshold.
    pub is_short: bool,
}

impl DiskSpace {
    /// Rounded down.
    pub fn free_percent(&self) -> u64 {
        percent(self.free_bytes, self.total_bytes)
    }
}

/// The inodes of a file system. Every file needs one.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Inodes {
    pub free: u64,
    pub total: u64,
    /// The number of free inodes is below the warning threshold.
    pub is_short: bool,
}

impl Inodes {
    /// Rounded down.
    pub fn free_percent(&self) -> u64 {
        percent(self.free, self.total)
    }
}

fn percent(part: u64, total: u64) -> u64 {
    let percent = u128::from(part) * 100 / u128::from(total.max(1));
    u64::try_from(percent).unwrap_or(100)
}

/// Why a write failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskError {
    /// The disk has no free space or inodes, or a quota is exceeded.
    pub is_full: bool,
    /// The error affects PostgreSQL too: the disk is full, read-only or faulty. Otherwise the cause
    /// may be specific to the agent's probe file.
    pub ends_writes: bool,
    /// The start of the current series of failed writes.
    pub since: Instant,
    pub text: String,
}

/// One file system.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Disk {
    pub holds: DiskUse,
    /// A write is blocked, and no write has completed since this time.
    pub unresponsive_from: Option<Instant>,
    pub error: Option<DiskError>,
    /// `None` until the first measurement.
    pub room: Option<DiskSpace>,
    /// Also `None` if the file system has no limit on inodes.
    pub inodes: Option<Inodes>,
    /// The size of the WAL segments, if `pg_wal` is on this file system.
    pub wal_bytes: Option<u64>,
}

impl Disk {
    /// Whether the last write failed for lack of disk space or inodes.
    pub fn is_full(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.is_full)
    }

    /// The most severe problem, if any: its kind for metrics and events, and a message.
    pub fn trouble(&self) -> Option<(DiskTrouble, String)> {
        let directory = self.holds.directory();
        if self.unresponsive_from.is_some() {
            let text = format!("writes to the disk of {directory} are stalled");
            return Some((DiskTrouble::Silent, text));
        }
        if let Some(error) = &self.error {
            let has_no_inodes = self.inodes.is_some_and(|inodes| inodes.free == 0);
            let (kind, what) = match error.is_full {
                true if has_no_inodes => (DiskTrouble::Full, "has no free inodes"),
                true => (DiskTrouble::Full, "is full"),
                false => (DiskTrouble::Failing, "is not writable"),
            };
            let text = format!("the disk of {directory} {what}: {}", error.text);
            return Some((kind, text));
        }
        let text = if let Some(room) = self.room.filter(|room| room.is_short) {
            let percent = room.free_percent();
            format!("the disk of {directory} is almost full: {percent}% free")
        } else {
            let percent = self.inodes.filter(|inodes| inodes.is_short)?.free_percent();
            format!("the disk of {directory} is almost out of inodes: {percent}% free")
        };
        Some((DiskTrouble::Short, text))
    }
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum DiskTrouble {
    /// Writes do not complete.
    Silent,
    /// Writes fail for lack of disk space or inodes.
    Full,
    /// Writes fail for another reason.
    Failing,
    /// Disk space or inodes are low.
    Short,
}

impl DiskTrouble {
    pub const ALL: [Self; 4] = [Self::Silent, Self::Full, Self::Failing, Self::Short];

    /// The label in metrics and events.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_severe_problem_is_reported() {
        let kind = |disk: &Disk| disk.trouble().map(|(kind, _)| kind);
        let room = |free_bytes| {
            Some(DiskSpace {
                free_bytes,
                total_bytes: 1000,
                is_short: free_bytes < 100,
            })
        };
        let mut disk = Disk {
            room: room(100),
            ..Disk::default()
        };
        assert_eq!(kind(&disk), None);
        disk.inodes = Some(Inodes {
            free: 30,
            total: 1000,
            is_short: true,
        });
        assert_eq!(
            disk.trouble().map(|(_, text)| text).as_deref(),
            Some("the disk of the data directory is almost out of inodes: 3% free")
        );
        disk.room = room(69);
        assert_eq!(
            disk.trouble().map(|(_, text)| text).as_deref(),
            Some("the disk of the data directory is almost full: 6% free")
        );
        disk.error = Some(DiskError {
            is_full: true,
            ends_writes: true,
            since: Instant::default(),
            text: "No space left on device".to_owned(),
        });
        assert_eq!(kind(&disk), Some(DiskTrouble::Full));
        disk.unresponsive_from = Some(Instant::default());
        assert_eq!(kind(&disk), Some(DiskTrouble::Silent));
    }
}
