//! Repeats the check of the host: after a start or a promotion, after a change of packages or of
//! the configuration, before a switchover, and periodically.

use crate::mailbox;
use actix::Recipient;
use pgherd_clock::boottime;
use pgherd_messages::coordinator::HostChecked;
use pgherd_postgres::conditions::{ALTER_SYSTEM_IGNORED, HOST_UNFIT, PRIMARY_HOST_UNFIT};
use pgherd_postgres::{HostCheck, Postgres};
use pgherd_types::{HostReport, Revision};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const FILE_POLL_INTERVAL: Duration = Duration::from_secs(5);
const PASS_BUDGET: Duration = Duration::from_secs(2);
const PASS_INTERVAL: Duration = Duration::from_secs(180);
/// While work remains, and after a finding, because a repair in SQL changes no watched file.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Keeps a pass out of the way of a start or a promotion.
const SETTLING_TIME: Duration = Duration::from_secs(1);

#[derive(Copy, Clone, PartialEq, Eq, Default)]
pub(crate) struct Trigger {
    /// `None` unless the server accepts sessions.
    pub in_recovery: Option<bool>,
    /// The last switchover request.
    pub request: Option<Revision>,
}

/// The last result stays in force while the server is down, or if a pass fails.
pub(crate) async fn keep(
    server: Arc<Postgres>,
    mut triggers: watch::Receiver<Trigger>,
    checked: Recipient<HostChecked>,
) {
    let (mut check, mut report) = (HostCheck::default(), None::<HostReport>);
    let (mut seen, mut due_at) = (Trigger::default(), boottime());
    let mut pause = FILE_POLL_INTERVAL;
    while !matches!(timeout(pause, triggers.changed()).await, Ok(Err(_))) {
        let previous = std::mem::replace(&mut seen, *triggers.borrow_and_update());
        let published = report.clone();
        pause = FILE_POLL_INTERVAL;
        if let Some(is_standby) = seen.in_recovery {
            let report = report.get_or_insert_with(|| HostReport {
                is_incomplete: true,
                ..HostReport::default()
            });
            if seen.in_recovery != previous.in_recovery && seen.request == previous.request {
                (due_at, pause) = (boottime(), SETTLING_TIME);
            } else {
                let has_changed = check.has_host_changed(&server).await;
                if has_changed || report.checked_for != seen.request || boottime() >= due_at {
                    let interval = pass(&mut check, &server, seen.request, report).await;
                    pause = interval.clamp(SETTLING_TIME, pause);
                    // `pg_reload_conf()` may follow the change of a file.
                    due_at = boottime()
                        + if has_changed {
                            interval.min(RETRY_INTERVAL)
                        } else {
                            interval
                        };
                }
            }
            if is_standby {
                report.unlogged_tables.clear();
            }
        } else if let Some(report) = &mut report {
            // No check is possible, so the leader need not wait for one.
            report.checked_for = seen.request;
        }
        if let Some(changed) = report.as_ref().filter(|_| report != published) {
            mailbox::send(&checked, HostChecked(changed.clone()));
        }
    }
}

/// Returns the time until the next pass.
async fn pass(
    check: &mut HostCheck,
    server: &Postgres,
    request: Option<Revision>,
    report: &mut HostReport,
) -> Duration {
    let result = match check.pass(server, PASS_BUDGET).await {
        Ok(result) => result,
        Err(cause) => {
            log::debug!("could not check the host: {cause}");
            return FILE_POLL_INTERVAL;
        }
    };
    for failure in &result.failures {
        log::debug!("could not check the host for {failure}");
    }
    for kind in [&HOST_UNFIT, &PRIMARY_HOST_UNFIT, &ALTER_SYSTEM_IGNORED] {
        let found = result.findings.iter().filter(|it| it.kind == kind);
        kind.set_all(found.map(|it| (&it.subject, &it.error)));
    }
    let is_settled = result.report.defects.is_empty()
        && result.report.unchecked_databases <= result.failures.len();
    *report = HostReport {
        checked_for: request,
        ..result.report
    };
    match (report.is_incomplete, is_settled) {
        (true, _) => Duration::ZERO,
        (false, false) => RETRY_INTERVAL,
        (false, true) => PASS_INTERVAL,
    }
}
