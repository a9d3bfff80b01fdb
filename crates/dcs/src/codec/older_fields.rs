//! The fields of a member key in which agents that predate conditions report the same problems.

use pgherd_conditions::member_key::{backup_kind, replaced_binary};
use pgherd_types::{Condition, Error, MemberDoc, Program};
use serde_json::{Value, json};

/// The value of `pgherd_replaced_binaries`.
pub(super) fn replaced_binaries(doc: &MemberDoc) -> Vec<Program> {
    let has = |id| doc.conditions.iter().any(|it| it.id == id);
    let programs = [Program::Postgres, Program::Agent].into_iter();
    programs.filter(|it| has(it.restart_id())).collect()
}

/// The value of `pgherd_backup`.
pub(super) fn backup(doc: &MemberDoc) -> Value {
    let mut report = json!(doc.backup);
    let own = doc
        .conditions
        .iter()
        .filter(|it| backup_kind(&it.id).is_some());
    let problems = Vec::from_iter(own.map(|it| json!({"id": it.id, "text": Error::from(it)})));
    if doc.backup.is_some() && !problems.is_empty() {
        report["problems"] = problems.into();
    }
    report
}

/// Adds the conditions that only those two fields have.
pub(super) fn complete(
    mut listed: Vec<Condition>,
    programs: Vec<Program>,
    backup: Value,
) -> Vec<Condition> {
    let problem = |it: &Value| {
        let kind = backup_kind(it["id"].as_str()?)?;
        Some(kind.condition(&error(it["text"].as_str()?), None))
    };
    let problems = backup["problems"].as_array().into_iter().flatten();
    let restarts = programs.into_iter().map(replaced_binary);
    for older in problems.filter_map(problem).chain(restarts) {
        if listed.iter().all(|it| it.id != older.id) {
            listed.push(older);
        }
    }
    listed
}

pub(super) fn error(text: impl AsRef<str>) -> Error {
    Error::from_wire(text).with_closed_parenthesis()
}

#[cfg(test)]
mod tests {
    use crate::codec::member::{decode_member, encode_member};
    use serde_json::{Value, json};

    #[test]
    fn the_older_fields_become_conditions_and_are_derived_from_them() {
        let older = json!({
            "pgherd_reason": "diverged (no rewind; hint: reinitialize)",
            "pgherd_replaced_binaries": ["agent"],
            "pgherd_backup": {
                "knows_all_restores": true,
                "problems": [{"id": "archive_gap", "text": "a gap; hint: wait"}],
            },
        });
        let doc = decode_member(older.to_string().as_bytes(), &mut Default::default());
        let ids: Vec<_> = doc.conditions.iter().map(|it| &it.id).collect();
        assert_eq!(ids, ["archive_gap", "restart_agent"]);
        assert_eq!(doc.conditions[0].remedy, "wait");
        assert_eq!(doc.trouble.clone().unwrap().cause(), "diverged (no rewind)");
        let encoded = encode_member(&doc);
        assert_eq!(decode_member(&encoded, &mut Default::default()), doc);
        let newer: Value = serde_json::from_slice(&encoded).unwrap();
        for field in ["pgherd_replaced_binaries", "pgherd_backup"] {
            assert_eq!(newer[field], older[field]);
        }
    }
}
