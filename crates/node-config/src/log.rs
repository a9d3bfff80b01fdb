//! `log`: what is logged, where, and in which format.

pub mod field;
pub mod file;
pub mod levels;
pub mod line;

use super::error::SettingsError;
use super::paths;
use super::section::Section;
use field::Field;
use file::FileOptions;
use levels::{Level, Levels};
use line::LineFormat;
use pgherd_types::{Error, err};
use serde_json::{Map, Value};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Log {
    /// The default level and the overrides per package.
    pub levels: Levels,
    /// `None` means standard error.
    pub file: Option<FileOptions>,
    pub format: LineFormat,
    /// The number of lines that are kept while the log cannot be written.
    pub queue_length: usize,
    /// Suppress repeated heartbeat messages.
    pub deduplicate_heartbeats: bool,
}

const QUEUE_LENGTH: i64 = 1000;
const QUEUE_LENGTH_MAX: i64 = 1_000_000;

/// The default size of a log file, and the default number of old files to keep.
const FILE_BYTES: u64 = 25_000_000;
const FILES_KEPT: usize = 4;

pub fn read(section: Section) -> Result<Log, SettingsError> {
    let json = match section.text("type")?.as_deref() {
        None | Some("plain") => false,
        Some("json") => true,
        Some(other) => {
            return Err(section.error("type", format!("must be plain or json, not {other}")));
        }
    };
    let queue_length = section
        .integer("max_queue_size")?
        .unwrap_or(QUEUE_LENGTH)
        .clamp(1, QUEUE_LENGTH_MAX);
    let log = Log {
        levels: levels(&section)?,
        file: file(&section)?,
        format: format(&section, json)?,
        queue_length: usize::try_from(queue_length).unwrap_or(usize::MAX),
        deduplicate_heartbeats: section.flag("deduplicate_heartbeat_logs")?.unwrap_or(false),
    };
    // Accepted but ignored, because pgherd does not log stack traces.
    section.raw("traceback_level");
    section.finish();
    Ok(log)
}

fn levels(section: &Section) -> Result<Levels, SettingsError> {
    let parsed = |section: &Section, key: &str| match section.text(key)? {
        None => Ok(None),
        Some(text) => level(&text).map(Some).ok_or_else(|| {
            section.error(
                key,
                format!("must be DEBUG, INFO, WARNING, ERROR or CRITICAL, not {text}"),
            )
        }),
    };
    let loggers = section.section("loggers")?;
    let mut packages = Vec::new();
    for (name, _) in loggers.entries() {
        packages.extend(parsed(&loggers, name)?.map(|level| (Levels::package(name), level)));
    }
    Ok(Levels {
        level: parsed(section, "level")?.unwrap_or_default(),
        packages,
    })
}

fn file(section: &Section) -> Result<Option<FileOptions>, SettingsError> {
    let number = |key: &str| match section.integer(key)? {
        Some(number) => u64::try_from(number)
            .map(Some)
            .map_err(|_| section.error(key, "must not be negative")),
        None => Ok(None),
    };
    let bytes = number("file_size")?.unwrap_or(FILE_BYTES);
    let kept = number("file_num")?
        .and_then(|n| usize::try_from(n).ok())
        .unwrap_or(FILES_KEPT);
    let mode = mode(section)?;
    let Some(directory) = paths::read(section, "dir")? else {
        return Ok(None);
    };
    Ok(Some(FileOptions {
        directory,
        bytes,
        kept: kept.min(1000),
        mode,
    }))
}

/// Reads the permissions of log files. YAML reads `0640` as an octal number, and `'0640'` as text.
fn mode(section: &Section) -> Result<Option<u32>, SettingsError> {
    let mode = match section.raw("mode") {
        None => return Ok(None),
        Some(Value::String(digits)) => u32::from_str_radix(digits.trim_start_matches("0o"), 8).ok(),
        Some(other) => other.as_u64().and_then(|mode| u32::try_from(mode).ok()),
    };
    let mode = mode.filter(|mode| *mode <= 0o777);
    mode.map(Some)
        .ok_or_else(|| section.error("mode", "must be a file mode, such as 0640"))
}

/// An invalid format causes only a warning, so that the agent still starts.
fn format(section: &Section, json: bool) -> Result<LineFormat, SettingsError> {
    let ignored =
        |key: &str, cause: &Error| section.warn(key, err!("has no effect", source = cause));
    let mut format = LineFormat::default();
    if let Some(Value::Array(items)) = section.raw("format") {
        match json {
            true => format = json_fields(items, ignored),
            false => ignored("format", &err!("a list of fields requires log.type: json")),
        }
    } else if let Some(text) = section.text("format")? {
        match LineFormat::parse(&text) {
            Ok(given) => format = given,
            Err(cause) => ignored("format", &cause),
        }
    }
    if let Some(date) = section.text("dateformat")? {
        match format.clone().with_date_format(&date) {
            Ok(dated) => format = dated,
            Err(cause) => ignored("dateformat", &cause),
        }
    }
    let static_fields: Map<_, _> = section
        .section("static_fields")?
        .entries()
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect();
    Ok(if json {
        format.into_json().with_constants(static_fields)
    } else {
        format
    })
}

/// Reads the fields of JSON lines, such as `[asctime, levelname, {message: text}]`. In this example
/// the field `message` is renamed to `text`.
fn json_fields(items: &[Value], ignored: impl Fn(&str, &Error)) -> LineFormat {
    let mut fields = Vec::new();
    let mut add = |name: &str, shown_as: &str| match Field::named(name) {
        Ok(field) => fields.push((shown_as.to_owned(), field)),
        Err(cause) => ignored("format", &cause),
    };
    for item in items {
        match item {
            Value::String(name) => add(name, name),
            Value::Object(renamed) => {
                renamed
                    .iter()
                    .for_each(|(name, shown_as)| add(name, shown_as.as_str().unwrap_or(name)));
            }
            _ => ignored(
                "format",
                &err!("an item is neither the name of a field nor `name: new name`"),
            ),
        }
    }
    match fields.is_empty() {
        true => LineFormat::default(),
        false => LineFormat::json(fields),
    }
}

fn level(text: &str) -> Option<Level> {
    Some(match text.to_ascii_uppercase().as_str() {
        "DEBUG" => Level::Debug,
        "INFO" => Level::Info,
        "WARN" | "WARNING" => Level::Warning,
        "ERROR" => Level::Error,
        "FATAL" | "CRITICAL" => Level::Critical,
        _ => return None,
    })
}
