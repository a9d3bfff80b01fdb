//! Patroni stores any value, so operators and playbooks send some that are invalid, and rejecting one
//! would discard the other changes of the request. This module corrects the harmless ones before
//! the document is parsed, and warns about them. The stored text is not modified.
//!
//! A value stays an error if ignoring it would remove a protection that the user has asked for,
//! as with a misspelled `synchronous_mode`. pgherd's own keys are always parsed strictly.

use crate::findings::Diagnostics;
use crate::roles::RoleClass;
use crate::timings::{LOOP_WAIT_MIN, PATRONI_RETRY_TIMEOUT_MIN, PATRONI_TTL_MIN};
use crate::values::{bytes, is_empty, is_set, seconds};
use pgherd_types::err;
use serde_json::{Map, Value};

pub(crate) fn correct(section: &mut Map<String, Value>, path: &str, diagnostics: &Diagnostics) {
    for (key, value) in section.iter_mut().filter(|(_, value)| is_set(value)) {
        let full_key = format!("{path}{key}");
        if let Some(corrected) = correction(path, key, value) {
            let warning = match &corrected {
                Value::Null => err!("invalid value, treated as unset"),
                number => err!("invalid value, using {number}"),
            };
            diagnostics.ineffective(warning.context(&full_key));
            *value = corrected;
        } else if let Value::Object(inner) = value {
            correct(inner, &format!("{full_key}."), diagnostics);
        }
    }
}

/// The value to use instead, where null means unset. `None` leaves the value to the parser.
fn correction(path: &str, key: &str, value: &Value) -> Option<Value> {
    let unset_if = |condition: bool| condition.then_some(Value::Null);
    let empty_map = || unset_if(is_empty(value) && !value.is_object());
    let empty_list = || unset_if(is_empty(value) && !value.is_array());
    let number = (value.as_f64()).or_else(|| value.as_str()?.trim().parse().ok());
    let number = number.filter(|it| it.is_finite());
    let is_below = |limit: f64| number.is_some_and(|it| it < limit);
    let is_integer = value.as_str().map_or_else(
        || number.is_some_and(|it| it.fract() == 0.0),
        |text| text.trim().parse::<i128>().is_ok(),
    );
    let rounded = || Some(Value::from(number.filter(|_| !is_integer)?.round() as i64));
    // Patroni ignores the whole document if a timing is a string other than an integer.
    let timing = |min: u64| match number.filter(|_| is_integer || value.is_number())? {
        ..1.0 => Some(min.into()),
        given => (!is_integer).then(|| (given as u64).into()),
    };
    match (path, without_role(path, key)) {
        ("", "ttl") => timing(PATRONI_TTL_MIN),
        ("", "loop_wait") => timing(LOOP_WAIT_MIN),
        ("", "retry_timeout") => timing(PATRONI_RETRY_TIMEOUT_MIN),
        ("", "synchronous_node_count") => unset_if(is_below(1.0)).or_else(rounded),
        ("", "member_slots_ttl") => unset_if(is_below(0.0)).or_else(rounded),
        // With a negative limit, Patroni promotes no member automatically.
        ("", "maximum_lag_on_failover") if is_below(0.0) => None,
        ("", "maximum_lag_on_failover" | "maximum_lag_on_syncnode") => {
            unset_if(number.is_none() && bytes(value).is_none()).or_else(rounded)
        }
        ("", "max_timelines_history") => {
            unset_if(number.is_none() || is_below(0.0)).or_else(rounded)
        }
        (
            "",
            "primary_start_timeout"
            | "master_start_timeout"
            | "primary_stop_timeout"
            | "master_stop_timeout"
            | "primary_race_backoff",
        ) => {
            let is_unreadable = number.is_none() && seconds(value).is_none();
            unset_if(is_unreadable || is_below(0.0)).or_else(rounded)
        }
        ("", "postgresql" | "standby_cluster")
        | ("postgresql.", "parameters" | "recovery_conf" | "callbacks") => empty_map(),
        ("", "ignore_slots")
        | ("postgresql.", "pg_hba" | "pg_ident" | "pg_hosts")
        | (
            "postgresql." | "standby_cluster.",
            "create_replica_methods" | "create_replica_method",
        ) => empty_list(),
        ("postgresql.", "pre_promote" | "before_stop")
        | ("postgresql.callbacks.", _)
        | (
            "standby_cluster.",
            "host" | "port" | "primary_slot_name" | "restore_command" | "archive_cleanup_command",
        ) => unset_if(is_empty(value)),
        _ => None,
    }
}

/// `pg_hba` for `pg_hba_replica` in the section `postgresql`.
fn without_role<'a>(path: &str, key: &'a str) -> &'a str {
    let strip = |role: &RoleClass| key.strip_suffix(role.suffix())?.strip_suffix('_');
    let stripped = RoleClass::ALL.iter().find_map(strip);
    stripped.filter(|_| path == "postgresql.").unwrap_or(key)
}

#[cfg(test)]
mod tests;
