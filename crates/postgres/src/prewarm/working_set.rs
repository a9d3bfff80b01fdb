//! Lists the pages in the primary's `shared_buffers`.
//!
//! The function of `pg_buffercache` is declared as a temporary one, in a transaction that is rolled
//! back. No database needs the extension, and no other session ever sees the function. That
//! transaction writes some WAL, so it is skipped while the buffers have hardly changed.

use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, Session, from_hex};
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::connection::Address;
use pgherd_types::{Result, err};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use tokio_postgres::SimpleQueryRow;

/// The progress of another host's backend is not visible. `BUFFERS_MAX` bounds the work instead.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// 128 GB with the default block size. Each takes two bytes in the agent.
const BUFFERS_MAX: u32 = 1 << 24;
/// The blocks of one row of the list. A 16-bit integer can address them.
const EXTENT_BLOCKS_MAX: u64 = 1 << 15;
/// The list is current until the primary has replaced a hundredth of it, and at least this much.
const CHANGED_BUFFERS_MIN: u64 = 128;
const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;
/// By fork number. The initialization fork is not used at run time.
const FORK_SUFFIXES: [&str; 3] = ["", "_fsm", "_vm"];

const FACTS: &str = "SELECT buffers_alloc, current_setting('block_size') AS block_bytes,
  (SELECT setting FROM pg_settings WHERE name = 'segment_size') AS segment_blocks,
  current_setting('server_version_num')::int / 10000 AS major_version, catalog_version_no
FROM pg_stat_bgwriter, pg_control_system()";
/// The timeouts end the transaction if this host vanishes. The replication role disables event
/// triggers. A function in the select list is not materialized in a temporary file.
const LIST: &str = "BEGIN;
SET LOCAL tcp_user_timeout = '30s'; SET LOCAL idle_in_transaction_session_timeout = '30s';
SET LOCAL session_replication_role = replica; SET LOCAL work_mem = '64MB';
CREATE FUNCTION pg_temp.buffers(OUT id int, OUT file oid, OUT tablespace oid, OUT database oid,
  OUT fork int2, OUT block int8, OUT is_dirty bool, OUT usage int2, OUT pins int)
  RETURNS SETOF record LANGUAGE c AS '$libdir/pg_buffercache', 'pg_buffercache_pages';
SELECT tablespace, database, file, fork, block / {extent} AS extent,
  encode(string_agg(int2send((block % {extent})::int2), ''), 'hex') AS blocks
FROM (SELECT (buffer).* FROM (SELECT pg_temp.buffers() AS buffer) AS every
  WHERE (buffer).fork < 3 LIMIT {limit}) AS used
GROUP BY 1, 2, 3, 4, 5 ORDER BY avg(usage) DESC;
ROLLBACK";

#[derive(Debug)]
pub(super) struct WorkingSet {
    pub block_bytes: u64,
    /// The most used first.
    pub extents: Vec<Extent>,
    /// The primary's count of buffer allocations before the list was taken.
    pub allocations: u64,
}

/// The buffers of one range of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// Relative to the data directory.
    pub path: PathBuf,
    /// The block of that file at which the range begins.
    pub first_block: u64,
    /// In ascending order, counted from `first_block`.
    pub blocks: Vec<u16>,
}

impl WorkingSet {
    pub fn block_count(&self) -> u64 {
        let counts = self.extents.iter().map(|extent| extent.blocks.len() as u64);
        counts.sum()
    }

    fn is_current(&self, allocations: u64) -> bool {
        allocations.abs_diff(self.allocations) < CHANGED_BUFFERS_MIN.max(self.block_count() / 100)
    }
}

/// How the primary, and therefore this standby, stores its relations.
struct Layout {
    segment_blocks: u64,
    /// The directory of this server within a tablespace.
    version_directory: String,
}

impl Layout {
    fn extent_blocks(&self) -> u64 {
        self.segment_blocks.clamp(1, EXTENT_BLOCKS_MAX)
    }

    fn directory(&self, tablespace: u32, database: u32) -> String {
        match tablespace {
            GLOBAL_TABLESPACE => "global".to_owned(),
            DEFAULT_TABLESPACE => format!("base/{database}"),
            _ => format!(
                "pg_tblspc/{tablespace}/{}/{database}",
                self.version_directory
            ),
        }
    }

    fn extent(&self, row: &SimpleQueryRow) -> Option<Extent> {
        let directory = self.directory(column(row, "tablespace")?, column(row, "database")?);
        let file: u32 = column(row, "file")?;
        let fork = FORK_SUFFIXES.get(column::<usize>(row, "fork")?)?;
        let first_block = column::<u64>(row, "extent")?.checked_mul(self.extent_blocks())?;
        let path = match first_block.checked_div(self.segment_blocks)? {
            0 => format!("{directory}/{file}{fork}"),
            segment => format!("{directory}/{file}{fork}.{segment}"),
        };
        let bytes = from_hex(row.get("blocks")?)?;
        let pairs = bytes.as_chunks().0.iter();
        let mut blocks: Vec<_> = pairs.map(|pair| u16::from_be_bytes(*pair)).collect();
        blocks.sort_unstable();
        Some(Extent {
            path: path.into(),
            first_block: first_block % self.segment_blocks,
            blocks,
        })
    }
}

/// `None` if `known` is still current.
pub(super) async fn fetch_if_changed(
    server: &Postgres,
    (host, port): &(String, u16),
    known: Option<&WorkingSet>,
) -> Result<Option<WorkingSet>> {
    let unexpected = || err!("could not parse the result of a query");
    let options = server.options_for_source();
    let address = Address::Tcp(host.clone(), *port);
    let session = Session::open(&options, &address, LIST_TIMEOUT).await?;
    let facts = session.rows(FACTS, STATEMENT_TIMEOUT).await?;
    let (allocations, block_bytes, layout) =
        facts.first().and_then(parse).ok_or_else(unexpected)?;
    if known.is_some_and(|known| known.is_current(allocations)) {
        return Ok(None);
    }
    let list = LIST
        .replace("{extent}", &layout.extent_blocks().to_string())
        .replace("{limit}", &BUFFERS_MAX.to_string());
    let rows = session.rows(&list, LIST_TIMEOUT).await?;
    let extents = spawn_blocking(move || rows.iter().map(|row| layout.extent(row)).collect());
    let extents: Option<_> = extents.await?;
    Ok(Some(WorkingSet {
        block_bytes,
        extents: extents.ok_or_else(unexpected)?,
        allocations,
    }))
}

/// The number of buffer allocations, the block size and the layout.
fn parse(facts: &SimpleQueryRow) -> Option<(u64, u64, Layout)> {
    let major_version: u32 = column(facts, "major_version")?;
    let catalog_version: u32 = column(facts, "catalog_version_no")?;
    let layout = Layout {
        segment_blocks: column(facts, "segment_blocks")?,
        version_directory: format!("PG_{major_version}_{catalog_version}"),
    };
    let block_bytes: u16 = column(facts, "block_bytes")?;
    Some((column(facts, "buffers_alloc")?, block_bytes.into(), layout))
}

fn column<T: FromStr>(row: &SimpleQueryRow, name: &str) -> Option<T> {
    row.try_get(name).ok()??.parse().ok()
}
