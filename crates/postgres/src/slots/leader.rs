//! Queries the leader about its slots, with the connection parameters and the role for pg_rewind.

use super::snapshots::Snapshot;
use crate::observe::rewind_source::Source;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::session::from_hex;
use crate::sql::slot_queries;
use crate::sql::slot_queries::SlotCopy;
use pgherd_types::{Decoding, LeaderSlots, Result, SlotComparison, Upstream, Xid, err};
use std::collections::BTreeMap;
use std::time::Duration;

const LEADER_QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries which rows the leader's slots retain. Blocks the thread.
pub(crate) fn query_slots(server: &Postgres, comparison: &SlotComparison) -> Outcome<LeaderSlots> {
    let source = Source::for_purpose(server, &comparison.leader, "slots")?;
    let output = source.psql(
        &slot_queries::marks_query(&comparison.through),
        LEADER_QUERY_TIMEOUT,
        &OperationControl::new(None),
    )?;
    let mut slots = LeaderSlots {
        leader: comparison.leader.member.clone(),
        ..LeaderSlots::default()
    };
    for (name, kind, xmin) in output.lines().filter_map(three) {
        let xmin = xmin.parse().ok().map(Xid);
        match (kind, xmin) {
            ("physical", xmin) if name == comparison.through => slots.through = Some(xmin),
            ("logical", Some(xmin)) => {
                let oldest = match slots.oldest_logical {
                    Some(oldest) if oldest.not_after(xmin) => oldest,
                    _ => xmin,
                };
                slots.oldest_logical = Some(oldest);
            }
            _ => {}
        }
    }
    Ok(slots)
}

/// The files of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotFiles {
    pub state: Vec<u8>,
    /// The snapshot with which decoding begins; `None` if it needs none.
    pub snapshot: Option<Snapshot>,
}

/// The files of these slots, or the reason why a slot cannot be copied.
pub(crate) fn files(
    server: &Postgres,
    from: &Upstream,
    slots: &BTreeMap<String, Decoding>,
    control: &OperationControl,
) -> Outcome<BTreeMap<String, Result<SlotFiles>>> {
    let source = Source::for_purpose(server, from, "slot-copy")?;
    let output = source.psql(
        &slot_queries::states_query(slots),
        LEADER_QUERY_TIMEOUT,
        control,
    )?;
    let found: BTreeMap<&str, (&str, &str)> = output
        .lines()
        .filter_map(three)
        .map(|(name, is_as_configured, files)| (name, (is_as_configured, files)))
        .collect();
    let files_of = |name: &String| match found.get(name.as_str()) {
        None => Err(err!("{} has no such slot", source.name)),
        Some(("t", files)) => {
            slot_files(files).ok_or_else(|| err!("could not read its state file"))
        }
        Some(_) => Err(err!(
            "its type, database or plugin differs on {}",
            source.name
        )),
    };
    Ok(slots
        .keys()
        .map(|name| (name.clone(), files_of(name)))
        .collect())
}

/// Reads the fields `state|file|content`. State and content are hexadecimal digits.
fn slot_files(fields: &str) -> Option<SlotFiles> {
    let mut fields = fields.splitn(3, '|');
    let state = from_hex(fields.next()?).filter(|state| !state.is_empty())?;
    Some(SlotFiles {
        state,
        snapshot: snapshot(fields.next()?, fields.next()?),
    })
}

fn snapshot(file: &str, content: &str) -> Option<Snapshot> {
    let content = from_hex(content)
        .filter(|content| (1..slot_queries::SNAPSHOT_BYTES_MAX).contains(&content.len()))?;
    Snapshot::new(file, content)
}

/// The snapshots with which decoding from these copies begins, if the leader still has them.
pub(crate) fn snapshots(
    server: &Postgres,
    from: &Upstream,
    copies: &[SlotCopy],
) -> Outcome<BTreeMap<String, Snapshot>> {
    let source = Source::for_purpose(server, from, "slots")?;
    let output = source.psql(
        &slot_queries::snapshots_query(copies),
        LEADER_QUERY_TIMEOUT,
        &OperationControl::new(None),
    )?;
    let read = |(name, file, content): (&str, &str, &str)| {
        Some((name.to_owned(), snapshot(file, content)?))
    };
    Ok(output.lines().filter_map(three).filter_map(read).collect())
}

/// The three fields of a result line. Such a line begins with `slot|`.
fn three(line: &str) -> Option<(&str, &str, &str)> {
    let mut fields = line.strip_prefix("slot|")?.splitn(3, '|');
    Some((fields.next()?, fields.next()?, fields.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_recognised_among_others() {
        assert_eq!(three("slot|a|t|00ff"), Some(("a", "t", "00ff")));
        assert_eq!(three("slot|a|logical|"), Some(("a", "logical", "")));
        assert_eq!((three("NOTICE:  x"), three("slot|a")), (None, None));
        assert_eq!(from_hex("00fF10"), Some(vec![0, 255, 16]));
        assert_eq!((from_hex("0g"), from_hex("000")), (None, Some(vec![0, 0])));
        let snapshot = Snapshot::new("0-3000028.snap", vec![7]);
        assert_eq!(
            slot_files("01|0-3000028.snap|07"),
            Some(SlotFiles {
                state: vec![1],
                snapshot
            })
        );
        assert_eq!(
            slot_files("01||"),
            Some(SlotFiles {
                state: vec![1],
                snapshot: None
            }),
            "the slot has no snapshot"
        );
        assert_eq!(slot_files("|0-3000028.snap|07"), None);
    }
}
