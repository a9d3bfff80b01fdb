//! Detects Unix sockets in the data directory. pg_rewind reads every file of the source's data
//! directory and fails at a socket, so the error would otherwise appear only after a failover.

use pgherd_types::{Error, err};
use std::path::Path;

const PARAMETER: &str = "unix_socket_directories";

/// The warning about a PostgreSQL parameter that may place a socket in the data directory. Without
/// `data_dir`, only relative directories are detected.
pub fn socket_warning(name: &str, value: &str, data_dir: Option<&Path>) -> Option<Error> {
    if !name.eq_ignore_ascii_case(PARAMETER) {
        return None;
    }
    let mut directories = value
        .split(',')
        .map(|directory| directory.trim().trim_matches('"'))
        // `@` begins a name in the abstract namespace, which has no file.
        .filter(|directory| !directory.is_empty() && !directory.starts_with('@'));
    directories.find_map(|directory| {
        let path = Path::new(directory);
        let relation = if path.is_relative() {
            "relative to"
        } else if data_dir.is_some_and(|data_dir| path.starts_with(data_dir)) {
            "inside"
        } else {
            return None;
        };
        Some(err!(
            "\"{directory}\" is {relation} the data directory, and a socket in the data directory \
             makes pg_rewind fail after a failover",
            hint = "use an absolute path outside the data directory, such as /var/run/postgresql"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DynamicConfig, read};

    #[test]
    fn only_directories_that_depend_on_the_data_directory_are_reported() {
        let warns = |value| socket_warning(PARAMETER, value, Some(Path::new("/data"))).is_some();
        for value in [".", "./", "run", "/tmp, .", "\".\"", "/data/", "/data/run"] {
            assert!(warns(value), "{value}");
        }
        for value in ["", "/tmp", "/tmp, \"/a b\"", "@pg", "/data2"] {
            assert!(!warns(value), "{value}");
        }
        assert_eq!(socket_warning("log_directory", ".", None), None);
    }

    #[test]
    fn the_dynamic_configuration_is_accepted_with_a_warning() {
        for key in ["parameters", "parameters_primary"] {
            let text = format!(r#"{{"postgresql": {{"{key}": {{"{PARAMETER}": "."}}}}}}"#);
            let checked = read(&text, &DynamicConfig::default(), true).unwrap();
            let [warning] = &checked.warnings[..] else {
                panic!("{:?}", checked.warnings);
            };
            assert!(
                warning
                    .to_string()
                    .starts_with(&format!("postgresql.{key}.{PARAMETER}: "))
            );
            assert!(warning.to_string().contains("pg_rewind") && checked.config_errors.is_empty());
        }
    }
}
