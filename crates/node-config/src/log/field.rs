//! The fields of a log record.
//!
//! They are named as in Python's `logging`, because existing configurations use these names in
//! `log.format`.

use jiff::ZonedDateTime;
use jiff::fmt::strtime;
use log::Record;
use pgherd_types::{Error, Result, err};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Field {
    Time,
    Level,
    Message,
    /// The package that wrote the record.
    Logger,
    Module,
    /// The line number in the source file.
    Line,
    /// The process ID.
    Process,
    /// The name of the thread.
    Thread,
}

const NAMES: [(&str, Field); 12] = [
    ("asctime", Field::Time),
    ("levelname", Field::Level),
    ("message", Field::Message),
    ("name", Field::Logger),
    ("module", Field::Module),
    ("filename", Field::Module),
    ("pathname", Field::Module),
    ("funcName", Field::Module),
    ("lineno", Field::Line),
    ("process", Field::Process),
    ("thread", Field::Thread),
    ("threadName", Field::Thread),
];

impl Field {
    /// Looks up a field by its Python name. The error lists the valid names.
    pub fn named(name: &str) -> Result<Self> {
        let field = NAMES
            .iter()
            .find(|(python_name, _)| *python_name == name)
            .map(|(_, field)| *field);
        field.ok_or_else(|| {
            let names: Vec<_> = NAMES.iter().map(|(name, _)| *name).collect();
            err!(
                "unknown field {name}",
                hint = "valid fields are {}",
                names.join(", ")
            )
        })
    }

    /// The value as text. `date_format` is for `strftime`. Without it, the time has milliseconds.
    pub fn value(self, record: &Record, now: &ZonedDateTime, date_format: Option<&str>) -> String {
        match self {
            Self::Time => time(now, date_format),
            Self::Level => super::levels::Level::of(record).name().to_owned(),
            Self::Message => record.args().to_string(),
            Self::Logger => super::levels::logger_name(record).to_owned(),
            Self::Module => record
                .module_path()
                .and_then(|path| path.rsplit("::").next())
                .unwrap_or("-")
                .to_owned(),
            Self::Line => record.line().unwrap_or_default().to_string(),
            Self::Process => std::process::id().to_string(),
            Self::Thread => std::thread::current().name().unwrap_or("-").to_owned(),
        }
    }
}

/// Checks that `strftime` understands the format.
pub fn check_date_format(format: &str) -> Result<()> {
    strtime::format(format, &ZonedDateTime::now())
        .map(drop)
        .map_err(Error::new)
}

fn time(now: &ZonedDateTime, format: Option<&str>) -> String {
    if let Some(format) = format
        && let Ok(text) = strtime::format(format, now)
    {
        return text;
    }
    format!(
        "{},{:03}",
        now.strftime("%Y-%m-%d %H:%M:%S"),
        now.millisecond()
    )
}
