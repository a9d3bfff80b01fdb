//! Parameters that list libraries, and the remedies for an unusable output plugin.

use std::path::Path;

/// A minor release added this parameter, so any major version may lack it.
pub const ALLOWED_PLUGINS: &str = "output_plugin_libraries";
pub(crate) const INSTALL_HINT: &str =
    "install the plugin on every member, or correct its name in slots with pgherd edit-config";

pub(crate) fn allow_hint(plugin: &str) -> String {
    format!(
        "add {plugin} to {ALLOWED_PLUGINS} in postgresql.parameters with pgherd edit-config, and \
         keep the other plugins in use, such as pgoutput"
    )
}

pub fn library_names(list: &str) -> impl Iterator<Item = &str> {
    let names = list.split(',').map(|it| it.trim().trim_matches('"'));
    names.filter(|it| !it.is_empty())
}

/// Searches `dynamic_library_path` as PostgreSQL does, and returns true in doubt. `LOAD` would run
/// the library's code, and log an error.
pub(crate) fn is_installed(name: &str, search_path: &str, libdir: &str, data_dir: &Path) -> bool {
    let expand = |path: &str| path.replace("$libdir", libdir);
    let names = [expand(name), expand(name) + ".so"];
    search_path.split(':').chain([""]).any(|directory| {
        let directory = data_dir.join(expand(directory));
        names
            .iter()
            .any(|name| directory.join(name).try_exists().unwrap_or(true))
    })
}
