//! Some options of the local configuration can change at run time. The others keep their values
//! until pgherd restarts.

use crate::settings::options::PostgresOptions;

/// The new options, with the values from startup for those that need a restart of pgherd.
pub(crate) fn changeable(started_with: &PostgresOptions, new: PostgresOptions) -> PostgresOptions {
    let started_with = started_with.clone();
    PostgresOptions {
        name: started_with.name,
        scope: started_with.scope,
        data_dir: started_with.data_dir,
        state_dir: started_with.state_dir,
        bin_dir: started_with.bin_dir,
        bin_dir_template: started_with.bin_dir_template,
        binary_version: started_with.binary_version,
        bin_name: started_with.bin_name,
        config_dir: started_with.config_dir,
        config_base_name: started_with.config_base_name,
        listen_hosts: started_with.listen_hosts,
        listen_port: started_with.listen_port,
        connect_host: started_with.connect_host,
        connect_port: started_with.connect_port,
        database: started_with.database,
        pgpass: started_with.pgpass,
        from_backup: started_with.from_backup,
        backup: match (started_with.backup, new.backup) {
            (Some(old), Some(new)) if old.is_same_stanza(&new) => Some(new),
            (old, _) => old,
        },
        run_as: started_with.run_as,
        ..new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn parameters_change_at_once_and_addresses_need_a_restart() {
        let opened = PostgresOptions::new("a".into(), "demo", Path::new("/data"));
        let mut new = opened.clone();
        new.listen_port = 1;
        new.data_dir = "/other".into();
        new.pg_hba = vec!["local all all peer".to_owned()];
        let merged = changeable(&opened, new);
        assert_eq!(
            (merged.listen_port, merged.data_dir.as_path()),
            (5432, Path::new("/data"))
        );
        assert_eq!(merged.pg_hba, ["local all all peer"]);
    }
}
