//! Finds the settings of `synchronous_commit` with which commits do not wait for standbys.

use crate::config_files::config_paths::configured_value;
use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, Session};
use parking_lot::{Mutex, MutexGuard};
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{DataDirectory, LocalCommits, Server};
use std::sync::Arc;
use tokio_postgres::SimpleQueryRow;

/// Both catalogs are shared, so one database shows the settings of all. A default of the agent's
/// own role or database hides the server's value, which is then read from the files.
///
/// This is not part of the monitoring query, which must not fail because a catalog is locked or a
/// name is not valid UTF-8. The result is in every status document, so it is limited.
const QUERY: &str = "
SELECT * FROM (
  SELECT 'server' AS scope, NULL::name AS name, NULL::name AS database,
    CASE WHEN source IN ('global', 'database', 'user', 'database user') THEN
      (SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = s.name ORDER BY f.seqno DESC LIMIT 1)
    ELSE setting END AS level
  FROM pg_settings s WHERE name = 'synchronous_commit'
  UNION ALL
  SELECT 'subscription', subname, datname, subsynccommit
  FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subenabled
  UNION ALL
  SELECT 'sessions', rolname, datname, split_part(assignment, '=', 2)
  FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
    LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS assignment
  WHERE lower(split_part(assignment, '=', 1)) = 'synchronous_commit'
) AS levels WHERE lower(level) NOT IN ('on', 'true', 'yes', '1', 'remote_write', 'remote_apply')
ORDER BY scope <> 'server', scope DESC, name, database LIMIT 20";

/// An error means that the connection is unusable.
pub(crate) async fn of_running(session: &Session) -> Result<Vec<LocalCommits>, SqlError> {
    match session.rows(QUERY, STATEMENT_TIMEOUT).await {
        Ok(rows) => Ok(rows.iter().map(setting).collect()),
        Err(error) if error.is_refusal() => {
            log::debug!("could not read the settings of synchronous_commit: {error}");
            Ok(vec![LocalCommits::Unknown])
        }
        Err(error) => Err(error),
    }
}

fn setting(row: &SimpleQueryRow) -> LocalCommits {
    let column = |name: &str| row.try_get(name).map(|text| text.map(str::to_owned));
    let columns = ["scope", "name", "database", "level"].map(column);
    let [Ok(Some(scope)), Ok(name), Ok(database), Ok(Some(level))] = columns else {
        return LocalCommits::Unknown;
    };
    match (scope.as_str(), name, database) {
        ("server", ..) => LocalCommits::Server { level },
        ("subscription", Some(name), Some(database)) => LocalCommits::Subscription {
            name,
            database,
            level,
        },
        (_, role, database) => LocalCommits::Sessions {
            role,
            database,
            level,
        },
    }
}

/// `ALTER SYSTEM` may have changed the level between the last query and a crash. The files are read
/// once per crash.
#[derive(Debug, Default)]
pub(crate) struct LevelAfterCrash(Mutex<Option<bool>>);

impl LevelAfterCrash {
    pub async fn is_local(
        &self,
        server: &Arc<Postgres>,
        data: &DataDirectory,
        state: &Server,
    ) -> bool {
        let needs_recovery = matches!(data, DataDirectory::Present(control)
            if !control.standby_signal && !control.state.is_shut_down());
        let is_down = matches!(state, Server::Stopped | Server::Orphaned | Server::Starting);
        if !is_down || !needs_recovery {
            *self.known() = None;
            return false;
        }
        if let Some(is_local) = *self.known() {
            return is_local;
        }
        let server = server.clone();
        let level = spawn_blocking(move || configured_value(&server, "synchronous_commit")).await;
        let level = level.unwrap_or_default();
        let is_local = level.is_none_or(|level| LocalCommits::is_local(&level));
        *self.known() = Some(is_local);
        is_local
    }

    fn known(&self) -> MutexGuard<'_, Option<bool>> {
        self.0.lock()
    }
}
