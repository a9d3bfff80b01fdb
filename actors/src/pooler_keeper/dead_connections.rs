//! Closes one PgBouncer's connections to a lost leader.
//!
//! `RELOAD` and `RECONNECT` close only idle connections. `KILL` also closes busy ones, but
//! disconnects every client of the database, so it is sent only for databases that have such a
//! connection. `KILL` leaves the database paused. As for a pause, a watcher process and a record
//! for the next agent therefore exist until `RESUME` is confirmed.

use pgherd_clock::boottime;
use pgherd_pgbouncer::{Console, NAME_BYTES_MAX, Pooler, Server, Watcher};
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_state_file::{StateFile, names};
use pgherd_types::{PoolerTarget, err};
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::timeout;

const RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);
/// Limits how long a hung disk can block the console task.
const GUARD_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time the watcher process resumes the databases in place of a frozen agent.
const RESUME_DEADLINE: Duration = Duration::from_secs(3);

pub(super) struct DeadConnections {
    pooler: Pooler,
    program: PathBuf,
    /// Contains `unresumed`. PgBouncer does not list a paused wildcard database without clients.
    record: PathBuf,
    /// The databases that `KILL` may have left paused.
    unresumed: Vec<String>,
    watcher: Option<Watcher>,
}

impl DeadConnections {
    pub fn new(pooler: &Pooler, program: &Path, state_dir: &Path) -> Self {
        let name = pooler.to_string().replace('/', "_");
        let record = state_dir.join(names::KILLED_DATABASES.with(name));
        let recorded = std::fs::read(&record).ok();
        let unresumed = recorded.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            pooler: pooler.clone(),
            program: program.to_owned(),
            record,
            unresumed: unresumed.unwrap_or_default(),
            watcher: None,
        }
    }

    pub fn must_resume(&self) -> bool {
        !self.unresumed.is_empty()
    }

    pub async fn resume(&mut self) -> Result<(), SqlError> {
        Console::open(&self.pooler)
            .await?
            .resume_all(&self.unresumed)
            .await?;
        self.mark_resumed();
        Ok(())
    }

    pub fn mark_resumed(&mut self) {
        if self.must_resume() {
            (self.unresumed, self.watcher) = (Vec::new(), None);
            let _ = std::fs::remove_file(&self.record);
        }
    }

    /// Kills those of the `redirected` databases that still wait for the lost leader.
    pub async fn close(
        &mut self,
        console: &Console,
        redirected: &[String],
        lost: &PoolerTarget,
    ) -> Result<(), SqlError> {
        let addresses = resolve(lost).await;
        let servers = console.servers().await?;
        let dead = affected(&servers, redirected, addresses.as_deref(), lost.port);
        if dead.is_empty() {
            return Ok(());
        }
        let (pooler, member) = (self.pooler.clone(), &lost.member);
        self.guard(&dead).await.map_err(|cause| {
            SqlError::Unreachable(err!(
                "could not start the process that resumes PgBouncer if pgherd crashes",
                source = cause
            ))
        })?;
        for database in &dead {
            console.kill(database).await?;
            log::warn!(
                "PgBouncer {pooler} had busy connections to the lost leader {member}; \
                 disconnected all clients of database {database:?}"
            );
        }
        self.mark_resumed();
        Ok(())
    }

    async fn guard(&mut self, databases: &[String]) -> io::Result<()> {
        self.unresumed = databases.to_vec();
        let (program, pooler) = (self.program.clone(), self.pooler.clone());
        let (record, databases) = (StateFile::unsynced(&self.record), databases.to_vec());
        let start = move || {
            record.write(serde_json::to_vec(&databases)?)?;
            Watcher::start(
                &program,
                vec![pooler],
                databases,
                boottime() + RESUME_DEADLINE,
            )
        };
        let started = timeout(GUARD_TIMEOUT, spawn_blocking(start)).await?;
        self.watcher = Some(started.map_err(std::io::Error::other)??);
        Ok(())
    }
}

/// `None` if the host name cannot be resolved, for example because it vanished with the machine.
async fn resolve(server: &PoolerTarget) -> Option<Vec<IpAddr>> {
    let found = timeout(
        RESOLVE_TIMEOUT,
        lookup_host((server.host.as_str(), server.port)),
    )
    .await;
    Some(found.ok()?.ok()?.map(|address| address.ip()).collect())
}

/// The databases with a busy connection to the lost leader that predates the redirection.
fn affected(
    servers: &[Server],
    redirected: &[String],
    addresses: Option<&[IpAddr]>,
    port: u16,
) -> Vec<String> {
    let is_dead = |server: &&Server| {
        let is_at = |addresses: &[IpAddr]| server.address.is_some_and(|it| addresses.contains(&it));
        server.is_busy && server.is_obsolete && server.port == port && addresses.is_none_or(is_at)
    };
    // Clients choose the names of wildcard databases, and the console rejects long ones.
    let fits = |name: &&String| name.len() + name.matches('"').count() <= NAME_BYTES_MAX;
    let names: BTreeSet<_> = servers
        .iter()
        .filter(is_dead)
        .map(|it| &it.database)
        .collect();
    names
        .into_iter()
        .filter(|name| redirected.contains(name))
        .filter(fits)
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_redirected_databases_with_a_busy_connection_to_the_lost_leader_are_killed() {
        let (lost, other) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        let server = |database: &str, address, is_busy, is_obsolete| Server {
            database: database.to_owned(),
            address: Some(address),
            port: 5432,
            is_busy,
            is_obsolete,
        };
        let servers = [
            server("dead", lost, true, true),
            server("dead", lost, true, true),
            server("idle", lost, false, true),
            server("foreign", lost, true, true),
            server("elsewhere", other, true, true),
            server("new", other, true, false),
        ];
        let redirected = ["dead", "idle", "elsewhere", "new"].map(str::to_owned);
        assert_eq!(
            affected(&servers, &redirected, Some(&[lost]), 5432),
            ["dead"]
        );
        assert_eq!(
            affected(&servers, &redirected, Some(&[lost]), 5433),
            [""; 0]
        );
        assert_eq!(
            affected(&servers, &redirected, None, 5432),
            ["dead", "elsewhere"]
        );
    }
}
