//! Converts the keys and values in the DCS to types and back.
//!
//! Other tools and operators write these keys too, so a value may be invalid JSON, of the wrong
//! type, too large or out of range. An invalid value never fails a read: the codec uses the
//! documented fallback and reports the problem.

mod cluster;
mod failovers;
mod manual;
mod member;
mod older_fields;
mod operation;
mod position;
mod rewrite;
mod scalars;
mod sync;

pub(crate) use cluster::is_known_key;
pub use cluster::{KeyValue, cluster};
pub use failovers::encode_failovers;
pub use manual::{encode_failover, encode_failsafe, operators_value, parse_timestamp};
pub use member::encode_member;
pub(crate) use operation::encode_operation;
pub(crate) use position::MemberChanges;
pub(crate) use rewrite::{rewrite_status, rewrite_sync};
pub use scalars::{encode_history, encode_status, is_config_object, read_timeline};
pub use sync::{decode_sync, encode_sync};

use pgherd_types::{DcsWrite, Error, Result, Revision, err};
use serde_json::Value;

/// The value of a key that only the holder of the leader lock writes, given its previous value.
///
/// Panics for a write that has another condition.
pub(crate) fn leaders_value(write: &DcsWrite, previous: Option<&[u8]>) -> Vec<u8> {
    match write {
        DcsWrite::Status(status) => rewrite_status(status, previous),
        DcsWrite::LegacyOptime(at) => at.0.to_string().into_bytes(),
        DcsWrite::FailoverHistory(summaries) => encode_failovers(summaries),
        DcsWrite::History(rows) => encode_history(rows),
        DcsWrite::Failsafe(members) => encode_failsafe(members),
        other => unreachable!("key {} has its own condition", other.key()),
    }
}

/// A value under the cluster's prefix that cannot be parsed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Complaint {
    /// The full name of the key, without control characters.
    pub key: String,
    /// The revision of the key, which lets the caller report each problem only once.
    pub mod_revision: Revision,
    /// The problem, and what pgherd assumes instead.
    pub what: Error,
}

/// The limit for text fields that appear in the log or in the API.
const TEXT_LIMIT_BYTES: usize = 4096;

/// The problems of one value.
#[derive(Default)]
pub(crate) struct Faults(Vec<Error>);

impl Faults {
    fn add(&mut self, what: impl Into<Error>) {
        // A corrupt value could have thousands of invalid fields. The first few suffice to identify
        // it.
        if self.0.len() < 8 {
            self.0.push(what.into());
        }
    }
    fn into_text(self) -> Option<Error> {
        (!self.0.is_empty()).then(|| Error::join(&self.0))
    }
}

/// serde_json limits the nesting depth.
fn json(value: &[u8]) -> Result<Value> {
    serde_json::from_slice(value).map_err(|e| err!("not valid JSON ({e})"))
}

/// Accepts a number and a number in a string.
fn unsigned_integer(value: &Value) -> Option<u64> {
    match value {
        Value::Number(n) => n.as_u64(),
        Value::String(s) => s.trim().parse().ok(),
        _ => None,
    }
}

/// A value that is not the name of a site is treated as absent.
fn site(fields: &serde_json::Map<String, Value>, name: &str) -> Option<String> {
    let site = fields.get(name)?.as_str()?;
    (!site.is_empty() && site.len() <= TEXT_LIMIT_BYTES).then(|| site.to_owned())
}

#[cfg(test)]
mod tests;
