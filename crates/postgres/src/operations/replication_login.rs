//! Lets `pg_basebackup` connect to another member as the replication role.

use crate::config_files::tool_login::ToolLogin;
use crate::process::error::Outcome;
use crate::server::Postgres;
use pgherd_types::Upstream;
use std::process::Command;

/// Its files are removed when this value is dropped.
pub(crate) struct ReplicationLogin(ToolLogin);

impl ReplicationLogin {
    pub fn write(server: &Postgres, from: &Upstream, purpose: &str) -> Outcome<Self> {
        let options = server.options_for_source(&from.host, from.port);
        ToolLogin::write(server, from, purpose, &options.replication, &[]).map(Self)
    }

    /// Sets the arguments and the environment of a command.
    pub fn configure(&self, command: &mut Command) {
        command.args(["--no-password", "--dbname", &self.0.connection()]);
        // A base backup runs no transaction and does not idle, so the version is irrelevant.
        self.0.configure(command, None);
    }
}
