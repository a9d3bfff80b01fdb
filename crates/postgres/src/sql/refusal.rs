//! The message, with a hint, for a server that rejects pgherd's connections. Such a server is
//! alive; only one that does not respond at all is considered hung.

use crate::settings::options::PostgresOptions;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, err};

/// The text for the log, the member key and the events.
pub(crate) fn message(error: &SqlError, options: &PostgresOptions) -> Error {
    let help = help(error, options);
    err!(
        "PostgreSQL is running, but rejects pgherd's connections: {error}",
        hint = "{help}"
    )
}

/// Whether the error is in SQLSTATE class 58 (system error) or XX (internal error). Unlike a full
/// connection table or a wrong password, it shows that the server itself is damaged.
pub(crate) fn is_system_error(error: &SqlError) -> bool {
    matches!(error, SqlError::Server { code, .. } if code.starts_with("58") || code.starts_with("XX"))
}

fn help(error: &SqlError, options: &PostgresOptions) -> String {
    let SqlError::Server { code, .. } = error else {
        return "check postgresql.listen, use_unix_socket and postgresql.authentication in the configuration".to_owned();
    };
    let user = options.user_of(&options.superuser);
    match code.as_str() {
        "53300" => {
            "close some connections, or raise max_connections and max_wal_senders".to_owned()
        }
        "28P01" => format!(
            "set the password of {user} to match postgresql.authentication.superuser, or correct \
             the configuration and reload pgherd"
        ),
        "28000" => {
            format!(
                "pg_hba.conf must allow connections of {user} from this host, and the role must exist"
            )
        }
        "3D000" => format!(
            "create the database {}, or set postgresql.database to an existing one",
            options.database
        ),
        "57014" => {
            "the server responds too slowly; check for locks on the system catalogs and for CPU \
             starvation"
                .to_owned()
        }
        "58P01" => "if files in /dev/shm were removed, set RemoveIPC=no in logind.conf".to_owned(),
        _ => "see the server log".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn a_refusal_includes_the_cause_and_a_hint() {
        let options = PostgresOptions::new("a".into(), "s", Path::new("/data"));
        let error = |code: &str| SqlError::Server {
            code: code.to_owned(),
            message: "no".to_owned(),
        };
        assert_eq!(
            message(&error("53300"), &options).to_string(),
            "PostgreSQL is running, but rejects pgherd's connections: no (53300); hint: close \
             some connections, or raise max_connections and max_wal_senders"
        );
        assert!(
            message(&error("3D000"), &options)
                .to_string()
                .contains("postgresql.database")
        );
        let unreachable = message(&SqlError::Unreachable("no socket".into()), &options);
        assert!(
            unreachable.to_string().contains("no socket")
                && unreachable.to_string().contains("postgresql.listen"),
            "{unreachable}"
        );
    }
}
