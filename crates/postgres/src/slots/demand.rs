//! Raises the parameters that the slots on disk require. PostgreSQL does not start with more slots
//! than `max_replication_slots`, nor, before version 19, with a logical slot and `wal_level` below
//! `logical`. If an operator lowers these parameters, all nodes could be down after a restart.
//! pgherd therefore starts PostgreSQL with the values that its slots need, and reports a pending
//! restart.

use super::state_file;
use crate::server::control_data::major_version;
use crate::server::files::readable_entries;
use pgherd_types::{Error, err};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// From this version on `wal_level = replica` is enough, because PostgreSQL writes more WAL as long
/// as there is a logical slot.
const LOGICAL_WITH_REPLICA_SINCE: u32 = 19;

/// Raises the parameters that are too low for the slots in this data directory, and returns a
/// warning for each.
pub(crate) fn raise(dir: &Path, parameters: &mut BTreeMap<String, String>) -> Vec<Error> {
    let mut warnings = Vec::new();
    let (count, logical) = found(dir);
    let needs_level = major_version(dir).is_none_or(|version| version < LOGICAL_WITH_REPLICA_SINCE)
        && parameters
            .get("wal_level")
            .is_some_and(|level| level != "logical");
    if needs_level && let Some(slot) = logical {
        parameters.insert("wal_level".to_owned(), "logical".to_owned());
        warnings.push(err!(
            "keeping wal_level at logical, because PostgreSQL would not start while a logical \
             replication slot exists ({slot})",
            hint = "drop the logical slots first"
        ));
    }
    let max_slots = parameters
        .get("max_replication_slots")
        .and_then(|text| text.parse::<usize>().ok());
    if max_slots.is_some_and(|max| max < count) {
        parameters.insert("max_replication_slots".to_owned(), count.to_string());
        warnings.push(err!(
            "setting max_replication_slots to {count} instead of the configured value, because \
             PostgreSQL would not start with {count} replication slots",
            hint = "drop slots before lowering it"
        ));
    }
    warnings
}

/// The number of slots, and the name of a logical one.
fn found(dir: &Path) -> (usize, Option<String>) {
    let (mut count, mut logical) = (0, None);
    for slot in readable_entries(dir.join("pg_replslot")) {
        let name = slot.file_name().to_string_lossy().into_owned();
        // PostgreSQL itself removes a slot that it was creating or dropping when it died.
        let Ok(state) = fs::read(slot.path().join("state")) else {
            continue;
        };
        let is_permanent = !name.ends_with(".tmp") && state_file::is_kept(&state);
        if !is_permanent {
            continue;
        }
        count += 1;
        if logical.is_none() && state_file::is_logical(&state) {
            logical = Some(name);
        }
    }
    (count, logical)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_slots(slots: &[(&str, u32, u32)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, database, persistency) in slots {
            let place = dir.path().join("pg_replslot").join(name);
            fs::create_dir_all(&place).unwrap();
            let mut state = state_file::tests::state(name, 5);
            state[80..84].copy_from_slice(&database.to_ne_bytes());
            state[84..88].copy_from_slice(&persistency.to_ne_bytes());
            fs::write(place.join("state"), state).unwrap();
        }
        dir
    }

    #[test]
    fn a_server_starts_with_the_parameters_its_slots_need() {
        let raised = |slots: &[(&str, u32, u32)], level: &str, most: &str| {
            let dir = with_slots(slots);
            let given = [("wal_level", level), ("max_replication_slots", most)];
            let mut parameters = given
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into();
            let warnings = raise(dir.path(), &mut parameters).len();
            (
                parameters["wal_level"].clone(),
                parameters["max_replication_slots"].clone(),
                warnings,
            )
        };
        let is = |level: &str, most: &str, warnings| (level.to_owned(), most.to_owned(), warnings);
        assert_eq!(raised(&[], "replica", "4"), is("replica", "4", 0));
        assert_eq!(
            raised(&[("a", 0, 0), ("b", 0, 0)], "replica", "4"),
            is("replica", "4", 0)
        );
        assert_eq!(
            raised(&[("a", 0, 0), ("cdc", 5, 0)], "replica", "4"),
            is("logical", "4", 1)
        );
        assert_eq!(
            raised(&[("cdc", 5, 0)], "logical", "4"),
            is("logical", "4", 0)
        );
        assert_eq!(
            raised(&[("cdc", 5, 1), ("cdc.tmp", 5, 0)], "replica", "0"),
            is("replica", "0", 0),
            "the slot is not persistent"
        );
        assert_eq!(
            raised(&[("a", 0, 0), ("b", 0, 0), ("c", 0, 0)], "replica", "2"),
            is("replica", "3", 1)
        );
    }

    #[test]
    fn from_postgresql_19_on_logical_slots_need_no_higher_wal_level() {
        for (version, level) in [("18", "logical"), ("19", "replica")] {
            let dir = with_slots(&[("cdc", 5, 0)]);
            fs::write(dir.path().join("PG_VERSION"), format!("{version}\n")).unwrap();
            let mut parameters = [("wal_level".to_owned(), "replica".to_owned())].into();
            raise(dir.path(), &mut parameters);
            assert_eq!(parameters["wal_level"], level, "{version}");
        }
    }
}
