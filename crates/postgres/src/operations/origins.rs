//! Raises the limit for replication origins if it is too low. An origin is the position up to which
//! a subscription of this server has read its publisher's WAL. PostgreSQL reads the origins from a
//! file at its start, and panics if the limit is lower than their number. If an operator lowers the
//! limit, all nodes could be down after a restart. pgherd therefore starts PostgreSQL with a
//! sufficient limit, and logs a warning.

use crate::operations::shell;
use crate::server::Postgres;
use crate::server::control_data::major_version;
use pgherd_types::{Error, err};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The file with the origins in a data directory.
const FILE: &str = "pg_logical/replorigin_checkpoint";
const MAGIC: u32 = 0x1257_DADE;
const MAGIC_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
/// The size of an origin: a number, padded to 8 bytes, and a position.
const ORIGIN_BYTES: usize = 16;

/// Up to version 17 this parameter limits the origins, too.
const LIMIT_OF_SLOTS: &str = "max_replication_slots";
const OWN_LIMIT: &str = "max_active_replication_origins";
const HAS_OWN_LIMIT: u32 = 18;

/// Raises the limit to the number of origins in this data directory, and returns a warning.
pub(crate) fn raise(
    server: &Postgres,
    dir: &Path,
    parameters: &mut BTreeMap<String, String>,
) -> Option<Error> {
    let needed = fs::read(dir.join(FILE))
        .ok()
        .and_then(|content| count(&content))
        .filter(|count| *count > 0)?;
    let limit = if major_version(dir)? >= HAS_OWN_LIMIT {
        OWN_LIMIT
    } else {
        LIMIT_OF_SLOTS
    };
    let configured = match parameters.get(limit) {
        Some(value) => value.clone(),
        None => shell::setting_in(server, dir, limit).ok()?,
    };
    if configured.parse::<usize>().ok()? >= needed {
        return None;
    }
    parameters.insert(limit.to_owned(), needed.to_string());
    Some(err!(
        "setting {limit} to {needed} instead of the configured {configured}, because PostgreSQL \
         would not start with {needed} replication origins",
        hint = "drop subscriptions before lowering it"
    ))
}

/// The number of origins in a file; `None` if its format is unknown.
fn count(content: &[u8]) -> Option<usize> {
    let (magic, rest) = content.split_first_chunk::<MAGIC_BYTES>()?;
    let origins_bytes = rest.len().checked_sub(CHECKSUM_BYTES)?;
    let is_known = u32::from_ne_bytes(*magic) == MAGIC && origins_bytes % ORIGIN_BYTES == 0;
    is_known.then_some(origins_bytes / ORIGIN_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_counted_only_in_files_of_a_known_format() {
        let file = |magic: u32, bytes: usize| [&magic.to_ne_bytes()[..], &vec![0; bytes]].concat();
        assert_eq!(count(&file(MAGIC, 4)), Some(0));
        assert_eq!(count(&file(MAGIC, 3 * 16 + 4)), Some(3));
        for other in [
            file(MAGIC, 3 * 16 + 5),
            file(MAGIC, 3),
            file(7, 20),
            Vec::new(),
        ] {
            assert_eq!(count(&other), None);
        }
    }
}
