//! `query`: runs SQL on a member and prints the rows.

use super::console::{Outcome, Stop, Verdict};
use super::list::{Format, Repeat};
use super::selection::RoleFilter;
use super::session::{Connection, Session};
use super::sql_login::{self, Login};
use super::table::{Align, Column, Table};
use super::{python_json, schedule};
use clap::Args;
use pgherd_node_config::encoding::text_of;
use pgherd_node_config::{NodeSettings, yaml_text};
use pgherd_sql_client::client::{ClientConnection, ValueKind};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Cluster, Error, Member, bail, err};
use serde_json::{Map, Number, Value};
use std::path::{Path, PathBuf};

#[derive(Args)]
pub struct QueryArguments {
    /// Configuration file. Its short form `-c` must precede the command name, like the other
    /// connection options.
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// SQL to run.
    #[arg(short, long, value_name = "SQL")]
    command: Option<String>,
    /// File containing the SQL to run (`-` reads standard input).
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value = "tsv")]
    format: Format,
    /// Column delimiter for the tsv format [default: tab].
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "\t",
        hide_default_value = true
    )]
    delimiter: String,
    /// Prompt for a password instead of using PGPASSWORD, PGPASSFILE, ~/.pgpass or the
    /// configuration file.
    #[arg(long)]
    password: bool,
    /// Database user name [default: PGUSER, the superuser of the configuration file, or the
    /// operating system user name].
    #[arg(short = 'U', long, value_name = "NAME")]
    username: Option<String>,
    /// Database to connect to [default: PGDATABASE, or the database in the member's connection
    /// URL].
    #[arg(short, long, value_name = "NAME")]
    dbname: Option<String>,
    /// Run the query on any member with this role [default: leader].
    #[arg(short, long, value_enum)]
    role: Option<RoleFilter>,
    /// Run the query on the member with this name.
    #[arg(short, long, value_name = "NAME")]
    member: Option<String>,
    #[command(flatten)]
    repeat: Repeat,
}

impl QueryArguments {
    /// After the command name, `-c` and `-d` are the SQL and the database.
    pub fn connection(&self) -> Connection {
        Connection::with_file(self.config_file.clone())
    }
}

/// The result of the statements.
enum QueryResult {
    Rows(pgherd_sql_client::client::Table),
    /// The statements return no rows.
    Done,
    Failed {
        /// Printed in place of rows, as `patronictl` prints it.
        row: String,
        /// The error of the server.
        cause: Option<Error>,
    },
}

impl From<SqlError> for QueryResult {
    fn from(error: SqlError) -> Self {
        let state = match &error {
            SqlError::Server { code, .. } => code.clone(),
            other => other.to_string(),
        };
        Self::Failed {
            row: format!("ERROR, SQLSTATE: {state}"),
            cause: Some(Error::from(error)),
        }
    }
}

pub async fn query(session: &Session<'_>, arguments: &QueryArguments) -> Outcome {
    if arguments.role.is_some() && arguments.member.is_some() {
        bail!("--role and --member are mutually exclusive options");
    }
    let statements = match (&arguments.command, &arguments.file) {
        (Some(_), Some(_)) => {
            bail!("--file and --command are mutually exclusive options");
        }
        (None, None) => {
            bail!("You need to specify either --command or --file");
        }
        (Some(command), None) => command.clone(),
        (None, Some(file)) => content(session, file).await?,
    };
    let password = match arguments.password {
        true => Some(session.console.password("Password").await?),
        false => None,
    };
    let (scope, pause) = (
        session.scope(arguments.cluster.as_ref())?,
        arguments.repeat.pause()?,
    );
    let local = session.local_member(&scope);
    loop {
        let cluster = session.cluster(&scope).await?;
        let result = match connect(
            session,
            arguments,
            &cluster,
            password.as_ref(),
            local.as_ref(),
        )
        .await
        {
            Ok(connection) => run(&connection, &statements).await,
            Err(failed) => failed,
        };
        if let QueryResult::Failed {
            cause: Some(cause), ..
        } = &result
            && session.is_pgherd()
        {
            session.console.error(cause);
        }
        let layout = (arguments.delimiter.as_str(), session.is_pgherd());
        session
            .console
            .write(&text(&result, arguments.format, layout))?;
        match (pause, result) {
            (Some(pause), _) => tokio::time::sleep(pause).await,
            (None, QueryResult::Failed { .. }) => return Ok(Verdict::Refused),
            (None, _) => return Ok(Verdict::Done),
        }
    }
}

async fn content(session: &Session<'_>, file: &Path) -> Result<String, Stop> {
    if file == Path::new("-") {
        return session.console.rest_of_input().await;
    }
    let unreadable =
        |cause: Error| Stop::Usage(err!("could not read {}", file.display(), source = cause));
    let bytes = std::fs::read(file).map_err(|e| unreadable(Error::from(e)))?;
    text_of(&bytes).map_err(|e| unreadable(e.into()))
}

async fn run(connection: &ClientConnection, statements: &str) -> QueryResult {
    match connection.query(statements).await {
        Ok(Some(table)) => QueryResult::Rows(table),
        Ok(None) => QueryResult::Done,
        Err(error) => error.into(),
    }
}

/// Connects to the first matching member that accepts the connection.
async fn connect(
    session: &Session<'_>,
    arguments: &QueryArguments,
    cluster: &Cluster,
    password: Option<&String>,
    local: Option<&NodeSettings>,
) -> Result<ClientConnection, QueryResult> {
    let role = arguments.role.unwrap_or(RoleFilter::Leader);
    let is_wanted = |member: &&Member| match &arguments.member {
        Some(name) => member.name.as_str() == name,
        None => role.includes(cluster, member),
    };
    let mut failed = None;
    let login = Login {
        user: arguments.username.as_ref(),
        password,
        database: arguments.dbname.as_ref(),
    };
    let members = cluster.members.values().filter(is_wanted);
    for member in members.filter(|it| it.doc.endpoint().is_some()) {
        // Query the server for its role, because the role recorded in the DCS may be stale.
        let connected = sql_login::connect(session, member, &login, local).await;
        let role_matches = match &connected {
            Ok(connection) if arguments.member.is_none() => has_role(connection, role).await,
            _ => Ok(true),
        };
        match (connected, role_matches) {
            (Ok(connection), Ok(true)) => return Ok(connection),
            (Ok(_), Ok(false)) => {}
            (Err(cause), _) | (_, Err(cause)) => failed = Some(QueryResult::from(cause)),
        }
    }
    Err(failed.unwrap_or_else(|| {
        let row = match &arguments.member {
            Some(name) => format!("No connection to member {name} is available"),
            None => format!("No connection to role '{role}' is available"),
        };
        QueryResult::Failed { row, cause: None }
    }))
}

async fn has_role(connection: &ClientConnection, role: RoleFilter) -> Result<bool, SqlError> {
    Ok(match role {
        RoleFilter::Replica | RoleFilter::Standby => connection.is_in_recovery().await?,
        RoleFilter::Primary => !connection.is_in_recovery().await?,
        RoleFilter::Leader | RoleFilter::StandbyLeader | RoleFilter::Any => true,
    })
}

/// The output, with a line break at its end. `patronictl` escapes nothing in the format `tsv`.
fn text(result: &QueryResult, format: Format, (delimiter, escapes): (&str, bool)) -> String {
    let (headers, rows) = match result {
        QueryResult::Rows(table) => {
            let headers = table.columns.iter().map(|(name, _)| name.clone()).collect();
            let kinds = table.columns.iter().map(|(_, kind)| *kind);
            let values = |row: &Vec<Option<String>>| {
                kinds
                    .clone()
                    .zip(row)
                    .map(|(kind, text)| value(kind, text))
                    .collect()
            };
            (headers, table.rows.iter().map(values).collect())
        }
        QueryResult::Done => note("done, no rows"),
        QueryResult::Failed { row, .. } => note(row),
    };
    match format {
        Format::Json => python_json::line(&objects(&headers, rows)) + "\n",
        Format::Yaml => yaml_text::block(&objects(&headers, rows)),
        Format::Pretty => format!("{}\n", table(&headers, &rows)),
        Format::Tsv => {
            let is_note = !matches!(result, QueryResult::Rows(_));
            let cell = |text: String| match escapes && !is_note {
                true => escaped(&text, delimiter),
                false => text,
            };
            let line =
                |cells: Vec<String>| Vec::from_iter(cells.into_iter().map(cell)).join(delimiter);
            let header = (!is_note).then(|| line(headers.clone()));
            let rows = rows.iter().map(|row| line(row.iter().map(plain).collect()));
            header
                .into_iter()
                .chain(rows)
                .map(|line| line + "\n")
                .collect()
        }
    }
}

/// As in the text format of `COPY`, so that a value cannot add a column or a row.
fn escaped(text: &str, delimiter: &str) -> String {
    let escape = |c: char| match c {
        '\t' | '\n' | '\r' | '\\' => c.escape_default().to_string(),
        _ if c.is_ascii_control() => format!("\\x{:02x}", u32::from(c)),
        _ if delimiter.starts_with(c) => format!("\\{c}"),
        _ => c.to_string(),
    };
    text.chars().map(escape).collect()
}

/// A message in place of rows from the database: one row with the time and the text.
fn note(text: &str) -> (Vec<String>, Vec<Vec<Value>>) {
    let row = vec![schedule::stamp_seconds().into(), text.into()];
    (vec!["Field 1".to_owned(), "Field 2".to_owned()], vec![row])
}

fn value(kind: ValueKind, text: &Option<String>) -> Value {
    let Some(text) = text else { return Value::Null };
    let number = match kind {
        ValueKind::Flag => return Value::Bool(text == "t"),
        ValueKind::Integer => serde_json::from_str(text).ok(),
        // Print 3 as 3.0. JSON cannot represent infinity and NaN, so they remain strings.
        ValueKind::Float => text.parse().ok().and_then(Number::from_f64),
        ValueKind::Text => None,
    };
    number.map_or_else(|| text.as_str().into(), Value::Number)
}

/// A value in the same form as `patronictl` prints it.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn objects(headers: &[String], rows: Vec<Vec<Value>>) -> Value {
    let object = |row: Vec<Value>| Value::Object(Map::from_iter(headers.iter().cloned().zip(row)));
    rows.into_iter().map(object).collect()
}

fn table<'a>(headers: &'a [String], rows: &[Vec<Value>]) -> Table<'a> {
    let columns = headers
        .iter()
        .map(|header| Column {
            header,
            align: Align::Left,
        })
        .collect();
    Table {
        title: String::new(),
        columns,
        rows: rows
            .iter()
            .map(|row| row.iter().map(plain).collect())
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_printed_in_every_format() {
        let columns = [
            ("n", ValueKind::Integer),
            ("ok", ValueKind::Flag),
            ("t", ValueKind::Text),
        ];
        let columns = columns.map(|(name, kind)| (name.to_owned(), kind)).to_vec();
        let row = |values: [Option<&str>; 3]| values.map(|value| value.map(str::to_owned)).to_vec();
        let rows = vec![
            row([Some("7"), Some("t"), Some("x y")]),
            row([Some("12"), None, Some("7")]),
        ];
        let result = QueryResult::Rows(pgherd_sql_client::client::Table { columns, rows });
        assert_eq!(
            text(&result, Format::Tsv, ("\t", true)),
            "n\tok\tt\n7\tTrue\tx y\n12\tNone\t7\n"
        );
        assert_eq!(
            text(&result, Format::Tsv, (";", true)),
            "n;ok;t\n7;True;x y\n12;None;7\n"
        );
        let json =
            "[{\"n\": 7, \"ok\": true, \"t\": \"x y\"}, {\"n\": 12, \"ok\": null, \"t\": \"7\"}]\n";
        assert_eq!(text(&result, Format::Json, ("", true)), json);
        assert_eq!(
            text(&result, Format::Yaml, ("", true)),
            "- n: 7\n  ok: true\n  t: x y\n- n: 12\n  ok: null\n  t: '7'\n"
        );
        let floats = ["3", "0.1", "1e+21", "NaN"]
            .map(|text| value(ValueKind::Float, &Some(text.to_owned())));
        assert_eq!(
            floats.map(|value| plain(&value)),
            ["3.0", "0.1", "1e+21", "NaN"]
        );
        let pretty = "\
+----+------+-----+
| n  | ok   | t   |
+----+------+-----+
| 7  | True | x y |
| 12 | None | 7   |
+----+------+-----+
";
        assert_eq!(text(&result, Format::Pretty, ("", true)), pretty);
        let failed = text(
            &QueryResult::Failed {
                row: "ERROR, SQLSTATE: 42P01".to_owned(),
                cause: None,
            },
            Format::Tsv,
            ("\t", true),
        );
        assert!(
            failed.ends_with("\tERROR, SQLSTATE: 42P01\n") && failed.lines().count() == 1,
            "{failed}"
        );
    }
}
