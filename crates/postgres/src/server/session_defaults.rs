//! The parameters that pgherd sets in its own sessions and in those of PostgreSQL's tools.
//!
//! Defaults from the configuration files, `ALTER ROLE` and `ALTER DATABASE` are meant for
//! applications, and must not change what pgherd does or reports. A value in the startup message
//! takes precedence over all of them, and a reload does not change it.
//!
//! `synchronous_commit` is inherited by pgherd's own sessions, because the monitoring query reports
//! it. Every transaction that writes sets it. `password_encryption` and the logging parameters are
//! inherited as the operator's policy.

pub(crate) type Parameter = (&'static str, &'static str);

/// Every supported version has these, and every role may set them.
const COMMON: [Parameter; 22] = [
    ("role", "none"),
    ("search_path", "pg_catalog"),
    // A standby refuses serializable transactions.
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_deferrable", "off"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("exit_on_error", "off"),
    // Output formats. Timestamps are compared as text.
    ("DateStyle", "ISO,MDY"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "1"),
    ("bytea_output", "hex"),
    ("quote_all_identifiers", "off"),
    ("client_min_messages", "notice"),
    ("standard_conforming_strings", "on"),
    ("plpgsql.extra_errors", "none"),
    // The planner overestimates the query of pg_rewind for the list of files. Its JIT compilation
    // would take seconds.
    ("jit", "off"),
    ("max_parallel_workers_per_gather", "0"),
    // With less, `pg_settings` spills to a temporary file, which fails on a full disk.
    ("work_mem", "4MB"),
    // Up to version 13, pg_rewind creates a temporary table.
    ("temp_tablespaces", ""),
    ("default_table_access_method", "heap"),
];

/// Only a superuser may set these. A server without the extensions accepts their parameters too.
pub(crate) const SUPERUSER_ONLY: [Parameter; 5] = [
    ("lc_messages", "C"),
    // An earlier release may have left a value that rejects every session.
    ("session_preload_libraries", ""),
    ("temp_file_limit", "-1"),
    // pgherd's statements are not the users' work, and some contain passwords.
    ("pg_stat_statements.track", "none"),
    ("pgaudit.log", "none"),
];

/// Timeouts with the first version that has them. An older server refuses a connection whose
/// startup message names one.
const RECENT_TIMEOUTS: [(&str, u32); 2] =
    [("idle_session_timeout", 14), ("transaction_timeout", 17)];

/// These parameters apply only to the sessions of PostgreSQL's client tools.
const OF_TOOLS: [Parameter; 3] = [
    ("statement_timeout", "0"),
    ("synchronous_commit", "local"),
    // No conversion, so that file names arrive unchanged. tokio-postgres always requests UTF8.
    ("client_encoding", "SQL_ASCII"),
];

/// The value of the connection option `options` for a session of pgherd.
pub(crate) fn session_options(statement_timeout_ms: u128, additional: &[Parameter]) -> String {
    let common = as_options(COMMON.iter().chain(additional).copied());
    format!("-c statement_timeout={statement_timeout_ms} {common}")
}

/// The statements that complete [`session_options`] once the server has reported its version.
pub(crate) fn statements_after_connecting(major_version: u32) -> Option<String> {
    recent_timeouts(major_version)
        .map(|(name, value)| format!("SET {name} = {value};"))
        .reduce(|all, statement| all + &statement)
}

/// The parameters for a session of one of PostgreSQL's binaries. Without the server's version, only
/// those that every version has.
pub fn of_tools(major_version: Option<u32>) -> impl Iterator<Item = Parameter> {
    let recent = recent_timeouts(major_version.unwrap_or_default());
    COMMON.into_iter().chain(OF_TOOLS).chain(recent)
}

fn recent_timeouts(major_version: u32) -> impl Iterator<Item = Parameter> {
    RECENT_TIMEOUTS
        .into_iter()
        .filter(move |(_, since)| major_version >= *since)
        .map(|(name, _)| (name, "0"))
}

/// The syntax of `PGOPTIONS`.
pub fn as_options(parameters: impl Iterator<Item = Parameter>) -> String {
    let option = |(name, value): Parameter| format!("-c {name}={}", value.replace(' ', "\\ "));
    parameters.map(option).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_named_only_to_versions_that_have_it() {
        let named = |version| {
            let options = as_options(of_tools(version));
            ["-c idle_session_timeout=0", "-c transaction_timeout=0"].map(|it| options.contains(it))
        };
        assert_eq!(named(None), [false, false]);
        assert_eq!(named(Some(13)), [false, false]);
        assert_eq!(named(Some(16)), [true, false]);
        assert_eq!(named(Some(17)), [true, true]);
        assert_eq!(statements_after_connecting(13), None);
        assert_eq!(
            statements_after_connecting(17).unwrap(),
            "SET idle_session_timeout = 0;SET transaction_timeout = 0;"
        );
    }
}
