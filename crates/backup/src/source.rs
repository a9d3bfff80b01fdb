//! What `pgherd init` finds out about the repositories of a new cluster. `work` is always an empty
//! directory.

use pgherd_dynamic_config::{DynamicConfig, Parameters};
use pgherd_postgres::config_files::cache_file::cached_dynamic;
use pgherd_postgres::config_files::preloaded;
use pgherd_postgres::config_files::recovery_target::setting;
use pgherd_postgres::operations::from_repository::require_unused_repository;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::copy_plan::CopyPlan;
use pgherd_postgres::repository::version::require_support;
use pgherd_postgres::server::files;
use pgherd_postgres::server::flush::INIT_SYNC;
use pgherd_postgres::settings::backup::BackupSource;
use pgherd_postgres::settings::options::PostgresOptions;
use pgherd_postgres::settings::server_config::is_recovery_parameter;
use serde_json::{Map, Value};
use std::path::Path;

/// pgherd writes these for each cluster or member.
const GENERATED: [&str; 19] = [
    "archive_command",
    "archive_library",
    "archive_mode",
    "cluster_name",
    "data_directory",
    "hba_file",
    "hot_standby",
    "ident_file",
    "include",
    "include_dir",
    "include_if_exists",
    "listen_addresses",
    "password_encryption",
    "port",
    "restart_after_crash",
    "sync_replication_slots",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    pgherd_postgres::config_files::first_commits::PARAMETER,
];

#[derive(Default)]
pub struct SourceReport {
    pub major_version: u32,
    /// Where the recovery will end, and any warnings.
    pub lines: Vec<String>,
    /// The parameters of the latest backup that the new cluster should have.
    pub parameters: Parameters,
    /// The names of the others, with a reason.
    pub omitted: Vec<String>,
}

/// Fails if the cluster's own repository already has its stanza.
pub fn require_unused(options: &PostgresOptions, work: &Path) -> Outcome<()> {
    require_unused_repository(options, work.to_owned(), &OperationControl::new(None))
}

/// Fails unless the target can be reached.
pub fn inspect(
    options: &PostgresOptions,
    source: &BackupSource,
    work: &Path,
) -> Outcome<SourceReport> {
    let control = OperationControl::new(None);
    let repository = Repository::open(&source.repository, options, work.to_owned(), &control)?;
    let major_version = repository.catalog_of(None)?.major_version;
    require_support(&source.repository, major_version)?;
    let CopyPlan {
        contents,
        resolved,
        warnings,
    } = CopyPlan::find(&repository, work, &source.target, None)?;
    let mut report = SourceReport {
        major_version,
        lines: vec![format!(
            "The cluster will be recovered from the backup {}, up to {resolved}.",
            resolved.backup.label
        )],
        ..SourceReport::default()
    };
    report.read_configuration(&options.for_version(major_version), &contents.system_dir()?)?;
    report
        .lines
        .extend(warnings.iter().map(|it| format!("warning: {it}")));
    Ok(report)
}

impl SourceReport {
    /// `postgresql.base.conf` and `postgresql.auto.conf` come with the restored files.
    fn read_configuration(&mut self, options: &PostgresOptions, dir: &Path) -> Outcome<()> {
        let dynamic = cached_dynamic(dir).unwrap_or_default();
        let mut all = DynamicConfig::first(&dynamic)
            .unwrap_or_default()
            .postgresql
            .parameters;
        // With a separate configuration directory, the backup has only the copy.
        let main = files::read(&dir.join("postgresql.conf"))?
            .or(files::read(&dir.join("postgresql.conf.backup"))?);
        all.extend(
            String::from_utf8_lossy(&main.unwrap_or_default())
                .lines()
                .filter_map(setting)
                // Each member decides whether `syncfs` is safe on its host.
                .filter(|(name, value)| name != INIT_SYNC || value != "syncfs"),
        );
        all.retain(|name, _| !GENERATED.contains(&name.as_str()) && !is_recovery_parameter(name));
        for (name, mut value) in all {
            if preloaded::is_list(&name) {
                value = self.usable_libraries(options, &value);
            }
            match obstacle(&name, &value) {
                Some(reason) => self.omitted.push(format!("{name} ({reason})")),
                None => drop(self.parameters.insert(name, value)),
            }
        }
        let mut keys: Map<String, Value> = serde_json::from_str(&dynamic).unwrap_or_default();
        if let Some(Value::Object(section)) = keys.remove("postgresql") {
            keys.extend(section.into_iter().filter(|it| it.0 != "parameters"));
        }
        let keys: Vec<_> = keys
            .keys()
            .map(String::as_str)
            .filter(|it| *it != "pg_hba")
            .chain(["pg_hba"])
            .collect();
        self.omitted
            .push(format!("{} (the new cluster has its own)", keys.join(", ")));
        Ok(())
    }

    fn usable_libraries(&mut self, options: &PostgresOptions, list: &str) -> String {
        let root = options.current_bin_dir().unwrap_or_default().join("..");
        let places = ["lib", "lib/postgresql", "lib64/pgsql"].map(|it| root.join(it));
        let installed = places.iter().find(|it| it.join("plpgsql.so").exists());
        let mut usable = Vec::new();
        for (entry, name) in preloaded::libraries(list) {
            if preloaded::acts_on_other_systems(name) {
                self.omitted.push(format!(
                    "the library {name} (it would act on behalf of the source; see pgherd release-copy)"
                ));
            } else if installed.is_some_and(|it| !it.join(format!("{name}.so")).exists()) {
                self.omitted
                    .push(format!("the library {name} (it is not installed)"));
            } else {
                usable.push(entry);
            }
        }
        usable.join(",")
    }
}

/// Why the parameter may not suit the machines of the new cluster.
fn obstacle(name: &str, value: &str) -> Option<&'static str> {
    let is_local = value.starts_with('/')
        || name.ends_with("_file")
        || [
            "effective_cache_size",
            "huge_pages",
            "max_wal_size",
            "min_wal_size",
            "shared_buffers",
            "ssl",
            "unix_socket_group",
        ]
        .contains(&name);
    is_local.then_some("it depends on the machine")
}
