//! In failsafe mode, a member that acknowledges a primary without the DCS must not take over for
//! some time. This file preserves the acknowledgement across an agent restart. Without it, the
//! agent would have to wait until any acknowledgement that it might have given has expired.

use parking_lot::Mutex;
use pgherd_kernel::{FailsafeAck, FailsafeAcks};
use pgherd_state_file::{StateFile, names};
use pgherd_types::{Instant, MemberName};
use std::fs;
use std::io::Result;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// One line: the boot ID and the time since which acknowledgements are known, followed by the time,
/// duration and recipient of the last acknowledgement, if any. Times are in milliseconds on the
/// boot-time clock.
#[derive(Clone, Debug)]
pub struct FailsafeRecord {
    file: StateFile,
    /// The time of the last acknowledgement written. Threads may write concurrently, and an older
    /// acknowledgement must not replace a newer one.
    written: Arc<Mutex<Instant>>,
}

impl FailsafeRecord {
    pub fn new(state_dir: &Path) -> Self {
        Self {
            // The record must outlive this process, not this boot.
            file: StateFile::unsynced(state_dir.join(names::FAILSAFE_ACKNOWLEDGEMENTS)),
            written: Arc::default(),
        }
    }

    /// The acknowledgements recorded by a previous agent since boot.
    pub fn read(&self) -> Option<FailsafeAcks> {
        let text = fs::read_to_string(self.file.path()).ok()?;
        let mut words = text.strip_suffix('\n')?.splitn(5, ' ');
        if words.next()? != pgherd_clock::boot_id() {
            return None;
        }
        let known_since = Instant::from_millis(words.next()?.parse().ok()?);
        let Some(at) = words.next() else {
            return Some(FailsafeAcks {
                known_since,
                last: None,
            });
        };
        let (at, lasts) = (
            Instant::from_millis(at.parse().ok()?),
            Duration::from_millis(words.next()?.parse().ok()?),
        );
        Some(FailsafeAcks {
            known_since,
            last: Some(FailsafeAck {
                to: MemberName::from(words.next()?),
                at,
                lasts,
            }),
        })
    }

    /// Writes the record, or removes it if the write fails. An error means that a stale record
    /// remains.
    pub fn write(&self, failsafe_acks: &FailsafeAcks) -> Result<()> {
        let mut written = self.written.lock();
        let made_at = failsafe_acks
            .last
            .as_ref()
            .map(|ack| ack.at)
            .unwrap_or_default();
        if made_at < *written {
            return Ok(());
        }
        self.replace(failsafe_acks).or_else(|e| {
            let path = self.file.path().display();
            log::warn!(
                "could not write {path}: {e}; after a restart, this node may have to wait one \
                 ttl before it can become the leader"
            );
            self.file.remove()
        })?;
        *written = made_at;
        Ok(())
    }

    fn replace(&self, FailsafeAcks { known_since, last }: &FailsafeAcks) -> Result<()> {
        let last = last
            .as_ref()
            .map_or_else(String::new, |FailsafeAck { to, at, lasts }| {
                format!(" {} {} {to}", at.as_millis(), lasts.as_millis())
            });
        self.file.write(format!(
            "{} {}{last}\n",
            pgherd_clock::boot_id(),
            known_since.as_millis()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_survive_an_agent_restart_within_one_boot() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let record = FailsafeRecord::new(dir);
        assert_eq!(record.read(), None);
        let acknowledged = |ms| {
            let ack = |ms| FailsafeAck {
                to: "node b".into(),
                at: Instant::from_millis(ms),
                lasts: Duration::from_secs(30),
            };
            FailsafeAcks {
                known_since: Instant::from_millis(70),
                last: Some(ms).filter(|ms| *ms > 0).map(ack),
            }
        };
        for ms in [0, 2000] {
            record.write(&acknowledged(ms)).unwrap();
            assert_eq!(record.read(), Some(acknowledged(ms)));
        }
        record.write(&acknowledged(1000)).unwrap();
        assert_eq!(
            record.read(),
            Some(acknowledged(2000)),
            "the newest acknowledgement is kept"
        );
        let boot = pgherd_clock::boot_id();
        for damaged in [
            "",
            "another-boot 1\n",
            &format!("{boot} 1"),
            &format!("{boot} 1 x 3 b\n"),
            &format!("{boot} 1 2 3\n"),
        ] {
            fs::write(dir.join("promises"), damaged).unwrap();
            assert_eq!(record.read(), None, "{damaged:?}");
        }
    }
}
