//! Finds what would prevent a rewind after the next failover, while the cluster is still healthy.
//! Any member can become the target of a rewind or its source.

use crate::config_files::cache_file;
use crate::data_dir::own_files::require_unshared_tablespaces;
use crate::operations::roles::REWIND_FUNCTIONS;
use crate::process::error::Outcome;
use crate::server::session::{self, STATEMENT_TIMEOUT, Session, literal};
use crate::server::tree::Tree;
use crate::settings::options::PostgresOptions;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, bail, err};
use rustix::fs::{Access, access};
use std::path::Path;

/// PostgreSQL has written their files itself.
const DATA_DIRECTORIES: [&str; 3] = ["base", "global", "pg_tblspc"];
const LACKS_FULL_PAGES: &str = "SELECT 1 WHERE current_setting('full_page_writes') = 'off' \
    OR 'on' NOT IN (current_setting('wal_log_hints'), current_setting('data_checksums'))";

/// The obstacles on this member, whose server must be running. Blocks to read the data directory.
pub async fn rewind_obstacles(options: &PostgresOptions) -> Result<Vec<Error>, SqlError> {
    if cache_file::dynamic(options).settings.rewind.use_pg_rewind != Some(true) {
        return Ok(Vec::new());
    }
    let dir = &options.data_dir;
    let of_files = [require_unshared_tablespaces(dir), require_readable(dir)];
    let mut obstacles = Vec::from_iter(
        of_files
            .into_iter()
            .filter_map(Result::err)
            .map(Error::from),
    );
    let config = cache_file::cached_config(options);
    let address = session::address(options, &config, options.use_unix_socket);
    let session = Session::open(options, &address, STATEMENT_TIMEOUT).await?;
    if !session.column(LACKS_FULL_PAGES).await?.is_empty() {
        obstacles.push(err!(
            "pg_rewind needs full_page_writes, and wal_log_hints or data checksums",
            hint = "enable both parameters with pgherd edit-config, and run pgherd restart CLUSTER --rolling"
        ));
    }
    let role = options.user_of(options.rewind.as_ref().unwrap_or(&options.superuser));
    let denied = session.column(&denied_functions(&role)).await?.join(", ");
    if !denied.is_empty() {
        obstacles.push(err!(
            "role {role} may not execute the functions that pg_rewind calls",
            hint = "on the primary, grant it EXECUTE on {denied}"
        ));
    }
    Ok(obstacles)
}

/// A missing role is created by the leader.
fn denied_functions(role: &str) -> String {
    format!(
        "SELECT name FROM pg_roles, unnest(ARRAY[{}]) AS name \
         WHERE rolname = {} AND NOT has_function_privilege(oid, name, 'EXECUTE')",
        REWIND_FUNCTIONS.map(literal).join(", "),
        literal(role)
    )
}

/// The local equivalent of [`super::source_files`], which opens no file and so cannot block.
fn require_readable(dir: &Path) -> Outcome<()> {
    let is_copied = |entry: &Path| !DATA_DIRECTORIES.iter().any(|name| entry == Path::new(name));
    for (path, _) in Tree::read(dir, is_copied)?.files {
        let path = dir.join(path);
        // The file may have been removed since.
        let is_unreadable = path.metadata().is_ok_and(|file| {
            !(file.is_file() || file.is_dir())
                || access(&path, Access::READ_OK) == Err(rustix::io::Errno::ACCESS)
        });
        if is_unreadable {
            bail!(
                "pg_rewind could not read {} from this member",
                path.display(),
                hint = "move it elsewhere (for a socket, see unix_socket_directories), or change its \
                        owner to the PostgreSQL user"
            );
        }
    }
    Ok(())
}
