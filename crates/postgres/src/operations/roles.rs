//! Creates the roles of a new cluster, and missing roles of an existing one.

use crate::conditions::ROLE_INCOMPLETE;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::Postgres;
use crate::server::accept::own_socket;
use crate::server::session::{STATEMENT_TIMEOUT, Session, identifier, literal};
use crate::settings::options::PostgresOptions;
use crate::sql::queries;
use pgherd_postmaster::find_postmaster;
use pgherd_sql_client::credentials::Credentials;
use pgherd_types::err;
use postgres_protocol::password::{md5, scram_sha_256};
use std::sync::Arc;

/// Keeps statements about passwords out of the server's log. Sets only the parameters that the
/// server's version has.
pub const QUIET: &str = "SET synchronous_commit = 'local';
  SELECT set_config(s.name, v.value, false) FROM pg_settings s JOIN (VALUES ('log_statement', 'none'), ('log_min_duration_statement', '-1'),
    ('log_min_duration_sample', '-1'), ('log_transaction_sample_rate', '0'), ('log_min_error_statement', 'panic'),
    ('debug_print_parse', 'off'), ('debug_print_rewritten', 'off'), ('debug_print_plan', 'off')) v (name, value) ON s.name = v.name";
/// The role for pg_rewind must be allowed to call these functions.
pub(super) const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// The stored form of a role's password.
pub(crate) enum Password {
    None,
    /// The value in `pg_authid`.
    Stored(String),
}

/// Disables statement logging for this session.
pub(crate) async fn disable_statement_logging(session: &Session) -> Outcome<()> {
    run(session, QUIET).await
}

/// Creates or changes the superuser.
pub(crate) async fn make_superuser(session: &Session, name: &str, password: &str) -> Outcome<()> {
    let credentials = Credentials {
        password: Some(password.to_owned()),
        ..Credentials::default()
    };
    create_role(session, name, "SUPERUSER LOGIN", &credentials).await
}

/// The stored password of a role.
pub(crate) async fn stored_password(session: &Session, name: &str) -> Outcome<Password> {
    let query = format!(
        "SELECT rolpassword FROM pg_authid WHERE rolname = {}",
        literal(name)
    );
    let rows = session
        .rows(&query, STATEMENT_TIMEOUT)
        .await
        .tried(|| "read a role".to_owned())?;
    Ok(rows
        .first()
        .and_then(|r| r.get(0))
        .map_or(Password::None, |stored| Password::Stored(stored.to_owned())))
}

/// Sets the stored password of a role.
pub(crate) async fn set_password(
    session: &Session,
    name: &str,
    password: &Password,
) -> Outcome<()> {
    let password = match password {
        Password::None => " NULL".to_owned(),
        Password::Stored(stored) => literal(stored),
    };
    run(
        session,
        &format!("ALTER ROLE {} PASSWORD{password}", identifier(name)),
    )
    .await
}

/// Changes the passwords of these roles on the primary. A role without a password is skipped.
pub async fn change_passwords(server: &Arc<Postgres>, passwords: &[(&str, &str)]) -> Outcome<()> {
    let session = queries::open_new(server)
        .await
        .tried(|| "connect to PostgreSQL".to_owned())?;
    disable_statement_logging(&session).await?;
    for (name, password) in passwords {
        if let Password::Stored(_) = stored_password(&session, name).await? {
            let stored = Password::Stored(stored_form(&session, name, password).await?);
            set_password(&session, name, &stored).await?;
        }
    }
    Ok(())
}

/// Drops the role with which this session is connected. The session acts as the superuser for that.
pub(crate) async fn drop_as(session: &Session, superuser: &str, name: &str) -> Outcome<()> {
    run(
        session,
        &format!("SET SESSION AUTHORIZATION {}", identifier(superuser)),
    )
    .await?;
    run(session, &format!("DROP ROLE {}", identifier(name))).await
}

/// Creates the roles for replication and for pg_rewind, and sets a rotated application password.
pub(crate) async fn create(server: &Postgres, session: &Session) -> Outcome<()> {
    let options = server.current();
    let superuser = options.user_of(&options.superuser);
    if let Some(role) = options
        .application
        .as_ref()
        .filter(|_| options.application_is_rotated)
    {
        create_role(session, &options.user_of(role), "LOGIN", role).await?;
    }
    let replication = options.user_of(&options.replication);
    if replication != superuser {
        create_role(
            session,
            &replication,
            "REPLICATION LOGIN",
            &options.replication,
        )
        .await?;
    }
    let Some(credentials) = &options.rewind else {
        return Ok(());
    };
    let rewind = options.user_of(credentials);
    if rewind == superuser {
        return Ok(());
    }
    let privileges = if rewind == replication {
        "REPLICATION LOGIN"
    } else {
        "LOGIN"
    };
    create_role(session, &rewind, privileges, credentials).await?;
    grant_rewind(session, &rewind).await
}

/// Creates the application's role and its database, unless a restored backup has that database.
pub(crate) async fn create_application(server: &Postgres, session: &Session) -> Outcome<()> {
    let options = server.current();
    let Some(credentials) = &options.application else {
        return Ok(());
    };
    let name = options.user_of(credentials);
    create_role(session, &name, "LOGIN", credentials).await?;
    let action = || format!("create the database {name}");
    let query = format!(
        "SELECT 1 FROM pg_database WHERE datname = {}",
        literal(&name)
    );
    if session
        .rows(&query, STATEMENT_TIMEOUT)
        .await
        .tried(action)?
        .is_empty()
    {
        // Copying the template can take longer than the session's timeout.
        run(session, "SET statement_timeout = 0").await?;
        let create = format!("CREATE DATABASE {0} OWNER {0}", identifier(&name));
        session
            .rows(&create, options.ctl_timeout)
            .await
            .tried(action)?;
        let revoke = format!(
            "REVOKE CONNECT ON DATABASE {} FROM PUBLIC",
            identifier(&name)
        );
        run(session, &revoke).await?;
    }
    Ok(())
}

async fn grant_rewind(session: &Session, name: &str) -> Outcome<()> {
    for function in REWIND_FUNCTIONS {
        run(
            session,
            &format!(
                "GRANT EXECUTE ON FUNCTION {function} TO {}",
                identifier(name)
            ),
        )
        .await?;
    }
    Ok(())
}

/// Creates missing roles on a running primary. Existing roles are not changed, except that they get
/// missing privileges and a missing password. Returns false if the caller must retry.
pub async fn complete(server: &Arc<Postgres>) -> bool {
    let accepts_clients = || {
        find_postmaster(&server.options.data_dir)
            .is_some_and(|postmaster| postmaster.accepts_clients())
    };
    let error = match server.is_left_alone() || !accepts_clients() {
        true => None,
        // The server may have been stopped meanwhile.
        false => complete_all(server)
            .await
            .err()
            .filter(|_| accepts_clients()),
    };
    let problem = error.map(|e| {
        err!(
            "a role of postgresql.authentication is missing or incomplete",
            source = e
        )
    });
    server.conditions.set(&ROLE_INCOMPLETE, "", problem.clone());
    problem.is_none()
}

async fn complete_all(server: &Arc<Postgres>) -> Outcome<()> {
    let options = server.current();
    let session = match queries::open_new(server).await {
        Ok(session) => session,
        Err(e) if e.is_refusal() => {
            // Through its Unix socket the server may accept a process of its own user without a
            // password. If it does not, the next observation reports the refusal.
            let Some(session) = open_by_socket(server).await else {
                return Ok(());
            };
            if is_in_recovery(&session).await? {
                return Ok(());
            }
            let name = options.user_of(&options.superuser);
            disable_statement_logging(&session).await?;
            complete_role(
                &session,
                &name,
                "SUPERUSER LOGIN",
                "rolsuper AND rolcanlogin",
                &options.superuser,
            )
            .await?;
            session
        }
        // The server is starting or shutting down.
        Err(_) => return Ok(()),
    };
    // A standby gets the roles from its primary.
    if is_in_recovery(&session).await? {
        return Ok(());
    }
    disable_statement_logging(&session).await?;
    let superuser = options.user_of(&options.superuser);
    let replication = options.user_of(&options.replication);
    if replication != superuser {
        let has_privileges = "(rolreplication OR rolsuper) AND rolcanlogin";
        complete_role(
            &session,
            &replication,
            "REPLICATION LOGIN",
            has_privileges,
            &options.replication,
        )
        .await?;
    }
    let Some(credentials) = &options.rewind else {
        return Ok(());
    };
    let rewind = options.user_of(credentials);
    if rewind == superuser || rewind == replication {
        return Ok(());
    }
    let is_new = complete_role(&session, &rewind, "LOGIN", "rolcanlogin", credentials).await?;
    if is_new {
        grant_rewind(&session, &rewind).await?;
    }
    Ok(())
}

async fn is_in_recovery(session: &Session) -> Outcome<bool> {
    queries::in_recovery(session)
        .await
        .tried(|| "check whether the server is in recovery".to_owned())
}

/// A session without a password through the Unix socket of the running server.
async fn open_by_socket(server: &Postgres) -> Option<Session> {
    let options = PostgresOptions {
        superuser: Credentials::default(),
        ..server.current().as_ref().clone()
    };
    let socket = own_socket(&options.data_dir)?;
    Session::open(&options, &socket, STATEMENT_TIMEOUT)
        .await
        .ok()
}

/// Creates a role, or adds missing privileges and a missing password. Returns true if the role was
/// created. `has_privileges` is an SQL condition for an existing role.
async fn complete_role(
    session: &Session,
    name: &str,
    privileges: &str,
    has_privileges: &str,
    credentials: &Credentials,
) -> Outcome<bool> {
    let query = format!(
        "SELECT {has_privileges}, rolpassword IS NULL FROM pg_catalog.pg_authid WHERE rolname = {}",
        literal(name)
    );
    let rows = session
        .rows(&query, STATEMENT_TIMEOUT)
        .await
        .tried(|| "look up a role".to_owned())?;
    let is_true = |column| rows.first().and_then(|row| row.get(column)) == Some("t");
    if rows.is_empty() {
        log::info!(
            "role {name} of postgresql.authentication does not exist; creating it with \
             {privileges}"
        );
        create_role(session, name, privileges, credentials).await?;
        return Ok(true);
    }
    let (has_privileges, has_no_password) = (is_true(0), is_true(1));
    if !has_privileges || (has_no_password && credentials.password.is_some()) {
        let password = if has_no_password {
            credentials.clone()
        } else {
            Credentials::default()
        };
        log::info!(
            "role {name} of postgresql.authentication lacks {privileges} or a password; updating \
             the role"
        );
        create_role(session, name, privileges, &password).await?;
    }
    Ok(false)
}

async fn create_role(
    session: &Session,
    name: &str,
    privileges: &str,
    credentials: &Credentials,
) -> Outcome<()> {
    let query = format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(name));
    let exists = session
        .rows(&query, STATEMENT_TIMEOUT)
        .await
        .tried(|| "look up a role".to_owned())?;
    let verb = if exists.is_empty() { "CREATE" } else { "ALTER" };
    let password = match &credentials.password {
        Some(password) => format!(
            " PASSWORD{}",
            literal(&stored_form(session, name, password).await?)
        ),
        None => String::new(),
    };
    let result = run(
        session,
        &format!(
            "{verb} ROLE {} WITH {privileges}{password}",
            identifier(name)
        ),
    )
    .await;
    result.map_err(|e| {
        OperationError::Failed(err!("could not create or alter role {name}", source = e))
    })
}

/// The form in which PostgreSQL stores a password. So no statement contains the password itself, as
/// with `\password` of psql.
async fn stored_form(session: &Session, user: &str, password: &str) -> Outcome<String> {
    let rows = session
        .rows("SHOW password_encryption", STATEMENT_TIMEOUT)
        .await;
    let rows = rows.tried(|| "read password_encryption".to_owned())?;
    Ok(match rows.first().and_then(|row| row.get(0)) {
        Some("scram-sha-256") => scram_sha_256(password.as_bytes()),
        _ => md5(password.as_bytes(), user),
    })
}

async fn run(session: &Session, text: &str) -> Outcome<()> {
    // The statement may contain a password, so an error quotes only the message of the server.
    session
        .rows(text, STATEMENT_TIMEOUT)
        .await
        .map(drop)
        .tried(|| "set up the roles".to_owned())
}
