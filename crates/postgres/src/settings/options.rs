//! The local configuration of the server. The pgherd binary fills it from its configuration file.

use crate::settings::backup::{BackupSource, RepositoryOptions};
use crate::settings::binaries::BinaryVersion;
use crate::settings::bootstrap_method::BootstrapMethod;
use crate::settings::managed_tls::ManagedTls;
use crate::settings::methods::ReplicaMethod;
use crate::settings::paths::state_dir;
use pgherd_disks::free_bytes;
use pgherd_dynamic_config::{LocalScripts, Overlay, RoleClass};
use pgherd_sql_client::credentials::Credentials;
use pgherd_types::MemberName;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The default of `pg_ctl_timeout`.
pub const DEFAULT_CTL_TIMEOUT: Duration = Duration::from_secs(60);

/// The local configuration of one server.
#[derive(Clone, Debug)]
pub struct PostgresOptions {
    /// The name of this member.
    pub name: MemberName,
    /// The name of the cluster; becomes `cluster_name`.
    pub scope: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory for pgherd's own files; `None` is the default location.
    pub state_dir: Option<PathBuf>,
    /// Where PostgreSQL's binaries are; `None` searches `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// Like `bin_dir`, with a placeholder for the major version.
    pub bin_dir_template: Option<String>,
    pub binary_version: BinaryVersion,
    /// `postgresql.after_upgrade`, split into words; empty if it is not set.
    pub after_upgrade: Vec<String>,
    /// Renamed binaries: the standard name and the local name.
    pub bin_name: BTreeMap<String, String>,
    /// The directory of the configuration files; `None` is the data directory.
    pub config_dir: Option<PathBuf>,
    /// The name of the main configuration file without `.conf`.
    pub config_base_name: String,
    /// The user's file that is included instead of the one that initdb created.
    pub custom_conf: Option<String>,
    /// Hosts of `postgresql.listen`, separated by commas.
    pub listen_hosts: String,
    /// Port of `postgresql.listen`.
    pub listen_port: u16,
    /// The host at which other members reach this server.
    pub connect_host: String,
    /// The port at which other members reach this server.
    pub connect_port: u16,
    /// The database for pgherd's own connections.
    pub database: String,
    /// Password file for replication; `None` keeps it in the state directory.
    pub pgpass: Option<PathBuf>,
    /// The superuser.
    pub superuser: Credentials,
    /// The role with which standbys stream.
    pub replication: Credentials,
    /// The role for pg_rewind, if it is not the superuser.
    pub rewind: Option<Credentials>,
    /// The role that a bootstrap creates for the application, with a database of the same name.
    pub application: Option<Credentials>,
    /// A rotation has set that password, so a restore must not bring back an earlier one.
    pub application_is_rotated: bool,
    /// `postgresql.tls`; `None` leaves the certificates to the user.
    pub tls: Option<ManagedTls>,
    /// `postgresql.parameters`, as text.
    pub parameters: BTreeMap<String, String>,
    /// `postgresql.default_parameters`, which the dynamic configuration overrides.
    pub default_parameters: BTreeMap<String, String>,
    /// `postgresql.pg_hba`; empty leaves the file to the user.
    pub pg_hba: Vec<String>,
    /// The keys besides `parameters` that replace those of the dynamic configuration.
    pub overriding_keys: Map<String, Value>,
    /// `postgresql.pg_ident`; empty leaves the file to the user.
    pub pg_ident: Vec<String>,
    /// `postgresql.pg_hosts`; empty leaves the file to the user.
    pub pg_hosts: Vec<String>,
    /// `postgresql.recovery_conf`, if it is in the local configuration.
    pub recovery_conf: Option<BTreeMap<String, String>>,
    /// `parameters_<role>`, `pg_hba_<role>` and `pg_ident_<role>` of the local configuration.
    pub overlays: BTreeMap<RoleClass, Overlay>,
    /// `bootstrap.initdb`: option and value.
    pub initdb: Vec<(String, Option<String>)>,
    /// `postgresql.basebackup`: option and value.
    pub basebackup: Vec<(String, Option<String>)>,
    /// `postgresql.create_replica_methods`; empty leaves it to the dynamic configuration.
    pub create_replica_methods: Vec<String>,
    /// The custom methods of the local configuration.
    pub replica_methods: Vec<ReplicaMethod>,
    /// Returns the free bytes of the file system of a path.
    pub free_bytes: fn(&Path) -> std::io::Result<u64>,
    /// Sets the capabilities that a script inherits from the calling thread.
    pub set_script_capabilities: fn(),
    /// `postgresql.rewind`: option and value, for pg_rewind.
    pub rewind_options: Vec<(String, Option<String>)>,
    /// `bootstrap.pg_hba`.
    pub bootstrap_pg_hba: Vec<String>,
    /// The custom bootstrap method; `None` for initdb.
    pub bootstrap_tool: Option<BootstrapMethod>,
    /// `bootstrap.from_backup`.
    pub from_backup: Option<BackupSource>,
    /// The section `backup`.
    pub backup: Option<RepositoryOptions>,
    /// `bootstrap.post_bootstrap`: a command line.
    pub post_bootstrap: Option<String>,
    /// Names in `bootstrap.users`. pgherd does not support this section and reports it.
    pub bootstrap_users: Vec<String>,
    /// `bootstrap.dcs` as JSON text: the dynamic configuration until the `config` key is read.
    pub bootstrap_dcs: String,
    /// Connect through the Unix socket instead of TCP.
    pub use_unix_socket: bool,
    /// Use the Unix socket for pgherd's own replication connections as well.
    pub use_unix_socket_repl: bool,
    /// Kerberos service name of the servers.
    pub krbsrvname: Option<String>,
    /// How long a standby may take to accept connections, and how long a fast shutdown may make no
    /// progress before it becomes an immediate one.
    pub ctl_timeout: Duration,
    /// How long a fast shutdown may take even if it makes progress. Only the user sets this limit.
    pub stop_timeout: Option<Duration>,
    /// The user's scripts that the local configuration names.
    pub scripts: LocalScripts,
    /// User and group id for PostgreSQL's binaries when the caller is root (tests); otherwise
    /// `None`.
    pub run_as: Option<(u32, u32)>,
    /// The binary that checks segments from the archive, if not the running one (tests).
    pub segment_check_binary: Option<PathBuf>,
    /// Replaces the time for which a long command may make no progress (tests).
    pub stall_timeout: Option<Duration>,
}

impl PostgresOptions {
    /// Options with the default of every option that has one.
    pub fn new(name: MemberName, scope: &str, data_dir: &Path) -> Self {
        Self {
            name,
            scope: scope.to_owned(),
            data_dir: data_dir.to_owned(),
            state_dir: None,
            bin_dir: None,
            bin_dir_template: None,
            binary_version: BinaryVersion::default(),
            after_upgrade: Vec::new(),
            bin_name: BTreeMap::new(),
            config_dir: None,
            config_base_name: "postgresql".to_owned(),
            custom_conf: None,
            listen_hosts: "127.0.0.1".to_owned(),
            listen_port: 5432,
            connect_host: "127.0.0.1".to_owned(),
            connect_port: 5432,
            database: "postgres".to_owned(),
            pgpass: None,
            superuser: Credentials::default(),
            replication: Credentials::default(),
            rewind: None,
            application: None,
            application_is_rotated: false,
            tls: None,
            default_parameters: BTreeMap::new(),
            parameters: BTreeMap::new(),
            pg_hba: Vec::new(),
            overriding_keys: Map::new(),
            pg_ident: Vec::new(),
            pg_hosts: Vec::new(),
            recovery_conf: None,
            overlays: BTreeMap::new(),
            initdb: Vec::new(),
            basebackup: Vec::new(),
            create_replica_methods: Vec::new(),
            replica_methods: Vec::new(),
            free_bytes,
            set_script_capabilities: || {},
            rewind_options: Vec::new(),
            bootstrap_pg_hba: Vec::new(),
            bootstrap_tool: None,
            from_backup: None,
            backup: None,
            post_bootstrap: None,
            bootstrap_users: Vec::new(),
            bootstrap_dcs: "{}".to_owned(),
            use_unix_socket: false,
            use_unix_socket_repl: false,
            krbsrvname: None,
            ctl_timeout: DEFAULT_CTL_TIMEOUT,
            stop_timeout: None,
            scripts: LocalScripts::default(),
            run_as: None,
            segment_check_binary: None,
            stall_timeout: None,
        }
    }

    /// The directory of pgherd's own files. For an open server it is the directory in use.
    pub fn state_dir(&self) -> PathBuf {
        self.state_dir
            .clone()
            .unwrap_or_else(|| state_dir(&self.data_dir))
    }

    /// The role name of these credentials. Without one it is the name of the operating system's
    /// user, as in libpq.
    pub fn user_of(&self, credentials: &Credentials) -> String {
        credentials
            .username
            .clone()
            .unwrap_or_else(|| self.os_user())
    }

    fn os_user(&self) -> String {
        self.run_as.map_or_else(os_user, |(uid, _)| user_name(uid))
    }

    /// The host at which pgherd reaches its own server over TCP.
    pub fn local_tcp_host(&self) -> String {
        let hosts: Vec<&str> = self.listen_hosts.split(',').map(str::trim).collect();
        let includes_localhost = hosts
            .iter()
            .any(|host| matches!(*host, "*" | "localhost" | "0.0.0.0" | "127.0.0.1"));
        if includes_localhost {
            return "localhost".to_owned();
        }
        match hosts.first() {
            Some(&"::") => "::1".to_owned(),
            Some(first) => (*first).to_owned(),
            None => "localhost".to_owned(),
        }
    }
}

/// `--name` or `--name=value`, without quotes around the value.
pub(crate) fn argument((name, value): &(String, Option<String>)) -> String {
    match value {
        Some(value) => format!("--{name}={}", unquoted(value)),
        None => format!("--{name}"),
    }
}

/// The value without the quotes around it.
pub(crate) fn unquoted(value: &str) -> &str {
    ['\'', '"']
        .iter()
        .find_map(|q| value.strip_prefix(*q)?.strip_suffix(*q))
        .unwrap_or(value)
}

/// The name of the user that this process runs as.
pub fn os_user() -> String {
    user_name(rustix::process::geteuid().as_raw())
}

/// The name of an operating system user, or `postgres` if it is unknown.
pub fn user_name(uid: u32) -> String {
    known_user_name(uid).unwrap_or_else(|| "postgres".to_owned())
}

/// The name of a user in `/etc/passwd`.
pub fn known_user_name(uid: u32) -> Option<String> {
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name_of = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        (fields.nth(1)?.parse::<u32>().ok()? == uid).then_some(name)
    };
    passwd.lines().find_map(name_of)
}
