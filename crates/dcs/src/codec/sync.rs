//! The `sync` key: the leader and its synchronous standbys.
//!
//! This key determines which members can be promoted without data loss, so one invalid field
//! invalidates the whole value.

use super::{TEXT_LIMIT_BYTES, json, unsigned_integer};
use pgherd_types::{
    Error, MemberName, Result, Revision, SyncKey, SyncName, SyncNames, SyncSeen, bail,
};
use serde_json::{Map, Value};

/// Also returns a description of the problem if the value is invalid.
pub fn decode_sync(value: &[u8], mod_revision: Revision) -> (SyncSeen, Option<Error>) {
    match fields(value) {
        Ok(key) => (
            SyncSeen::Valid(SyncKey {
                mod_revision,
                ..key
            }),
            None,
        ),
        Err(cause) => {
            let what = cause.reword(|cause| {
                format!("{cause}: only members listed in its last valid value can be promoted")
            });
            (SyncSeen::Garbage { mod_revision }, Some(what))
        }
    }
}

fn fields(value: &[u8]) -> Result<SyncKey> {
    let Value::Object(fields) = json(value)? else {
        bail!("not an object");
    };
    let get = |name: &str| fields.get(name).filter(|value| !value.is_null());
    let leader = get("leader")
        .map(|leader| name("leader", leader))
        .transpose()?;
    let quorum = match get("quorum") {
        None => 0, // Patroni before 4.0 wrote no quorum
        Some(quorum) => unsigned_integer(quorum)
            .and_then(|q| u32::try_from(q).ok())
            .ok_or("quorum is not a number of members")?,
    };
    let standbys = match get("sync_standby") {
        None => SyncNames::new(),
        Some(Value::String(list)) => list
            .split(',')
            .map(str::trim)
            .filter(|n| !n.is_empty())
            .map(SyncName::from)
            .collect(),
        Some(_) => bail!("sync_standby is not a list of names"),
    };
    Ok(SyncKey {
        mod_revision: Revision::new(0),
        leader: leader.flatten(),
        quorum,
        standbys,
    })
}

/// An empty name means that there is none.
fn name(field: &str, value: &Value) -> Result<Option<MemberName>> {
    match value.as_str().map(str::trim) {
        Some("") => Ok(None),
        Some(name) if name.len() <= TEXT_LIMIT_BYTES => Ok(Some(MemberName::from(name))),
        _ => bail!("{field} is not a member name"),
    }
}

/// The same format as Patroni's: `{"leader":"n0","quorum":0,"sync_standby":"n1,n2"}`. A missing
/// name is `null`.
pub fn encode_sync(leader: Option<&MemberName>, quorum: u32, standbys: &SyncNames) -> Vec<u8> {
    let mut names: Vec<&str> = standbys.iter().map(SyncName::as_str).collect();
    names.sort_unstable();
    let mut fields = Map::new();
    fields.insert("leader".into(), leader.map(|name| name.0.clone()).into());
    fields.insert("quorum".into(), quorum.into());
    fields.insert(
        "sync_standby".into(),
        (!names.is_empty()).then(|| names.join(",")).into(),
    );
    Value::Object(fields).to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(leader: Option<&str>, quorum: u32, standbys: &[&str]) -> SyncKey {
        let standbys = standbys.iter().map(|name| SyncName::from(*name)).collect();
        SyncKey {
            mod_revision: Revision::new(7),
            leader: leader.map(MemberName::from),
            quorum,
            standbys,
        }
    }

    #[test]
    fn encoding_is_exact_and_round_trips() {
        for (text, key) in [
            (
                r#"{"leader":"n0","quorum":0,"sync_standby":null}"#,
                key(Some("n0"), 0, &[]),
            ),
            (
                r#"{"leader":"n0","quorum":0,"sync_standby":"n2"}"#,
                key(Some("n0"), 0, &["n2"]),
            ),
            (
                r#"{"leader":"n0","quorum":1,"sync_standby":"n1,n2"}"#,
                key(Some("n0"), 1, &["n2", "n1"]),
            ),
            (
                r#"{"leader":null,"quorum":0,"sync_standby":null}"#,
                key(None, 0, &[]),
            ),
            (
                r#"{"leader":"a \"b\"","quorum":2,"sync_standby":"B,a"}"#,
                key(Some("a \"b\""), 2, &["a", "B"]),
            ),
        ] {
            let written = encode_sync(key.leader.as_ref(), key.quorum, &key.standbys);
            assert_eq!(String::from_utf8(written).unwrap(), text);
            assert_eq!(
                decode_sync(text.as_bytes(), Revision::new(7)),
                (SyncSeen::Valid(key), None),
                "{text}"
            );
        }
    }

    #[test]
    fn values_of_other_tools_and_older_versions_are_decoded() {
        for (text, expected) in [
            (r#"{}"#, key(None, 0, &[])),
            (r#"{"leader":""}"#, key(None, 0, &[])),
            (
                r#"{"leader":"a","sync_standby":null}"#,
                key(Some("a"), 0, &[]),
            ),
            (
                r#"{"leader": "a", "sync_standby": " b ,, c,", "more": [1]}"#,
                key(Some("a"), 0, &["b", "c"]),
            ),
            (
                r#"{"sync_standby":"b","quorum":null,"leader":"a"}"#,
                key(Some("a"), 0, &["b"]),
            ),
            (
                r#"{"leader":"a","quorum":"1","sync_standby":"b,c,B"}"#,
                key(Some("a"), 1, &["b", "c"]),
            ),
        ] {
            assert_eq!(
                decode_sync(text.as_bytes(), Revision::new(7)),
                (SyncSeen::Valid(expected), None),
                "{text}"
            );
        }
    }

    #[test]
    fn one_invalid_field_invalidates_the_key() {
        for text in [
            "",
            "x",
            "[]",
            "null",
            "\u{0}",
            r#"{"leader":7}"#,
            r#"{"leader":["a"]}"#,
            r#"{"leader":"a","quorum":-1}"#,
            r#"{"leader":"a","quorum":1.5}"#,
            r#"{"leader":"a","quorum":true}"#,
            r#"{"leader":"a","quorum":99999999999}"#,
            r#"{"leader":"a","sync_standby":["b"]}"#,
            r#"{"leader":"a","sync_standby":{"b":1}}"#,
            r#"{"leader":"a","sync_standby":"b""#,
        ] {
            let (seen, what) = decode_sync(text.as_bytes(), Revision::new(7));
            assert_eq!(
                seen,
                SyncSeen::Garbage {
                    mod_revision: Revision::new(7)
                },
                "{text}"
            );
            assert!(
                what.unwrap().to_string().contains("last valid value"),
                "{text}"
            );
        }
        assert_eq!(
            decode_sync(&[b'"', 0xff, b'"'], Revision::new(7)).0,
            SyncSeen::Garbage {
                mod_revision: Revision::new(7)
            }
        );
    }
}
