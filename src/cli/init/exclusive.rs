//! The directories and addresses that two clusters of a machine cannot share.

use pgherd_postgres::state_dir;
use pgherd_types::{Result, bail};
use serde_json::Value;
use std::fmt::Display;
use std::path::{Path, PathBuf};

struct Directory {
    path: PathBuf,
    kind: Kind,
}

#[derive(Copy, Clone, PartialEq)]
enum Kind {
    /// A backup copies, and a reinitialization or a restore replaces, everything below it.
    Data,
    Store,
    /// Clusters can share a backup repository, in which each has its own stanza.
    Repository,
}

/// Compares a new configuration with that of the cluster `other`.
pub fn require(own: &Value, theirs: &Value, other: &dyn Display) -> Result<()> {
    let their_directories = directories(theirs);
    for own in directories(own) {
        if let Some(shared) = their_directories.iter().find(|it| it.overlaps(&own)) {
            bail!(
                "{} overlaps {}, which belongs to {other}",
                own.path.display(),
                shared.path.display(),
                hint = "choose a separate directory with --data-dir, --store-dir or --backup"
            );
        }
    }
    let their_addresses = virtual_ips(theirs);
    if let Some(address) = (virtual_ips(own).into_iter()).find(|it| their_addresses.contains(it)) {
        bail!(
            "the virtual IP address {address} belongs to {other}",
            hint = "choose another address, because the primaries can be on different machines"
        );
    }
    Ok(())
}

impl Directory {
    fn overlaps(&self, other: &Self) -> bool {
        let excludes = |a: &Self, b: &Self| match a.kind {
            Kind::Data => b.path.starts_with(&a.path),
            Kind::Store => b.path == a.path,
            Kind::Repository => false,
        };
        excludes(self, other) || excludes(other, self)
    }
}

fn directories(tree: &Value) -> Vec<Directory> {
    let path = |section: &str, key: &str| tree[section][key].as_str().map(PathBuf::from);
    let data_dir = path("postgresql", "data_dir");
    let state = path("postgresql", "state_dir").or_else(|| data_dir.as_deref().map(state_dir));
    let repository = path("backup", "repository").filter(|it| it.is_absolute());
    let paths = [
        (data_dir, Kind::Data),
        (state, Kind::Data),
        (path("store", "data_dir"), Kind::Store),
        (repository, Kind::Repository),
    ];
    let directory = |(path, kind): (Option<PathBuf>, Kind)| {
        Some(Directory {
            path: resolve(&path?),
            kind,
        })
    };
    paths.into_iter().filter_map(directory).collect()
}

/// Follows the symbolic links in the part of a path that exists.
fn resolve(path: &Path) -> PathBuf {
    let real = |base: &Path| {
        Some(
            base.canonicalize()
                .ok()?
                .join(path.strip_prefix(base).ok()?),
        )
    };
    let resolved = path.ancestors().find_map(real);
    resolved.map_or_else(|| path.to_owned(), |it| it.components().collect())
}

/// The addresses without their prefix lengths.
fn virtual_ips(tree: &Value) -> Vec<&str> {
    let section = &tree["virtual_ip"];
    let items = section
        .as_array()
        .map_or(std::slice::from_ref(section), Vec::as_slice);
    let addresses = items.iter().filter_map(|it| it["address"].as_str());
    addresses.filter_map(|it| it.split('/').next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::postgres::TestDir;
    use serde_json::json;

    #[test]
    fn only_a_store_directory_may_contain_a_directory_of_another_cluster() {
        let root = TestDir::new();
        std::os::unix::fs::symlink(root.path(), root.path().join("link")).unwrap();
        let tree = |data, store| {
            let [data, store] = [data, store].map(|it: &str| root.path().join(it));
            json!({"postgresql": {"data_dir": data}, "store": {"data_dir": store}})
        };
        for (data, store, is_accepted) in [
            ("volume/a2", "s2", true),
            ("s/b", "s/t", true),
            ("volume/a/b", "s2", false),
            ("link/volume/a/b", "s2", false),
            ("volume/a.pgherd/b", "s2", false),
            ("volume", "s2", false),
            ("b", "volume/a/s", false),
            ("b", "s", false),
        ] {
            let result = require(&tree(data, store), &tree("volume/a", "s"), &"a");
            assert_eq!(result.is_ok(), is_accepted, "{data} {store}");
        }
    }

    #[test]
    fn a_repository_may_be_shared_but_not_be_inside_a_data_directory() {
        let tree = |data, repository| {
            let backup = json!({"repository": repository});
            json!({"postgresql": {"data_dir": data}, "backup": backup})
        };
        for (data, repository, is_accepted) in [
            ("/data/b", "/backups/all", true),
            ("/data/b", "/data", true),
            ("/data/b", "s3://data/a", true),
            ("/data/b", "/data/a/backups", false),
            ("/data/b", "/data/a.pgherd", false),
            ("/backups", "/other", false),
        ] {
            let result = require(
                &tree(data, repository),
                &tree("/data/a", "/backups/all"),
                &"a",
            );
            assert_eq!(result.is_ok(), is_accepted, "{data} {repository}");
        }
    }

    #[test]
    fn a_virtual_ip_address_is_not_shared() {
        let theirs = json!({"virtual_ip": [{"address": "192.0.2.1/24"}, {"address": "192.0.2.2"}]});
        for (address, is_accepted) in [("192.0.2.2/24", false), ("192.0.2.3/24", true)] {
            let own = json!({"virtual_ip": {"address": address}});
            assert_eq!(require(&own, &theirs, &"a").is_ok(), is_accepted);
        }
    }
}
