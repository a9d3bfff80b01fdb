//! Recognizes the files that PostgreSQL creates in a data directory.

use std::ffi::OsStr;

/// Is this the name of a file or directory that PostgreSQL creates in `pg_wal`?
pub(crate) fn is_wal(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let begins_with_number = |digits: usize| {
        name.get(..digits)
            .is_some_and(|number| number.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    let is_segment = begins_with_number(24)
        && (name.len() == 24 || name.ends_with(".partial") || name.ends_with(".backup"));
    let is_history = begins_with_number(8) && name.len() == 16 && name.ends_with(".history");
    let known = [
        "archive_status",
        "summaries",
        "RECOVERYXLOG",
        "RECOVERYHISTORY",
    ];
    is_segment || is_history || known.contains(&&*name) || name.starts_with("xlogtemp.")
}

#[cfg(test)]
mod tests {
    use super::*;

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
