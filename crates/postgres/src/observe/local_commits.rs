//! Finds the settings of `synchronous_commit` with which commits do not wait for standbys.

use crate::config_files::users_file;
use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, Session};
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

/// Do the files of a crashed primary set such a level, or are they unreadable? `ALTER SYSTEM` may
/// have changed the level between the last query and the crash.
pub(crate) async fn after_crash(
    server: &Arc<Postgres>,
    data: &DataDirectory,
    state: &Server,
) -> bool {
    let needs_recovery = matches!(data, DataDirectory::Present(control)
        if !control.standby_signal && !control.state.is_shut_down());
    let is_down = matches!(state, Server::Stopped | Server::Orphaned | Server::Starting);
    if !is_down || !needs_recovery {
        return false;
    }
    let server = server.clone();
    let parameters = spawn_blocking(move || users_file::all_parameters(&server)).await;
    let parameters = parameters.unwrap_or_default();
    let level = parameters.get("synchronous_commit");
    parameters.is_empty() || level.is_some_and(|it| LocalCommits::is_local(it))
}
