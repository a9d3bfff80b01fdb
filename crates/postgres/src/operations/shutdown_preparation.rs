//! One round of the work that a primary does before a planned shutdown, while it still serves
//! clients. The shutdown must write the dirty buffers and send the remaining WAL, so both are done
//! beforehand.

use crate::operations::checkpoint::checkpoint;
use crate::server::Postgres;
use crate::server::session::STATEMENT_TIMEOUT;
use crate::sql::queries;
use pgherd_clock::boottime;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Lsn, ProgressTimer, Result, bail};
use std::time::Duration;

/// The shutdown sends this much WAL in a moment.
const BACKLOG_BYTES_MAX: u64 = 4 << 20;
/// The default of `wal_sender_timeout`. One flush of a slow standby can take most of this time, and
/// an unreachable standby is disconnected earlier.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The end of the WAL, and the position of the most advanced standby. Other receivers replay nothing,
/// or are connected to a database.
const POSITIONS: &str = "SELECT pg_current_wal_flush_lsn(), max(flush_lsn - '0/0') \
    FROM pg_stat_replication JOIN pg_stat_activity USING (pid) \
    WHERE replay_lsn IS NOT NULL AND datid IS NULL";

/// `report` receives the number of bytes that the checkpoint has written and a standby has flushed
/// so far.
pub async fn prepare_shutdown(server: &Postgres, mut report: impl FnMut(u64)) -> Result<()> {
    let mut written = 0;
    let report_written = |bytes| {
        written = bytes;
        report(bytes);
    };
    checkpoint(server, report_written).await?;
    match await_standby(server, |flushed| report(written + flushed)).await {
        Ok(Backlog::Sent) => {}
        Ok(Backlog::Grows) => bail!("WAL is written faster than any standby receives it"),
        Err(cause) => log::info!("not waiting for a standby before the shutdown: {cause}"),
    }
    Ok(())
}

enum Backlog {
    Sent,
    /// Any further preparation would prolong the shutdown.
    Grows,
}

/// Waits until a standby has flushed the WAL that exists now, as long as one gains on the primary.
async fn await_standby(
    server: &Postgres,
    mut report: impl FnMut(u64),
) -> Result<Backlog, SqlError> {
    let session = queries::reuse_or_open(server).await?;
    let (mut target, mut start) = (None, None);
    let mut timer = ProgressTimer::start(None, boottime());
    loop {
        let rows = session.rows(POSITIONS, STATEMENT_TIMEOUT).await?;
        let column = |index| rows.first()?.get(index);
        let end = column(0).and_then(|text| text.parse::<Lsn>().ok());
        let flushed = column(1).and_then(|text| text.parse().ok()).map(Lsn);
        (target, start) = (target.or(end), start.or(flushed));
        timer.observe(flushed, boottime());
        if distance(flushed, target) <= BACKLOG_BYTES_MAX
            || timer.is_stalled(STALL_TIMEOUT, boottime())
        {
            return Ok(Backlog::Sent);
        }
        if distance(flushed, end) > distance(start, target) + BACKLOG_BYTES_MAX {
            return Ok(Backlog::Grows);
        }
        report(distance(start, flushed));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn distance(from: Option<Lsn>, to: Option<Lsn>) -> u64 {
    from.zip(to).map_or(0, |(from, to)| to.ahead_of(from))
}
