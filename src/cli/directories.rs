//! `directories`: lists the directories whose volumes must be mounted before the service starts.
//!
//! systemd's generator runs this command without the network, the volumes and the unit's
//! environment. Validation could fail there, so only the paths are read.

use super::{fail, variables};
use serde_json::Value;
use std::path::Path;
use std::process::ExitCode;

const DATA_DIR: &str = "/postgresql/data_dir";
const STATE_DIR: &str = "/postgresql/state_dir";
const STORE_DIR: &str = "/store/data_dir";
/// The backup repository is omitted, because the database must also start without it.
const DIRECTORIES: [&str; 5] = [
    DATA_DIR,
    STATE_DIR,
    "/postgresql/config_dir",
    STORE_DIR,
    "/log/dir",
];
/// Options that can include `waldir`, as a mapping or as a list of mappings.
const TOOL_OPTIONS: [&str; 2] = ["/bootstrap/initdb", "/postgresql/basebackup"];

pub fn directories(file: &Path) -> ExitCode {
    pgherd_node_config::merged(Some(file), variables()).map_or_else(fail, |tree| {
        for directory in configured(&tree) {
            println!("{directory}");
        }
        ExitCode::SUCCESS
    })
}

fn configured(tree: &Value) -> Vec<String> {
    let text = |key| tree.pointer(key).and_then(Value::as_str);
    let wal = TOOL_OPTIONS
        .into_iter()
        .filter_map(|key| tree.pointer(key))
        .flat_map(|options| {
            options
                .as_array()
                .map_or(std::slice::from_ref(options), Vec::as_slice)
        })
        .filter_map(|option| option["waldir"].as_str());
    let default_state_dir = text(DATA_DIR)
        .filter(|_| text(STATE_DIR).is_none())
        .map(|data_dir| format!("{}.pgherd", data_dir.trim_end_matches('/')));
    let default_witness_dir = std::env::home_dir()
        .filter(|_| tree.get("postgresql").is_none() && text(STORE_DIR).is_none())
        .map(|home| format!("{}/.pgherd/witness", home.display()));
    let named = DIRECTORIES.into_iter().filter_map(text).chain(wal);
    named
        .map(str::to_owned)
        .chain(default_state_dir)
        .chain(default_witness_dir)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_file_yields_every_directory_except_the_backup_repository() {
        let tree = serde_json::json!({
            "postgresql": {"data_dir": "/data/", "basebackup": {"waldir": "/wal2"}},
            "bootstrap": {"initdb": ["data-checksums", {"waldir": "/wal1"}]},
            "store": {"data_dir": "/store"},
            "backup": {"repository": "/backup"},
        });
        assert_eq!(
            configured(&tree),
            ["/data/", "/store", "/wal1", "/wal2", "/data.pgherd"]
        );
    }
}
