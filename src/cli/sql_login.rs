//! How a command logs in to a member's PostgreSQL.

use super::session::Session;
use pgherd_agent::wire::postgres_options;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::{cached_config, os_user};
use pgherd_sql_client::client::{ClientConnection, ClientLogin};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Member, err};
use std::collections::BTreeMap;

/// What the command line has specified. The environment and then the configuration file supply the
/// rest.
#[derive(Default)]
pub struct Login<'a> {
    pub user: Option<&'a String>,
    pub password: Option<&'a String>,
    pub database: Option<&'a String>,
}

/// `local` is the configuration of the member on this host.
pub async fn connect(
    session: &Session<'_>,
    member: &Member,
    given: &Login<'_>,
    local: Option<&NodeSettings>,
) -> Result<ClientConnection, SqlError> {
    let unknown = || SqlError::Unreachable(err!("{} has not published its address", member.name));
    let (host, port) = member.doc.endpoint().ok_or_else(unknown)?;
    let user = given_or_variable(session, given.user, "PGUSER");
    let mut login = ClientLogin {
        user: user.clone().unwrap_or_else(os_user),
        password: given.password.cloned(),
        database: given_or_variable(session, given.database, "PGDATABASE")
            .unwrap_or_else(|| database(member)),
        application_name: "Patroni ctl",
        keywords: BTreeMap::new(),
    };
    // A password from the prompt, the environment or the password file takes precedence.
    if let Some(superuser) = local.map(|it| &it.postgresql.superuser)
        && user.is_none_or(|user| user == superuser.username)
        && login
            .known_password(&host, port)
            .is_none_or(|it| it.is_empty())
    {
        login.user.clone_from(&superuser.username);
        login.password = superuser.password.as_ref().map(|it| it.expose().to_owned());
        let keywords = superuser.extra.iter();
        login
            .keywords
            .extend(keywords.map(|(name, value)| ((*name).to_owned(), value.clone())));
    }
    let is_chosen = ["PGSSLMODE", "PGSSLROOTCERT"]
        .iter()
        .any(|it| given_or_variable(session, None, it).is_some());
    if let Some(options) = local
        .map(postgres_options)
        .filter(|it| !is_chosen && it.ca_file().exists())
    {
        options.add_verification(&cached_config(&options), &mut login.keywords);
    }
    ClientConnection::open(&host, port, &login).await
}

/// Returns the argument if given, or else the environment variable if it is not empty.
fn given_or_variable(
    session: &Session<'_>,
    given: Option<&String>,
    variable: &str,
) -> Option<String> {
    given
        .or_else(|| {
            session
                .variables
                .get(variable)
                .filter(|text| !text.is_empty())
        })
        .cloned()
}

/// The last part of `postgres://host:port/database`.
fn database(member: &Member) -> String {
    let url = member.doc.conn_url.as_deref().unwrap_or_default();
    let path = url
        .splitn(4, '/')
        .nth(3)
        .and_then(|path| path.split('?').next());
    path.filter(|path| !path.is_empty())
        .unwrap_or("postgres")
        .to_owned()
}
