//! Writes the log to standard error or to a file.
//!
//! The default format is `2026-11-21 22:00:00,123 INFO: message` in local time, because operators'
//! tools expect it. `log.format` overrides it. In the journal, the default has no timestamp.

pub mod collected;
mod file;
pub mod journal;
mod queue;

use arc_swap::ArcSwap;
use env_logger::{Builder, Target};
use file::LogFile;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use log::{LevelFilter, Record};
use parking_lot::Mutex;
use pgherd_node_config::log::Log;
use pgherd_node_config::log::levels::{Level, Levels};
use pgherd_types::{Result, ResultExt, err};
use queue::Queue;
use std::io::{self, Write};
use std::sync::{Arc, LazyLock};

pub use pgherd_node_config::log::levels::CRITICAL;

/// The current log levels. A configuration reload may change them.
static LEVELS: LazyLock<ArcSwap<Levels>> = LazyLock::new(ArcSwap::default);

/// The cached time zone. Reading it accesses the disk, which may hang, so only the log writer
/// thread refreshes it. In particular, the fence must not block when it logs that it has stopped
/// PostgreSQL.
static TIME_ZONE: LazyLock<ArcSwap<TimeZone>> =
    LazyLock::new(|| ArcSwap::from_pointee(TimeZone::system()));

/// Prefixes of heartbeat messages, which report only that nothing has changed.
const HEARTBEATS: [&str; 2] = ["no action. ", "PAUSE: no action"];

/// Changes a formatted line before it is written. It must not block, because the fence logs too.
pub type Rewrite = fn(String) -> String;

struct Logger {
    lines: env_logger::Logger,
    queue: Queue,
    /// The last heartbeat, which is suppressed until it changes. `None` if deduplication is off.
    last_heartbeat: Option<Mutex<Option<Heartbeat>>>,
}

#[derive(PartialEq)]
struct Heartbeat {
    target: String,
    text: String,
}

/// Refreshes the cached time zone after each line.
struct Output(Box<dyn Write + Send>);

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let written = self.0.write(line);
        TIME_ZONE.store(Arc::new(TimeZone::system()));
        written
    }
    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn now() -> ZonedDateTime {
    Timestamp::now().to_zoned_datetime(TimeZone::clone(&TIME_ZONE.load()))
}

/// Returns the function that formats a record for the configured destination.
fn formatter(settings: &Log, rewrite: Rewrite) -> impl Fn(&Record) -> String + use<> {
    let is_journal = settings.file.is_none() && journal::is_stderr();
    let format = match is_journal {
        true => journal::format(&settings.format),
        false => settings.format.clone(),
    };
    move |record| {
        let mut line = rewrite(format.line(&now(), record));
        if is_journal {
            line.insert_str(0, journal::prefix(Level::of(record)));
        }
        line
    }
}

/// Installs the logger. Fails if the log cannot be opened.
pub fn start(settings: &Log, rewrite: Rewrite) -> Result<()> {
    let output: Box<dyn Write + Send> = match &settings.file {
        None => Box::new(std::io::stderr()),
        Some(options) => Box::new(LogFile::open(options.clone()).map_err(|e| {
            let directory = options.directory.display();
            err!(
                "log.dir: could not open the log file in {directory}",
                source = e,
                hint = "make the directory writable by the user that runs pgherd"
            )
        })?),
    };
    let format = formatter(settings, rewrite);
    let lost_line = move |number: usize| {
        let text = err!(
            "log records were lost because the log could not be written in time ({number} dropped)",
            hint = "check the journal or the disk of log.dir"
        );
        let mut record = Record::builder();
        format(
            &record
                .level(log::Level::Warn)
                .args(format_args!("{text}"))
                .build(),
        )
    };
    LazyLock::force(&TIME_ZONE);
    let queue = Queue::start(settings.queue_length, Box::new(Output(output)), lost_line)
        .context("could not start the log writer thread")?;
    let format = formatter(settings, rewrite);
    let mut builder = Builder::new();
    builder
        .filter_level(LevelFilter::Trace)
        .target(Target::Pipe(Box::new(queue.clone())));
    builder.format(move |out, record| out.write_all(format(record).as_bytes()));
    let last_heartbeat = settings.deduplicate_heartbeats.then(Mutex::default);
    let logger = Logger {
        lines: builder.build(),
        queue,
        last_heartbeat,
    };
    log::set_boxed_logger(Box::new(logger))
        .map_err(|e| err!("could not install the logger: {e}"))?;
    set_levels(&settings.levels);
    Ok(())
}

pub fn set_levels(levels: &Levels) {
    LEVELS.store(Arc::new(levels.clone()));
    log::set_max_level(levels.lowest());
}

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata) -> bool {
        true
    }

    fn log(&self, record: &Record) {
        if LEVELS.load().allow(record) && !self.repeats_heartbeat(record) {
            self.lines.log(record);
        }
    }

    /// Called before the process exits.
    fn flush(&self) {
        self.queue.flush();
    }
}

impl Logger {
    fn repeats_heartbeat(&self, record: &Record) -> bool {
        let Some(last) = &self.last_heartbeat else {
            return false;
        };
        let text = record.args().to_string();
        let mut last = last.lock();
        if !HEARTBEATS.iter().any(|begin| text.starts_with(begin)) {
            // After another decision, the next heartbeat shows that the incident is over.
            last.take_if(|it| it.target == record.target() && record.level() <= log::Level::Info);
            return false;
        }
        let target = record.target().to_owned();
        let heartbeat = Some(Heartbeat { target, text });
        std::mem::replace(&mut *last, heartbeat) == *last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_written_when_it_changes_or_follows_another_decision() {
        let queue = Queue::start(1, Box::new(std::io::sink()), |_| String::new()).unwrap();
        let logger = Logger {
            lines: Builder::new().build(),
            queue,
            last_heartbeat: Some(Mutex::default()),
        };
        for (target, text, is_suppressed) in [
            ("decisions", "no action. I am the leader", false),
            ("decisions", "no action. I am the leader", true),
            ("slots", "created a slot", false),
            ("slots", "created a slot", false),
            ("decisions", "no action. I am the leader", true),
            ("decisions", "DCS is not accessible", false),
            ("decisions", "no action. I am the leader", false),
            ("decisions", "PAUSE: no action", false),
            ("decisions", "no action. I am the leader", false),
        ] {
            let mut record = Record::builder();
            let repeats = logger
                .repeats_heartbeat(&record.target(target).args(format_args!("{text}")).build());
            assert_eq!(repeats, is_suppressed, "{text}");
        }
    }
}
