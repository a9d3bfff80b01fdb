//! Bootstraps a new cluster and its roles. initdb creates the cluster in the staging directory; a
//! custom method creates it in the data directory (`custom_bootstrap.rs`). A private server then
//! creates the roles and runs the user's script. The files of a failed attempt are kept for
//! inspection.

use crate::config_files::{self, Recovery, passfile};
use crate::data_dir::cluster_id;
use crate::data_dir::copy_layout::CopyLayout;
use crate::data_dir::replaced_data::keep_failed;
use crate::data_dir::staging::{install, require_replaceable};
use crate::data_dir::tool::{Tool, one_time_password};
use crate::data_dir::{in_place, interrupted, mounts, operation_marker};
use crate::operations::private_server::{FirstLogin, NO_SUBSCRIPTIONS, PrivateServer};
use crate::operations::roles::{self, Password};
use crate::operations::{custom_bootstrap, from_repository, initdb, unarchived_wal};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::control_data::{is_data, is_incomplete, major_version};
use crate::server::file_modes::write_server_file;
use crate::server::session::{STATEMENT_TIMEOUT, Session};
use crate::server::{Postgres, files, flush};
use pgherd_sql_client::conninfo::pair;
use pgherd_sql_client::credentials::Credentials;
use pgherd_state_file::names;
use pgherd_types::log_warning;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Creates the cluster and its roles. PostgreSQL is stopped afterwards.
pub async fn bootstrap(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    if let Some(check) = &server.bootstrap_check {
        check.verify().map_err(OperationError::failed)?;
    }
    require_replaceable(server, false)?;
    mounts::require_none(server)?;
    interrupted::clear_staging(server)?;
    if is_incomplete(&server.options)? {
        keep_failed(server, &server.real_data_dir(), &is_data)?;
        in_place::forget(server)?;
    }
    // The state directory may be left from another cluster.
    let _ = files::remove(&server.options.known_stanza_file());
    unarchived_wal::stop_background_archiver(server);
    interrupted::begin(server, "bootstrap")?;
    let staging = server.staging();
    let created = match create(server, &staging, control).await {
        Ok(()) => control
            .check_cancelled()
            .and_then(|()| install(server, &CopyLayout::default(), false)),
        Err(e) => Err(e),
    };
    if let Err(e) = &created {
        if matches!(e, OperationError::Failed(_)) && staging.exists() {
            keep_failed(server, &staging, &|_| true)?;
        }
        interrupted::discard_staging(server)?;
    }
    operation_marker::finish(server)?;
    created
}

async fn create(server: &Postgres, staging: &Path, control: &OperationControl) -> Outcome<()> {
    let options = server.current();
    let login = match (&options.from_backup, &options.bootstrap_tool) {
        (Some(source), _) => custom_bootstrap::stage(server, staging, || {
            from_repository::bootstrap(server, source, control)
        })?,
        (None, Some(tool)) => custom_bootstrap::run(server, tool, staging, control)?,
        (None, None) => by_initdb(server, staging, control)?,
    };
    if options.from_backup.is_some() || options.bootstrap_tool.is_some() {
        cluster_id::store(server, staging, &cluster_id::draw(true)?)?;
    }
    // After a major upgrade, a restored backup has another version than `bin_dir`.
    let _binaries = major_version(staging).map(|it| server.options.clone_version(it));
    config_files::write_at(server, staging, &server.config(), Recovery::Primary)?;
    append_bootstrap_hba(server, staging)?;
    with_roles(server, staging, &login, true, control).await
}

/// Gives the roles of a restored data directory the configured passwords again.
pub async fn reset_passwords(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let dir = &server.options.data_dir;
    let login = custom_bootstrap::temporary_superuser(server, dir)?;
    with_roles(server, dir, &login, false, control).await
}

/// Sets up the roles with a private server. Only a new cluster runs the user's script.
async fn with_roles(
    server: &Postgres,
    dir: &Path,
    login: &FirstLogin,
    is_new: bool,
    control: &OperationControl,
) -> Outcome<()> {
    control.check_cancelled()?;
    let options = server.current();
    let superuser = options.user_of(&options.superuser);
    let first = options.user_of(&login.credentials);
    let is_restored = !is_new || options.from_backup.is_some();
    let overrides = [
        login.unflushed.then_some(("fsync", "off")),
        is_restored.then_some(NO_SUBSCRIPTIONS),
    ];
    let overrides: Vec<_> = overrides.into_iter().flatten().collect();
    let private = PrivateServer::start(server, dir, &[&first, &superuser], &overrides, control)?;
    set_up(server, &private, login, &superuser, is_new, control).await?;
    private.stop()?;
    if login.unflushed {
        flush::data(dir)?;
    }
    Ok(())
}

fn by_initdb(server: &Postgres, staging: &Path, control: &OperationControl) -> Outcome<FirstLogin> {
    // An empty database must not replace a lost one. An unreadable repository proves no loss.
    let work = server.options.backup_dir();
    if let Ok(Some(refusal)) = from_repository::stanza_conflict(&server.options, work, control) {
        return Err(refusal);
    }
    cluster_id::require_new_cluster(server)?;
    let mut credentials = server.current().superuser.clone();
    if credentials.password.is_none() {
        credentials.password = Some(one_time_password()?);
    }
    let unflushed = initdb::run(
        server,
        staging,
        credentials.password.as_deref().unwrap_or_default(),
        control,
    )?;
    Ok(FirstLogin {
        credentials,
        temporary: false,
        unflushed,
    })
}

/// Creates the superuser, runs the user's script, then creates the other roles.
async fn set_up(
    server: &Postgres,
    private: &PrivateServer<'_>,
    login: &FirstLogin,
    superuser: &str,
    is_new: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let session = private.session(&login.credentials).await?;
    roles::disable_statement_logging(&session).await?;
    let configured = server.current().superuser.password.clone();
    let script_password = configured
        .clone()
        .or_else(|| login.credentials.password.clone())
        .unwrap_or_default();
    // Without a configured password the superuser has a one-time password for the script. After
    // that it gets its former password back.
    let former_password = match (&configured, login.temporary) {
        (Some(_), _) => None,
        (None, true) => Some(roles::stored_password(&session, superuser).await?),
        (None, false) => Some(Password::None),
    };
    roles::make_superuser(&session, superuser, &script_password).await?;
    if is_new {
        if server.current().from_backup.is_some() {
            from_repository::detach_subscriptions(server, &server.staging(), &session).await?;
            from_repository::log_foreign_servers(private, &session, &login.credentials).await;
        }
        log_encoding(&session).await;
        roles::create_application(server, &session).await?;
        run_script(server, private, superuser, &script_password, control)?;
    }
    roles::create(server, &session).await?;
    if let Some(former_password) = former_password {
        roles::set_password(&session, superuser, &former_password).await?;
    }
    if login.temporary {
        drop_temporary(&session, superuser, &login.credentials).await?;
    }
    Ok(())
}

/// Logs encoding and collation, because they cannot be changed later.
async fn log_encoding(session: &Session) {
    let text = "SELECT pg_encoding_to_char(encoding), datcollate FROM pg_database WHERE datname = 'template1'";
    let rows = session
        .rows(text, STATEMENT_TIMEOUT)
        .await
        .unwrap_or_default();
    let Some(row) = rows.first() else {
        return;
    };
    let (Some(encoding), Some(collation)) = (row.get(0), row.get(1)) else {
        return;
    };
    log::info!("the new cluster has encoding {encoding} and collation {collation}");
    if encoding == "SQL_ASCII" {
        log_warning!(
            "the new cluster uses SQL_ASCII and does not validate text encoding",
            hint = "if that is unintended, set encoding and locale in bootstrap.initdb, or LANG \
                    for pgherd, and bootstrap the cluster again"
        );
    }
}

async fn drop_temporary(
    session: &Session,
    superuser: &str,
    credentials: &Credentials,
) -> Outcome<()> {
    roles::drop_as(
        session,
        superuser,
        credentials.username.as_deref().unwrap_or_default(),
    )
    .await
}

/// Runs the script `bootstrap.post_bootstrap`.
fn run_script(
    server: &Postgres,
    private: &PrivateServer<'_>,
    superuser: &str,
    password: &str,
    control: &OperationControl,
) -> Outcome<()> {
    let options = &server.options;
    let Some(command) = &options.post_bootstrap else {
        return Ok(());
    };
    log::info!("running post_bootstrap");
    let host = private.socket_directory().display().to_string();
    let port = options.listen_port;
    let pgpass = server.state.path().join(names::PGPASS.with("bootstrap"));
    let credentials = Credentials {
        password: Some(password.to_owned()),
        ..Credentials::default()
    };
    passfile::write(
        &pgpass,
        &host,
        port,
        superuser,
        &credentials,
        options.run_as,
    )?;
    let dsn = [
        pair("dbname", &options.database),
        pair("user", superuser),
        pair("host", &host),
        pair("port", &port.to_string()),
    ];
    let result = Tool {
        what: "the post_bootstrap script".to_owned(),
        command,
        arguments: vec![dsn.join(" ")],
        env: vec![
            ("PGPASSFILE", pgpass.display().to_string()),
            (
                "PGOPTIONS",
                "-c synchronous_commit=local -c statement_timeout=0".to_owned(),
            ),
        ],
        operation: "bootstrap",
        log: names::POST_BOOTSTRAP_LOG.to_owned(),
    }
    .run(server, control);
    let _ = files::remove(&pgpass);
    result
}

/// Appends the lines of `bootstrap.pg_hba`, unless `postgresql.pg_hba` replaces the whole file.
fn append_bootstrap_hba(server: &Postgres, staging: &Path) -> Outcome<()> {
    if !server.config().pg_hba.is_empty() || server.options.bootstrap_pg_hba.is_empty() {
        return Ok(());
    }
    let path = staging.join("pg_hba.conf");
    let old = match fs::read_to_string(&path) {
        Err(e) if e.kind() == ErrorKind::NotFound => String::new(),
        other => other.tried(|| format!("read {}", path.display()))?,
    };
    write_server_file(
        staging,
        &path,
        &format!("{old}\n{}\n", server.options.bootstrap_pg_hba.join("\n")),
        server.options.run_as,
    )
}
