//! Accesses some fields of a slot's `state` file. PostgreSQL 11 to 18 have them at the same offsets.
//! pgherd does not use a file with another format.

use pgherd_types::{Lsn, Result, bail};

const MAGIC: u32 = 0x0105_1CA1;
/// Magic, checksum, version and length come first, then the slot's name.
const NAME: std::ops::Range<usize> = 16..80;
const DATABASE: usize = 80;
const PERSISTENCY: usize = 84;
const RESTART_LSN: usize = 96;
const SHORTEST: usize = 160;
/// The checksum covers the rest of the file.
const CHECKSUM: std::ops::Range<usize> = 4..8;
const VERSION: usize = 8;
/// The format of PostgreSQL 17 and 18, which adds the following two flags.
const VERSION_WITH_FAILOVER: u32 = 5;
const SYNCED: usize = 193;
const FAILOVER: usize = 194;

/// The oldest WAL that the slot needs, if this is the state of the slot of this name.
pub fn restart_lsn(state: &[u8], name: &str) -> Result<Lsn> {
    match retained_from(state, name)? {
        None => bail!("it retains no WAL (it is incomplete or was invalidated)"),
        Some(at) => Ok(at),
    }
}

/// Like `restart_lsn`, but `None` if the slot retains no WAL.
pub(crate) fn retained_from(state: &[u8], name: &str) -> Result<Option<Lsn>> {
    let length = number(state, 12).and_then(|length| usize::try_from(length).ok());
    let is_known_format = number(state, 0) == Some(MAGIC)
        && state.len() >= SHORTEST
        && length.is_some_and(|length| length + NAME.start == state.len());
    let name_in_file = state
        .get(NAME)
        .map(|field| field.split(|byte| *byte == 0).next().unwrap_or_default());
    if !is_known_format || name_in_file != Some(name.as_bytes()) {
        bail!("its state file has an unrecognized format");
    }
    let bytes: [u8; 8] = state[RESTART_LSN..RESTART_LSN + 8]
        .try_into()
        .map_err(|_| "too short".to_owned())?;
    Ok(Some(Lsn(u64::from_ne_bytes(bytes))).filter(|at| !at.is_zero()))
}

/// Adapts the state of a failover slot to a standby. PostgreSQL advances only a copy with both flags,
/// and the agent only one with neither.
pub(crate) fn adapt_to_standby(state: &mut [u8], is_synchronized: bool) {
    if number(state, VERSION) == Some(VERSION_WITH_FAILOVER) && state.len() > FAILOVER {
        let flag = u8::from(is_synchronized && state[FAILOVER] == 1);
        (state[SYNCED], state[FAILOVER]) = (flag, flag);
        let checksum = crc32c::crc32c(&state[CHECKSUM.end..]);
        state[CHECKSUM].copy_from_slice(&checksum.to_ne_bytes());
    }
}

fn number(state: &[u8], at: usize) -> Option<u32> {
    state
        .get(at..at + 4)?
        .try_into()
        .ok()
        .map(u32::from_ne_bytes)
}

/// Is this the state of a persistent slot, which exists after a restart of the server?
pub(crate) fn is_kept(state: &[u8]) -> bool {
    number(state, 0) == Some(MAGIC) && number(state, PERSISTENCY) == Some(0)
}

/// Is this the state of a logical slot? Only these belong to a database.
pub fn is_logical(state: &[u8]) -> bool {
    number(state, DATABASE).is_some_and(|database| database != 0)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn state(name: &str, restart: u64) -> Vec<u8> {
        let mut bytes = vec![0; 200];
        bytes[..4].copy_from_slice(&MAGIC.to_ne_bytes());
        bytes[8..12].copy_from_slice(&3_u32.to_ne_bytes());
        bytes[12..16].copy_from_slice(&184_u32.to_ne_bytes());
        bytes[16..16 + name.len()].copy_from_slice(name.as_bytes());
        bytes[96..104].copy_from_slice(&restart.to_ne_bytes());
        bytes
    }

    #[test]
    fn only_a_valid_state_file_is_parsed() {
        assert_eq!(
            restart_lsn(&state("cdc", 0x0300_0028), "cdc"),
            Ok(Lsn(0x0300_0028))
        );
        assert!(
            restart_lsn(&state("cdc", 0), "cdc")
                .unwrap_err()
                .to_string()
                .contains("invalidated")
        );
        for other in [
            state("cdcx", 5),
            state("cd", 5),
            vec![0; 200],
            state("cdc", 5)[..150].to_vec(),
            Vec::new(),
        ] {
            assert!(
                restart_lsn(&other, "cdc")
                    .unwrap_err()
                    .to_string()
                    .contains("state file")
            );
        }
    }
}
