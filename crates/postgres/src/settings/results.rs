//! The parameters that change what queries return or store. With their default in place of the
//! configured value, a server would compute other results without any error.

/// In lower case.
pub(crate) const PARAMETERS: [&str; 19] = [
    "array_nulls",
    "backslash_quote",
    "bytea_output",
    "datestyle",
    "default_text_search_config",
    "default_transaction_isolation",
    "intervalstyle",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "row_security",
    "search_path",
    "session_replication_role",
    "standard_conforming_strings",
    "timezone",
    "timezone_abbreviations",
    "transform_null_equals",
    "xmlbinary",
    "xmloption",
];

/// The remedy if this host rejects a value of the parameter.
pub(crate) fn hint(parameter: &str) -> &'static str {
    if parameter.starts_with("timezone") {
        "install the package tzdata, and tzdata-legacy for a name such as US/Eastern, then run \
         pgherd reload; or correct the value"
    } else if parameter.starts_with("lc_") {
        "install the locale with the package locales-all or glibc-langpack, then run pgherd \
         reload; or correct the value"
    } else {
        "correct the value"
    }
}
