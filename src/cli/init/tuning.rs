//! The memory and WAL parameters of one machine. None of them must be equal on all members.

use std::path::Path;

const GB: u64 = 1024;

pub struct Tuning {
    pub memory_mb: u64,
    /// The size of the data directory's file system.
    pub volume_mb: Option<u64>,
}

impl Tuning {
    pub fn new(memory_mb: u64, data_dir: &Path) -> Self {
        let volume = data_dir
            .ancestors()
            .find_map(|it| rustix::fs::statvfs(it).ok());
        let volume_mb = volume.map(|it| it.f_blocks.saturating_mul(it.f_frsize) >> 20);
        Self {
            memory_mb,
            volume_mb,
        }
    }

    pub fn parameters(&self) -> [(&'static str, String); 6] {
        let memory = self.memory_mb;
        let wal_limit = self.volume_mb.map_or(u64::MAX, |it| (it / 10).max(128));
        let wal = (memory / 2).clamp(GB, 16 * GB).min(wal_limit);
        [
            ("shared_buffers", memory / 4),
            ("effective_cache_size", memory * 3 / 4),
            // A quarter of the memory covers 100 connections with three sorts each.
            ("work_mem", (memory / 1200).clamp(4, 256)),
            ("maintenance_work_mem", (memory / 16).min(GB)),
            ("max_wal_size", wal),
            ("min_wal_size", (wal / 8).max(80)),
        ]
        .map(|(name, mb)| (name, size(mb)))
    }

    /// The amount of memory for which these parameters were sized.
    pub fn memory_mb_of(parameters: &[(String, String)]) -> Option<u64> {
        let (_, value) = parameters
            .iter()
            .find(|(name, _)| name == "shared_buffers")?;
        Self::memory_mb_for(value)
    }

    pub fn memory_mb_for(shared_buffers: &str) -> Option<u64> {
        super::memory::size_mb(shared_buffers)?.checked_mul(4)
    }

    pub fn print(&self) {
        eprintln!(
            "These settings fit {} of memory (--memory); pgherd edit-config overrides them:",
            size(self.memory_mb)
        );
        for (name, value) in self.parameters() {
            eprintln!("    {name} = {value}");
        }
        eprintln!();
    }
}

fn size(mb: u64) -> String {
    match mb % GB {
        0 => format!("{}GB", mb / GB),
        _ => format!("{mb}MB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameters_follow_the_memory_and_the_volume() {
        let values = |memory_mb, volume_mb| {
            Tuning {
                memory_mb,
                volume_mb,
            }
            .parameters()
            .map(|(_, value)| value)
            .join(" ")
        };
        assert_eq!(values(24 * GB, None), "6GB 18GB 20MB 1GB 12GB 1536MB");
        assert_eq!(
            values(24 * GB, Some(20 * GB)),
            "6GB 18GB 20MB 1GB 2GB 256MB"
        );
        assert_eq!(values(512, Some(GB)), "128MB 384MB 4MB 32MB 128MB 80MB");
    }
}
