//! PostgreSQL before 13.21, 14.18, 15.13, 16.9 and 17.5 may acknowledge commits without a standby
//! immediately after startup. Its backends read a flag in shared memory that the checkpointer sets,
//! and clients may connect before that. The first sessions of a primary started in synchronous mode
//! are therefore delayed by one second before their first command. A promotion does not need this,
//! because the checkpointer of a standby has already set the flag.

use crate::config_files::{self, Recovery};
use crate::process::error::Outcome;
use crate::server::Postgres;
use pgherd_types::log_warning;
use pgherd_types::sync::PLACEHOLDER;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Its value is in seconds.
pub const PARAMETER: &str = "post_auth_delay";
/// `postgres --version` only prints a line.
const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Major versions, each with the first minor release that fixes this bug.
const FIXED_IN: [(u32, u32); 5] = [(13, 21), (14, 18), (15, 13), (16, 9), (17, 5)];

/// In strict mode, a primary for which no standby was ever selected must not acknowledge commits
/// before the agent's first step.
pub(crate) fn block_if_strict(server: &Postgres) -> Outcome<()> {
    let owner = &server.standby_names;
    let is_unset = owner.set_by_agent().is_none() && server.users_standby_names(false).is_empty();
    if server.config().requires_standby && is_unset {
        owner.set(&server.state, Some(PLACEHOLDER))?;
    }
    Ok(())
}

/// Decides whether the first sessions of a primary must wait. Called before its files are written
/// and it is started.
pub(crate) fn delay_sessions(server: &Postgres) -> Outcome<()> {
    let names = server
        .standby_names
        .set_by_agent()
        .unwrap_or_else(|| server.users_standby_names(false));
    let must_wait = !names.is_empty() && binary_has_sync_startup_bug(server)?;
    server
        .config_writers
        .delays_sessions
        .store(must_wait, Ordering::Relaxed);
    Ok(())
}

fn binary_has_sync_startup_bug(server: &Postgres) -> Outcome<bool> {
    let output = server.options.run_short(
        "postgres",
        |command| _ = command.arg("--version"),
        VERSION_QUERY_TIMEOUT,
    )?;
    let version = output.stdout.trim();
    let forgets = has_sync_startup_bug(version);
    if forgets {
        log_warning!(
            "{version} may acknowledge commits without a synchronous standby immediately after \
             startup; delaying its first sessions by 1 s, which does not cover an automatic \
             restart after a backend crash",
            hint = "install the latest minor release"
        );
    }
    Ok(forgets)
}

/// Removes the session delay once the primary accepts connections.
pub(crate) fn end_delay(server: &Postgres) {
    if !server
        .config_writers
        .delays_sessions
        .swap(false, Ordering::Relaxed)
    {
        return;
    }
    match config_files::write(server, Recovery::Keep) {
        Ok(_) => _ = server.reload(),
        Err(e) => {
            log::error!(
                "could not reset {PARAMETER}: {e}; new sessions are delayed by 1 s until the next configuration change"
            )
        }
    }
}

/// `version` is the output of `postgres --version`, such as `postgres (PostgreSQL) 15.12 (Debian
/// 15.12-0+deb12u2)`.
fn has_sync_startup_bug(version: &str) -> bool {
    let number = version
        .split(' ')
        .find(|word| word.starts_with(|c: char| c.is_ascii_digit()))
        .unwrap_or_default();
    let mut parts = number.split('.').map_while(|part| part.parse::<u32>().ok());
    let Some(major) = parts.next() else {
        return false;
    };
    let minor = parts.next();
    let fixed_in = FIXED_IN.iter().find(|(version, _)| *version == major);
    match (fixed_in, minor) {
        (Some((_, fixed_minor)), Some(minor)) => minor < *fixed_minor,
        // A beta version has no minor number.
        (Some(_), None) => false,
        (None, _) => major < FIXED_IN[0].0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_without_the_fix_are_detected() {
        for (version, expected) in [
            ("postgres (PostgreSQL) 15.12 (Debian 15.12-0+deb12u2)", true),
            ("postgres (PostgreSQL) 15.13", false),
            ("postgres (PostgreSQL) 13.20", true),
            ("postgres (PostgreSQL) 17.4", true),
            ("postgres (PostgreSQL) 17.10", false),
            ("postgres (PostgreSQL) 12.22", true),
            ("postgres (PostgreSQL) 18.0", false),
            ("postgres (PostgreSQL) 19devel", false),
            ("", false),
        ] {
            assert_eq!(has_sync_startup_bug(version), expected, "{version}");
        }
    }
}
