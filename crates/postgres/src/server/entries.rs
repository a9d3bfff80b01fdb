//! Recognizes the files that PostgreSQL and pgherd create in a data directory. Every other file may
//! be the only copy of a key or a certificate, and is never removed.

use crate::settings::paths::{INSIDE, WAL_INSIDE};
use std::ffi::OsStr;
use std::path::Path;

/// The files of `slots/marks.rs`.
pub(crate) const UNCHECKED_MARK: &str = "pgherd_unchecked";
pub(crate) const AHEAD_MARK: &str = "pgherd_ahead";
/// See `server/slot_barrier.rs`.
pub(crate) const SLOT_BARRIER: &str = "xid-pgherd-checks-consumer";
/// A directory in `pg_wal`; see `operations/unarchived_wal.rs`.
pub(crate) const HELD_WAL: &str = "pgherd_unarchived";

/// PostgreSQL manual, "Database File Layout".
const DATA: [&str; 18] = [
    "PG_VERSION",
    "base",
    "global",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical",
    "pg_multixact",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_xact",
];
const UPGRADE_LOGS: &str = "pg_upgrade_output.d";
/// The probe of the disk checks.
const PROBE: &str = "pgsql_tmp.pgherd";
const RESERVE: &str = pgherd_disks::RESERVE_IN_DATA_DIR;
const RUNTIME: [&str; 23] = [
    // An interrupted restore of pgBackRest leaves these two.
    "backup.manifest",
    "backup.manifest.pgbackrest.tmp",
    "backup_label",
    "backup_label.old",
    "backup_manifest",
    CLUSTER_ID,
    "current_logfiles",
    DISABLED,
    DUPLICATE_MARKER,
    "lost+found",
    UPGRADE_LOGS,
    PROBE,
    RESERVE,
    "postmaster.opts",
    "postmaster.pid",
    "postmaster.pid.pgherd",
    "recovery.conf",
    "recovery.done",
    "recovery.signal",
    "standby.signal",
    "tablespace_map",
    "tablespace_map.old",
    UPGRADE_MARKER,
];
/// The files beside the relations in `global` and in the directory of a database.
const BESIDE_RELATIONS: [&str; 7] = [
    "PG_VERSION",
    "pg_control",
    "pg_control.old",
    "pg_control.pgbackrest.tmp",
    "pg_filenode.map",
    "pg_filenode.map.tmp",
    "pg_internal.init",
];
/// The files of the statistics system and of `pg_stat_statements`, without their last extension.
const STATISTICS: [&str; 5] = [
    "global",
    "pgss_query_texts",
    "pgstat",
    "pg_stat_statements",
    "pg_stat_statements.stat",
];
/// A relation has at most 32768 segments, and a process ID has at most seven digits. A date is longer.
const SUFFIX_DIGITS_MAX: usize = 7;
/// Backup tools keep prefetched segments and their archiving status in these directories.
const WAL_CACHES: [&str; 4] = [".wal-e", ".wal-g", "pbk_prefetch", "walg_data"];
const TEMPORARY_PREFIX: &str = "pgsql_tmp";

/// See `data_dir/cluster_id.rs`.
pub(crate) const CLUSTER_ID: &str = "pgherd.cluster_id";
/// See `data_dir/disabled.rs`.
pub(crate) const DISABLED: &str = "pgherd.disabled.json";
/// See `data_dir/duplicate_marker.rs`.
pub(crate) const DUPLICATE_MARKER: &str = "pgherd.duplicate_timeline";
/// Describes the last major upgrade of the cluster (`upgrade/archive.rs`).
pub(crate) const UPGRADE_MARKER: &str = "pgherd.upgrade.json";

/// An entry at the top of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    /// The databases, their WAL and the transaction status.
    Data,
    /// Describes one run of the server, one backup or one operation of pgherd.
    Runtime,
    /// Configuration files, certificates, logs, the files of extensions, and anything else.
    Other,
}

impl Entry {
    pub fn of(name: &OsStr) -> Self {
        let name = name.to_str().unwrap_or_default();
        let port = name.strip_prefix(".s.PGSQL.");
        let is_socket = port.is_some_and(|it| is_number(it.trim_end_matches(".lock")));
        if DATA.contains(&name) {
            Self::Data
        } else if RUNTIME.contains(&name) || is_staged(name) || is_socket {
            Self::Runtime
        } else {
            Self::Other
        }
    }
}

/// Is this a data file or a runtime file? The path is relative to the data directory.
pub(crate) fn is_server_file(path: &Path) -> bool {
    let names: Vec<_> = path.iter().map(|it| it.to_str().unwrap_or("?")).collect();
    match names.as_slice() {
        ["pg_wal", PROBE | RESERVE] | ["pg_tblspc", _, PROBE] => true,
        ["pg_tblspc", _, name] => is_staged(name),
        ["base", inner @ ..] => is_in_tablespace(inner),
        ["pg_tblspc", _, version, inner @ ..] => {
            (version.starts_with("PG_") || version.starts_with(INSIDE)) && is_in_tablespace(inner)
        }
        ["pg_tblspc", link] => is_number(link),
        ["global", name] => is_database_file(name),
        ["pg_wal", name, ..] if WAL_CACHES.contains(name) || is_staged(name) => true,
        ["pg_wal", HELD_WAL, name] => is_wal(name.as_ref()),
        ["pg_wal", "archive_status", name] => {
            stem(name, &["ready", "done"]).is_some_and(|it| is_wal(it.as_ref()))
        }
        ["pg_wal", "summaries", name] => {
            stem(name, &["summary"]).is_some_and(|it| it == "temp" || is_hex(it, 40))
        }
        ["pg_wal", name] => is_wal(name.as_ref()),
        ["pg_multixact", "members" | "offsets", name]
        | [
            "pg_commit_ts" | "pg_notify" | "pg_serial" | "pg_subtrans" | "pg_xact",
            name,
        ] => has_hex_parts(name, &[&[4], &[5], &[6], &[15]]),
        ["pg_twophase", name] => has_hex_parts(name, &[&[8], &[16]]),
        ["pg_snapshots", name] => {
            let parts = name.strip_suffix(".tmp").unwrap_or(name).rsplit_once('-');
            parts.is_some_and(|(id, count)| has_hex_parts(id, &[&[8, 8]]) && is_number(count))
        }
        ["pg_dynshmem", name] => name.strip_prefix("mmap.").is_some_and(is_number),
        ["pg_logical", "mappings", name] => name.strip_prefix("map-").is_some_and(|rest| {
            rest.bytes()
                .all(|it| it.is_ascii_hexdigit() || b"-_".contains(&it))
        }),
        ["pg_logical", "snapshots", name] => name.split_once(".snap").is_some_and(|(lsn, rest)| {
            lsn.split('-').all(|part| is_hex(part, part.len()))
                && (rest.is_empty() || rest.ends_with(".tmp"))
        }),
        [
            "pg_logical",
            "replorigin_checkpoint" | "replorigin_checkpoint.tmp",
        ] => true,
        ["pg_replslot", _, name] => {
            [
                "state",
                "state.tmp",
                UNCHECKED_MARK,
                AHEAD_MARK,
                SLOT_BARRIER,
            ]
            .contains(name)
                || (name.starts_with("xid-") && has_extension(name, &["spill"]))
        }
        ["pg_stat" | "pg_stat_tmp", name] => {
            let stem = stem(name, &["stat", "tmp"]).unwrap_or_default();
            STATISTICS.contains(&stem) || stem.strip_prefix("db_").is_some_and(is_number)
        }
        ["logrotate" | "promote"] => true,
        [name] => Entry::of(name.as_ref()) != Entry::Other,
        // pg_upgrade creates one directory per run, such as `20260101T120000.123`.
        [UPGRADE_LOGS, run, _, ..] => run.len() == 19 && run.split(['T', '.']).all(is_number),
        [first, ..] => is_staged(first),
        [] => false,
    }
}

/// Is this pgherd's work in progress? A replaced directory is not: it remains only if it contains
/// unrecognized files.
pub(crate) fn is_staged(name: &str) -> bool {
    let word = name.strip_prefix(WAL_INSIDE).or(name.strip_prefix(INSIDE));
    word.is_some_and(|it| !it.starts_with("old"))
}

/// The name without its extension, if that is one of `extensions`.
fn stem<'a>(name: &'a str, extensions: &[&str]) -> Option<&'a str> {
    let (stem, extension) = name.rsplit_once('.')?;
    extensions.contains(&extension).then_some(stem)
}

fn has_extension(name: &str, extensions: &[&str]) -> bool {
    stem(name, extensions).is_some()
}

/// PostgreSQL writes hexadecimal numbers in upper case.
fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits
        && text
            .bytes()
            .all(|it| matches!(it, b'0'..=b'9' | b'A'..=b'F'))
}

/// Whether the name consists of hexadecimal numbers, separated by hyphens, with one of these lists
/// of lengths.
fn has_hex_parts(name: &str, forms: &[&[usize]]) -> bool {
    let lengths: Vec<_> = name.split('-').map(str::len).collect();
    forms.contains(&lengths.as_slice()) && name.split('-').all(|part| is_hex(part, part.len()))
}

fn is_in_tablespace(names: &[&str]) -> bool {
    match names {
        [TEMPORARY_PREFIX, name, ..] => name.starts_with(TEMPORARY_PREFIX),
        [database, name] => is_number(database) && is_database_file(name),
        _ => false,
    }
}

/// A relation file is named like `16384`, `16384_fsm.1` or, if it is temporary, `t3_16384`.
fn is_database_file(name: &str) -> bool {
    let without_segment = name
        .rsplit_once('.')
        .filter(|(_, number)| is_number(number) && number.len() <= SUFFIX_DIGITS_MAX)
        .map_or(name, |(name, _)| name);
    let node = ["_fsm", "_vm", "_init"]
        .iter()
        .find_map(|fork| without_segment.strip_suffix(fork))
        .unwrap_or(without_segment);
    let temporary = node.strip_prefix('t').and_then(|it| it.split_once('_'));
    is_number(node)
        || temporary.is_some_and(|(backend, node)| is_number(backend) && is_number(node))
        || BESIDE_RELATIONS.contains(&name)
        || without_segment == "pg_internal.init"
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Is this the name of a backup tool's cache in `pg_wal`?
pub(crate) fn is_wal_cache(name: &OsStr) -> bool {
    WAL_CACHES.iter().any(|it| name == *it)
}

/// Is this the name of a file or directory that PostgreSQL creates in `pg_wal`?
pub fn is_wal(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_segment_or_history = match name.split('.').collect::<Vec<_>>()[..] {
        [segment] | [segment, "partial"] => is_hex(segment, 24),
        [segment, offset, "backup"] => is_hex(segment, 24) && is_hex(offset, 8),
        [timeline, "history"] => is_hex(timeline, 8),
        _ => false,
    };
    let known = [
        "archive_status",
        "summaries",
        "RECOVERYXLOG",
        "RECOVERYHISTORY",
    ];
    is_segment_or_history
        || known.contains(&&*name)
        || name.strip_prefix("xlogtemp.").is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_belong_to_postgresql() {
        let entry = |name: &str| Entry::of(name.as_ref());
        for name in ["PG_VERSION", "base", "global", "pg_wal", "pg_xact"] {
            assert_eq!(entry(name), Entry::Data, "{name}");
        }
        for name in [
            "postmaster.opts",
            "backup_label.old",
            "standby.signal",
            ".pgherd.upgrade",
            ".s.PGSQL.5432.lock",
            "pg_upgrade_output.d",
        ] {
            assert_eq!(entry(name), Entry::Runtime, "{name}");
        }
        for name in [
            "pg_ssl",
            "pg_tde",
            "pg_log",
            "pg_wal_archive",
            "pg_hba.conf",
            "postgresql.auto.conf",
            "postmaster.log",
            "backup_label_notes",
            "base.conf",
            "server.key",
            ".pgpass",
            ".pgherd.old.20260101T000000Z",
            "pgsql_tmp.txt",
            ".s.PGSQL.notes",
        ] {
            assert_eq!(entry(name), Entry::Other, "{name}");
        }
    }

    #[test]
    fn foreign_files_in_the_directories_of_postgresql_are_not_recognized() {
        for path in [
            "base/5/16384",
            "base/5/16384.12",
            "base/5/16384_vm",
            "base/5/16384_fsm.1",
            "base/5/t3_16384_init",
            "base/5/PG_VERSION",
            "base/5/pg_internal.init.4711",
            "base/pgsql_tmp/pgsql_tmp7.0.fileset/i1of2.p0.0",
            "global/pg_control",
            "global/1262",
            "pg_tblspc/16400",
            "pg_tblspc/16400/PG_15_202209061/5/16401",
            "pg_wal",
            "pg_wal/archive_status/000000010000000000000001.done",
            "pg_wal/archive_status/00000002.history.ready",
            "pg_wal/summaries/0000000100000000010000280000000001000100.summary",
            "pg_wal/pgsql_tmp.pgherd",
            "pg_wal/.pgherd.wal.clone/000000010000000000000001",
            "pg_upgrade_output.d/20260101T120000.123/log/pg_upgrade_server.log",
            "pg_replslot/n2/state",
            "pg_replslot/cdc/pgherd_ahead",
            "pg_replslot/cdc/pgherd_unchecked",
            "pg_xact/000A",
            "pg_multixact/members/0000",
            "pg_snapshots/00000003-0000001B-1",
            "pg_logical/snapshots/0-3000028.snap",
            "pg_logical/replorigin_checkpoint",
            "pg_stat/pg_stat_statements.stat",
            "pg_stat/pgstat.stat",
            "pg_stat_tmp/db_5.stat",
            "pg_twophase/000002E5",
            "pg_logical/mappings/map-5-4eb-0_3000028-2e5-2e6",
            "pg_replslot/cdc/xid-741-lsn-0-3000000.spill",
            "logrotate",
        ] {
            assert!(is_server_file(Path::new(path)), "{path}");
        }
        for path in [
            "base",
            "base/5",
            "base/pgsql_tmp",
            "base/5/16384.bak",
            "base/5/pg_tde.map",
            "base/5.saved/16384",
            "global/notes.txt",
            "global/keys/1",
            "pg_tblspc/README",
            "pg_wal/dump.sql",
            "pg_wal/archive_status/notes",
            "pg_wal/archive_status/migration.done",
            "pg_wal/summaries/audit.summary",
            "pg_wal/000000010000000000000001.before_repair.backup",
            "pg_wal/lost+found/#12",
            "pg_wal/backup_label",
            "pg_wal/.pgherd.wal.old.20260101T000000Z/archive_status/notes",
            "pg_tblspc/16400/saved/5/16401",
            "pg_tblspc/16400/backup_manifest",
            "pg_replslot/n2/state.saved",
            "pg_xact/bad",
            "pg_xact/0000-20261227",
            "pg_multixact/members/0000-1",
            "pg_snapshots/20261227",
            "global/pg_control.20261227",
            "global/pg_control.1",
            "base/5/1259.20261227",
            "pg_stat/before_tuning.stat",
            "pg_stat_tmp/report.tmp",
            "pg_wal/xlogtemp.notes",
            "pg_logical/mappings/map-notes",
            "pg_logical/snapshots/saved.snap",
            "lost+found/#12",
            "pg_upgrade_output.d/notes.txt",
            "pg_upgrade_output.d/saved/notes.txt",
            "pg_xact/0000.before_repair",
            "pg_logical/notes.txt",
            "pg_stat/export.csv",
            "logrotate/pg.conf",
            "pg_ssl/server.key",
        ] {
            assert!(!is_server_file(Path::new(path)), "{path}");
        }
    }

    #[test]
    fn wal_file_names_are_recognized() {
        for name in [
            "000000010000000000000001",
            "000000010000000000000001.partial",
            "000000010000000000000001.00000028.backup",
            "00000002.history",
            "archive_status",
            "summaries",
            "xlogtemp.123",
            "RECOVERYXLOG",
        ] {
            assert!(is_wal(OsStr::new(name)), "{name}");
        }
        for name in [
            "lost+found",
            "PG_15_202209061",
            "README",
            "00000002",
            "0000000100000000000000xy",
            "notes.history",
        ] {
            assert!(!is_wal(OsStr::new(name)), "{name}");
        }
    }
}
