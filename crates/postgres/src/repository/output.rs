//! Separates the result of a pgBackRest command from its warnings and errors.

use pgherd_types::{Error, err};

const WARNINGS_MAX: usize = 10;

/// Parts of the warnings that result from pgherd's normal use.
const ROUTINE: [&str; 5] = [
    "--delta or --force specified but",
    "a timeline switch has occurred",
    "archive with the same checksum",
    "backup has been changed to full",
    "contents of directory link 'pg_wal'",
];

fn is_routine(warning: &str) -> bool {
    ROUTINE.iter().any(|it| warning.contains(it))
}

#[derive(Default)]
pub struct Output {
    pub result: String,
    pub warnings: Vec<Error>,
}

impl Output {
    /// A message may begin with a process number such as `P00`, and continues on indented lines.
    pub fn parse(text: &str) -> Self {
        let (mut output, mut is_in_warning) = (Self::default(), false);
        for line in text.split_inclusive('\n') {
            let message =
                line.trim_start_matches(|c: char| c == 'P' || c == ' ' || c.is_ascii_digit());
            let warning = message.strip_prefix("WARN: ");
            is_in_warning = warning.is_some() || (is_in_warning && line.starts_with(' '));
            match warning {
                Some(text) if output.warnings.len() < WARNINGS_MAX && !is_routine(text) => {
                    output.warnings.push(err!("pgBackRest: {}", text.trim()));
                }
                _ if is_in_warning => {}
                _ => output.result.push_str(line),
            }
        }
        output
    }

    /// The cause of a failed command.
    pub fn error(&self) -> Error {
        let text = &self.result[self.result.find("ERROR").unwrap_or(0)..];
        // pgBackRest's own hint blames `archive_command`, which pgherd sets.
        if text.starts_with("ERROR: [082]") {
            return err!(
                "WAL archiving is behind or failing",
                hint = "see pgherd status"
            );
        }
        let lines: Vec<_> = text.lines().take(3).map(str::trim).collect();
        lines.join(" ").into()
    }
}
