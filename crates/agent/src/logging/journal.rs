//! Formats log lines for the systemd journal, which adds its own timestamp and reads the priority
//! from a prefix such as `<4>`.

use pgherd_node_config::log::levels::Level;
use pgherd_node_config::log::line::LineFormat;

/// True if standard error is the journal. The variable alone is no proof, because a process whose
/// output is redirected inherits it too.
pub fn is_stderr() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| {
        rustix::fs::fstat(std::io::stderr())
            .is_ok_and(|file| stream == format!("{}:{}", file.st_dev, file.st_ino))
    })
}

/// The prefix with the syslog priority, which the journal removes from the message.
pub const fn prefix(level: Level) -> &'static str {
    match level {
        Level::Debug => "<7>",
        Level::Info => "<6>",
        Level::Warning => "<4>",
        Level::Error => "<3>",
        Level::Critical => "<2>",
    }
}

/// Removes the timestamp from the default format. Any other format is kept.
pub(super) fn format(configured: &LineFormat) -> LineFormat {
    match *configured == LineFormat::default() {
        true => LineFormat::parse("%(levelname)s: %(message)s").expect("the format is valid"),
        false => configured.clone(),
    }
}
