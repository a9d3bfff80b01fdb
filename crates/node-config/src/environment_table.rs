//! The mapping from environment variables to configuration keys.

/// The type of a variable's value.
#[derive(Clone, Copy)]
pub enum Kind {
    Text,
    Int,
    Bool,
    /// `a,b` or a YAML list.
    List,
    /// `k: v` or a YAML map.
    Map,
}
use Kind::{Bool, Int, List, Text};

/// Each variable `<prefix><name>` sets the key `<path>.<name in lower case>`.
pub struct Group {
    pub prefix: &'static str,
    pub path: &'static [&'static str],
    pub names: &'static [(&'static str, Kind)],
}

const LOGIN: &[(&str, Kind)] = &[("USERNAME", Text), ("PASSWORD", Text)];
const DATABASE_LOGIN: &[(&str, Kind)] = &[
    ("USERNAME", Text),
    ("PASSWORD", Text),
    ("SSLMODE", Text),
    ("SSLCERT", Text),
    ("SSLKEY", Text),
    ("SSLPASSWORD", Text),
    ("SSLROOTCERT", Text),
    ("SSLCRL", Text),
    ("SSLCRLDIR", Text),
    ("GSSENCMODE", Text),
    ("CHANNEL_BINDING", Text),
    ("SSLNEGOTIATION", Text),
];
const ETCD: &[(&str, Kind)] = &[
    ("HOST", Text),
    ("HOSTS", List),
    ("URL", Text),
    ("PROTOCOL", Text),
    ("USERNAME", Text),
    ("PASSWORD", Text),
    ("PROXY", Text),
    ("SRV", Text),
    ("SRV_SUFFIX", Text),
    ("USE_PROXIES", Bool),
    ("CACERT", Text),
    ("CERT", Text),
    ("KEY", Text),
    ("VERIFY", Bool),
    ("VERIFY_HOSTNAME", Bool),
    // Read only in order to reject it.
    ("NAMESPACE", Text),
];

pub const TABLE: &[Group] = &[
    Group {
        prefix: "PATRONI_",
        path: &[],
        names: &[
            ("NAME", Text),
            ("SCOPE", Text),
            ("SITE", Text),
            ("NAMESPACE", Text),
            ("THREAD_POOL_SIZE", Text),
            ("THREAD_STACK_SIZE", Text),
        ],
    },
    Group {
        prefix: "PATRONI_LOG_",
        path: &["log"],
        names: &[
            ("TYPE", Text),
            ("LEVEL", Text),
            ("TRACEBACK_LEVEL", Text),
            ("FORMAT", Text),
            ("DATEFORMAT", Text),
            ("STATIC_FIELDS", Kind::Map),
            ("MAX_QUEUE_SIZE", Int),
            ("DIR", Text),
            ("MODE", Text),
            ("FILE_SIZE", Int),
            ("FILE_NUM", Int),
            ("LOGGERS", Kind::Map),
            ("DEDUPLICATE_HEARTBEAT_LOGS", Bool),
        ],
    },
    Group {
        prefix: "PATRONI_RESTAPI_",
        path: &["restapi"],
        names: &[
            ("LISTEN", Text),
            ("CONNECT_ADDRESS", Text),
            ("CERTFILE", Text),
            ("KEYFILE", Text),
            ("KEYFILE_PASSWORD", Text),
            ("CAFILE", Text),
            ("CIPHERS", Text),
            ("VERIFY_CLIENT", Text),
            ("HTTP_EXTRA_HEADERS", Kind::Map),
            ("HTTPS_EXTRA_HEADERS", Kind::Map),
            ("ALLOWLIST", List),
            ("ALLOWLIST_INCLUDE_MEMBERS", Bool),
            ("REQUEST_QUEUE_SIZE", Int),
            ("HANDSHAKE_TIMEOUT", Int),
            ("REQUEST_TIMEOUT", Int),
            ("SERVER_TOKENS", Text),
        ],
    },
    Group {
        prefix: "PATRONI_RESTAPI_",
        path: &["restapi", "authentication"],
        names: LOGIN,
    },
    Group {
        prefix: "PATRONI_CTL_",
        path: &["ctl", "authentication"],
        names: LOGIN,
    },
    Group {
        prefix: "PATRONI_CTL_",
        path: &["ctl"],
        names: &[
            ("INSECURE", Bool),
            ("CACERT", Text),
            ("CERTFILE", Text),
            ("KEYFILE", Text),
            ("KEYFILE_PASSWORD", Text),
        ],
    },
    Group {
        prefix: "PATRONI_POSTGRESQL_",
        path: &["postgresql"],
        names: &[
            ("LISTEN", Text),
            ("CONNECT_ADDRESS", Text),
            ("PROXY_ADDRESS", Text),
            ("CONFIG_DIR", Text),
            ("DATA_DIR", Text),
            ("PGPASS", Text),
            ("BIN_DIR", Text),
        ],
    },
    Group {
        prefix: "PATRONI_POSTGRESQL_BIN_",
        path: &["postgresql", "bin_name"],
        names: &[
            ("PG_CTL", Text),
            ("INITDB", Text),
            ("PG_CONTROLDATA", Text),
            ("PG_BASEBACKUP", Text),
            ("POSTGRES", Text),
            ("PG_ISREADY", Text),
            ("PG_RECEIVEWAL", Text),
            ("PG_REWIND", Text),
            ("PG_WALDUMP", Text),
        ],
    },
    Group {
        prefix: "PATRONI_SUPERUSER_",
        path: &["postgresql", "authentication", "superuser"],
        names: DATABASE_LOGIN,
    },
    Group {
        prefix: "PATRONI_REPLICATION_",
        path: &["postgresql", "authentication", "replication"],
        names: DATABASE_LOGIN,
    },
    Group {
        prefix: "PATRONI_REWIND_",
        path: &["postgresql", "authentication", "rewind"],
        names: DATABASE_LOGIN,
    },
    Group {
        prefix: "PATRONI_APPLICATION_",
        path: &["postgresql", "authentication", "application"],
        names: &[("USERNAME", Text), ("PASSWORD", Text)],
    },
    Group {
        prefix: "PATRONI_POSTGRESQL_TLS_",
        path: &["postgresql", "tls"],
        names: &[("CA_KEYS", List)],
    },
    Group {
        prefix: "PATRONI_ETCD3_",
        path: &["etcd3"],
        names: ETCD,
    },
    Group {
        prefix: "PATRONI_ETCD_",
        path: &["etcd"],
        names: ETCD,
    },
    Group {
        prefix: "PATRONI_CONSUL_",
        path: &["consul"],
        names: &[
            ("PORT", Int),
            ("VERIFY", Bool),
            ("CHECKS", List),
            ("REGISTER_SERVICE", Bool),
            ("SERVICE_TAGS", List),
        ],
    },
    Group {
        prefix: "PATRONI_KUBERNETES_",
        path: &["kubernetes"],
        names: &[
            ("LABELS", Kind::Map),
            ("BOOTSTRAP_LABELS", Kind::Map),
            ("USE_ENDPOINTS", Bool),
            ("PORTS", List),
            ("BYPASS_API_SERVICE", Bool),
            ("RETRIABLE_HTTP_CODES", List),
        ],
    },
    Group {
        prefix: "PATRONI_ZOOKEEPER_",
        path: &["zookeeper"],
        names: &[
            ("HOSTS", List),
            ("USE_SSL", Bool),
            ("VERIFY", Bool),
            ("SET_ACLS", Kind::Map),
            ("AUTH_DATA", Kind::Map),
        ],
    },
];

/// Old names of variables for the section `log`.
pub const OLD_NAMES: &[(&str, &str)] = &[
    ("PATRONI_LOGLEVEL", "level"),
    ("PATRONI_LOGFORMAT", "format"),
    ("PATRONI_LOG_DATEFMT", "dateformat"),
];

/// Sections in which every variable that `TABLE` does not list sets a key to a string. Variables
/// of unsupported sections are thereby rejected like the sections.
pub const OPEN_SECTIONS: &[&str] = &[
    "consul",
    "zookeeper",
    "exhibitor",
    "kubernetes",
    "raft",
    "citus",
];
