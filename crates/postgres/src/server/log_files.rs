//! Recognizes the files that PostgreSQL's logging collector writes in a data directory.

use pgherd_dynamic_config::Parameters;
use std::path::Path;

const DEFAULT_DIRECTORIES: [&str; 2] = ["log", "pg_log"];
/// PostgreSQL's default, and that of the RPM packages.
const DEFAULT_PATTERNS: [&str; 2] = ["postgresql-%Y-%m-%d_%H%M%S.log", "postgresql-%a.log"];
const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/// The path is relative to the data directory. The defaults always apply, because older logs may
/// predate the parameters.
pub(crate) fn is_server_log(parameters: &Parameters, path: &Path) -> bool {
    let configured = |name| parameters.get(name).map(String::as_str);
    let mut directories = DEFAULT_DIRECTORIES
        .into_iter()
        .chain(configured("log_directory"));
    let mut patterns = DEFAULT_PATTERNS
        .into_iter()
        .chain(configured("log_filename"));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // The other formats replace the extension `.log`, or append their own.
    let structured = name.strip_suffix(".csv").or(name.strip_suffix(".json"));
    directories.any(|it| path.parent() == Some(Path::new(it)))
        && patterns.any(|pattern| {
            let stem = pattern.strip_suffix(".log").unwrap_or(pattern);
            is_expansion(pattern, &name) || structured.is_some_and(|it| is_expansion(stem, it))
        })
}

/// Can `strftime` expand the pattern to this name? An uncommon escape matches nothing.
fn is_expansion(pattern: &str, name: &str) -> bool {
    let pattern = pattern.replace("%F", "%Y-%m-%d");
    let mut parts = pattern.split('%');
    let rest = parts.next().and_then(|prefix| name.strip_prefix(prefix));
    let end = parts.fold(rest, |rest, part| {
        let (escape, literal) = part.split_at_checked(1)?;
        after_field(escape, rest?)?.strip_prefix(literal)
    });
    end == Some("")
}

fn after_field<'a>(escape: &str, text: &'a str) -> Option<&'a str> {
    let digits = match escape {
        "a" => return WEEKDAYS.iter().find_map(|day| text.strip_prefix(day)),
        "u" | "w" => 1,
        "y" | "m" | "d" | "H" | "I" | "M" | "S" | "U" | "V" | "W" => 2,
        "j" => 3,
        "Y" => 4,
        _ => return None,
    };
    let (field, rest) = text.split_at_checked(digits)?;
    field.bytes().all(|it| it.is_ascii_digit()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_matches_the_whole_pattern() {
        let configured = [("log_directory", "logs"), ("log_filename", "%F.%u")];
        let parameters = configured
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        for (path, expected) in [
            ("log/postgresql-2026-01-31_120000.log", true),
            ("log/postgresql-2026-01-31_120000.csv", true),
            ("pg_log/postgresql-Mon.json", true),
            ("logs/2026-01-31.6", true),
            ("logs/2026-01-31.6.csv", true),
            ("logs/export.csv", false),
            ("log/postgresql-audit-report.csv", false),
            ("log/postgresql-Mon.incident.log", false),
            ("log/postgresql-old.log", false),
            ("saved/postgresql-Mon.log", false),
        ] {
            assert_eq!(
                is_server_log(&parameters, Path::new(path)),
                expected,
                "{path}"
            );
        }
    }
}
