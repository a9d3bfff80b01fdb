//! Finds a service of the distribution that starts another PostgreSQL at the next boot.

use super::Diagnosis;
use pgherd_postgres::competing_debian_cluster;
use std::path::Path;

const DEFAULT_PORT: u16 = 5432;

/// `etc` is `/etc` except in tests.
pub fn competing_service(etc: &Path, port: u16, data_dir: &Path) -> Option<Diagnosis> {
    let unit = enabled_unit(&etc.join("systemd/system"))?;
    let registry = etc.join("postgresql");
    let server = if registry.is_dir() {
        format!(
            "the cluster {}",
            competing_debian_cluster(&registry, port, data_dir)?
        )
    } else if port == DEFAULT_PORT {
        "another server".to_owned()
    } else {
        return None;
    };
    Some(Diagnosis::new(
        format!(
            "{unit} is enabled, so at the next boot {server} can take port {port} or the data directory"
        ),
        format!("sudo systemctl disable {unit}"),
    ))
}

/// `postgresql.service`, or `postgresql-17.service` of the PGDG packages for RHEL.
fn enabled_unit(units: &Path) -> Option<String> {
    let is_postgres = |unit: &String| {
        let version = unit
            .strip_prefix("postgresql")
            .and_then(|it| it.strip_suffix(".service"));
        version.is_some_and(|it| it.chars().all(|c| c == '-' || c.is_ascii_digit()))
    };
    let is_masked = |unit: &String| {
        units
            .join(unit)
            .read_link()
            .is_ok_and(|it| it == Path::new("/dev/null"))
    };
    let links = units.join("multi-user.target.wants").read_dir().ok()?;
    links
        .flatten()
        .filter(|link| link.path().exists())
        .filter_map(|link| link.file_name().into_string().ok())
        .find(|unit| is_postgres(unit) && !is_masked(unit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn an_enabled_service_is_reported_only_if_it_starts_a_competing_cluster() {
        let etc = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = etc.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let competes = |port| competing_service(etc.path(), port, Path::new("/none")).is_some();
        assert!(!competes(5432));
        write(
            "systemd/system/multi-user.target.wants/postgresql.service",
            "",
        );
        assert!(competes(5432) && !competes(5433));
        write(
            "postgresql/17/main/postgresql.conf",
            "port = 5433\t# comment",
        );
        write("postgresql/17/main/start.conf", "# manual\n\nauto\n");
        assert!(competes(5433) && !competes(5432));
        write("postgresql/17/main/start.conf", "# auto\nmanual\n");
        assert!(!competes(5433));
    }
}
