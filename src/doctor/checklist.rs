//! Lists what remains of the production checklist. Each item can be a deliberate choice, so it is
//! advice rather than a problem.

use super::{Diagnosis, Node, Report, boot, wal};
use pgherd_dcs::is_loopback;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_node_config::restapi::RestApi;
use pgherd_sql_client::client::ClientConnection;
use pgherd_types::Cluster;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// An item that remains if its query returns a row.
struct ServerItem {
    check: &'static str,
    query: &'static str,
    message: &'static str,
    remedy: &'static str,
    /// For a member that runs Patroni, which lacks pgherd's features.
    patroni_remedy: &'static str,
}

const BACKUPS: ServerItem = ServerItem {
    check: "backups",
    query: "SELECT 1 WHERE current_setting('archive_mode') = 'off' \
        OR current_setting('archive_command') ~ '^(|:|cd [.]|exit 0|(/usr)?(/bin/)?true)$' \
            AND COALESCE(current_setting('archive_library', true), '') = ''",
    message: "no backups are configured, and WAL is not archived",
    remedy: "add a backup section on all members, and test a restore with `pgherd backup verify`",
    patroni_remedy: "set up a backup tool with archive_mode and archive_command",
};

/// `initdb` writes `shared_buffers`, so its source does not show whether it was chosen.
const MEMORY: ServerItem = ServerItem {
    check: "memory",
    query: "SELECT 1 FROM pg_catalog.pg_settings \
        WHERE name = 'effective_cache_size' AND source = 'default' \
            AND pg_size_bytes(current_setting('shared_buffers')) <= pg_size_bytes('128MB')",
    message: "PostgreSQL has default memory settings, with at most 128 MB of shared_buffers",
    remedy: "set shared_buffers to 25% and effective_cache_size to 75% of the memory with \
        `pgherd edit-config`, then run `pgherd restart CLUSTER --rolling`",
    patroni_remedy: "set shared_buffers to 25% and effective_cache_size to 75% of the memory with \
        `patronictl edit-config`, then restart the members",
};

const OPEN_HBA: ServerItem = ServerItem {
    check: "pg_hba",
    query: "SELECT 1 FROM pg_catalog.pg_hba_file_rules \
        WHERE auth_method <> 'reject' AND (address = 'all' OR netmask IN ('0.0.0.0', '::'))",
    message: "pg_hba.conf admits connections from any address",
    remedy: "restrict postgresql.pg_hba to your networks, with `pgherd edit-config` unless the members' files set it",
    patroni_remedy: "restrict pg_hba to your networks",
};

const SLOT_BUDGET: ServerItem = ServerItem {
    check: "slot_budget",
    query: "SELECT 1 FROM pg_catalog.pg_settings \
        WHERE name = 'max_slot_wal_keep_size' AND source = 'default'",
    message: "the replication slot of a stopped consumer can fill the primary's WAL volume",
    remedy: "run `pgherd edit-config -s invalidate_lagging_slots=true`, which invalidates the slot before that",
    patroni_remedy: "set max_slot_wal_keep_size with `patronictl edit-config`",
};

pub fn check_host(node: &Node, report: &mut Report) {
    let postgresql = &node.settings.postgresql;
    let service = boot::competing_service(Path::new("/etc"), postgresql.port, &postgresql.data_dir);
    report.advise("postgresql_service", service);
    report.advise("https", plain_http(&node.settings.restapi));
    report.advise("store_disk", shared_disk(node));
}

pub async fn check_server(
    node: &Node<'_>,
    connection: &ClientConnection,
    cluster: Option<&Cluster>,
    report: &mut Report,
) {
    let backups = node.settings.backup.is_none().then_some(BACKUPS);
    let config = cluster.and_then(dynamic_config);
    let budget = (config.as_ref().map(|it| &it.settings))
        .is_some_and(|it| it.use_slots && !it.slots.invalidates)
        .then_some(SLOT_BUDGET);
    if backups.is_none() && config.is_some_and(|it| it.backup.verify.is_none()) {
        let message = "restores of the backups are not tested automatically";
        let remedy = "run `pgherd edit-config -s backup.verify='0 4 * * 0'`; the test needs space for a copy of the database in the state directory";
        report.advise("restore_test", [Diagnosis::new(message, remedy)]);
    }
    for item in backups.into_iter().chain([MEMORY, OPEN_HBA]).chain(budget) {
        let remedy = match node.runs_patroni {
            true => item.patroni_remedy,
            false => item.remedy,
        };
        match wal::rows(connection, item.query).await {
            Ok(rows) if rows.is_empty() => {}
            Ok(_) => report.advise(item.check, [Diagnosis::new(item.message, remedy)]),
            Err(cause) => report.skip(item.check, cause),
        }
    }
}

fn dynamic_config(cluster: &Cluster) -> Option<DynamicConfig> {
    let text = &cluster.config.as_ref()?.text;
    let read = pgherd_dynamic_config::read(text, &Default::default(), true).ok()?;
    Some(read.config)
}

fn plain_http(api: &RestApi) -> Option<Diagnosis> {
    (api.tls.is_none() && !is_loopback(&api.listen.host)).then(|| {
        Diagnosis::new(
            "the REST API uses plain HTTP, so its password and the configuration cross the network in clear text",
            "set restapi.certfile or, with pgherd, restapi.managed_tls on all members; see Security in the manual",
        )
    })
}

fn shared_disk(node: &Node) -> Option<Diagnosis> {
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let etcd = node.settings.store_options()?.etcd_data_dir();
    (device(&etcd)? == device(&node.options.data_dir)?).then(|| {
        Diagnosis::new(
            "etcd shares a file system with PostgreSQL, so heavy I/O or a full disk can stall the store",
            "set store.data_dir to another disk, and restart one agent at a time; pgherd moves the data",
        )
    })
}
