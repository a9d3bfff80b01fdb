//! Checks `wal_sender_shutdown_timeout`. During a shutdown PostgreSQL 19 and later disconnect
//! standbys that have not received all WAL within this time. The timeout starts before the shutdown
//! checkpoint. If it is too short, no standby receives that checkpoint, and none can take over
//! cleanly. pgherd does not enable it, because it disconnects stalled standbys itself.

use crate::conditions::SETTING_REJECTED;
use crate::server::Postgres;
use crate::settings::units;
use pgherd_types::{Error, err};
use std::time::Duration;

pub(crate) const PARAMETER: &str = "wal_sender_shutdown_timeout";
/// The first version with this parameter.
pub(crate) const SINCE: u32 = 19;

/// The value for this server. `configured` is the user's value.
pub(crate) fn value(server: &Postgres, configured: Option<&str>) -> String {
    let primary_stop_timeout = server.config().primary_stop_timeout.unwrap_or_default();
    let for_checkpoint = server.current().ctl_timeout.max(primary_stop_timeout);
    let (value, too_short) = with_time_for_checkpoint(configured, for_checkpoint);
    server
        .conditions
        .set(&SETTING_REJECTED, PARAMETER, too_short);
    value
}

/// The value must be twice as long as the checkpoint may take, because the checkpoint must also be
/// sent. Returns the value, and a warning if the configured one is too short.
fn with_time_for_checkpoint(
    configured: Option<&str>,
    for_checkpoint: Duration,
) -> (String, Option<Error>) {
    let shortest = format!("{}s", for_checkpoint.as_secs().saturating_mul(2));
    let Some(configured) = configured else {
        return ("-1".to_owned(), None);
    };
    let configured_ms = units::parse(configured, "ms").unwrap_or(-1.0);
    let is_too_short =
        configured_ms >= 0.0 && configured_ms < for_checkpoint.as_millis() as f64 * 2.0;
    if !is_too_short {
        return (configured.to_owned(), None);
    }
    let cause = err!(
        "setting parameter {PARAMETER} to {shortest}: with '{configured}', PostgreSQL could shut \
         down before a standby has received all WAL, and a switchover would fail"
    );
    (shortest, Some(cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standbys_have_time_to_receive_the_shutdown_checkpoint() {
        let of = |configured| {
            let (value, warning) = with_time_for_checkpoint(configured, Duration::from_secs(60));
            (value, warning.is_some())
        };
        assert_eq!(of(None), ("-1".to_owned(), false));
        assert_eq!(of(Some("0")), ("120s".to_owned(), true));
        assert_eq!(of(Some("5s")), ("120s".to_owned(), true));
        assert_eq!(of(Some("-1")), ("-1".to_owned(), false), "no time limit");
        assert_eq!(of(Some("5min")), ("5min".to_owned(), false));
    }
}
