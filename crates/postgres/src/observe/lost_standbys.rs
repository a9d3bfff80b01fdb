//! Terminates the walsender of a standby that has acknowledged no packet for 3 s, because it keeps
//! the standby's slot and name. [`tcp_timeouts`] has the other half of this rule.

use crate::config_files::tcp_timeouts;
use crate::server::Postgres;
use pgherd_postmaster::belongs_to;
use pgherd_process::task::spawn_blocking;
use pgherd_process::{PidFd, unacknowledged_for};
use pgherd_types::{WalSender, millis};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

/// The measurement doubles with each retransmission, so it exceeds this after up to twice as long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);
/// A standby reconnects only after it has replayed the WAL that it has.
const REPLAY_LAG_MAX: Duration = Duration::from_secs(10);
const EXIT_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) async fn disconnect(server: &Postgres, senders: &[WalSender]) {
    for sender in senders.iter().filter(|sender| may_be_lost(server, sender)) {
        let (data_dir, pid) = (server.options.data_dir.clone(), sender.pid.cast_signed());
        if spawn_blocking(move || terminate_if_lost(pid, &data_dir))
            .await
            .unwrap_or(false)
        {
            log::warn!(
                "{} has acknowledged no packet for {} s; closing its replication connection",
                sender.application_name,
                TIMEOUT.as_secs()
            );
        }
    }
}

fn may_be_lost(server: &Postgres, sender: &WalSender) -> bool {
    let has_users_timeout = || {
        let parameters = server.config().parameters;
        tcp_timeouts::DISABLED_BY
            .iter()
            .any(|name| parameters.contains_key(*name))
    };
    let is_member = || {
        let options = server.current();
        sender.replayed.is_some() && sender.usename == options.user_of(&options.replication)
    };
    sender.written < sender.sent
        && sender.replied_ms_ago > Some(millis(TIMEOUT) / 2)
        && sender.replay_lag_ms < Some(millis(REPLAY_LAG_MAX))
        && is_member()
        && !has_users_timeout()
}

/// The second signal interrupts a walsender that waits to send the error of the first.
fn terminate_if_lost(pid: i32, data_dir: &Path) -> bool {
    let is_lost = |_: &PidFd| belongs_to(pid, data_dir) && unacknowledged_for(pid) >= TIMEOUT;
    let Some(process) = PidFd::open(pid).ok().filter(is_lost) else {
        return false;
    };
    let _ = process.signal(Signal::TERM);
    if !process.wait(EXIT_TIMEOUT) {
        let _ = process.signal(Signal::TERM);
    }
    true
}
