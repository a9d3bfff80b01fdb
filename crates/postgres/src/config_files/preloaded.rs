//! The preloaded libraries of a cluster that is created from a backup.

use super::format::render;
use super::recovery_target::setting;
use crate::process::error::Outcome;
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use pgherd_types::log_warning;
use std::path::Path;

const OUTWARD_LIBRARIES: [&str; 4] = ["pg_cron", "pg_net", "pglogical", "spock"];

/// Whether the parameter is a list of libraries.
pub fn is_list(parameter: &str) -> bool {
    parameter.ends_with("_preload_libraries")
}

/// Each entry of the list, and the name of its library.
pub fn libraries(list: &str) -> impl Iterator<Item = (&str, &str)> {
    let entries = list.split(',').map(str::trim).filter(|it| !it.is_empty());
    entries.map(|entry| {
        let path = entry.trim_matches('"').trim_start_matches("$libdir/");
        (entry, path.trim_end_matches(".so"))
    })
}

/// Whether the library's background workers would act on other systems as those of the source do.
pub fn acts_on_other_systems(library: &str) -> bool {
    let name = library.rsplit('/').next();
    name.is_some_and(|it| OUTWARD_LIBRARIES.contains(&it))
}

/// Removes such libraries from a restored configuration file in the data directory `dir`. Returns
/// each parameter with its removed entries.
pub(crate) fn remove_outward(
    server: &Postgres,
    dir: &Path,
    file: &Path,
) -> Outcome<Vec<(String, Vec<String>)>> {
    let text = files::read(file)?.unwrap_or_default();
    let (mut kept, mut all_removed) = (Vec::new(), Vec::new());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        match without_outward(&String::from_utf8_lossy(line)) {
            Some((replacement, parameter, removed)) => {
                log_warning!(
                    "{} was removed from the preloaded libraries in {}, because it would act on behalf of the source cluster",
                    removed.join(", "),
                    file.display(),
                    hint = "if this cluster replaces the source, run pgherd release-copy"
                );
                kept.extend(replacement.bytes());
                all_removed.push((parameter, removed));
            }
            None => kept.extend(line),
        }
    }
    if kept != text {
        write_server_file(dir, file, &kept, server.options.run_as)?;
    }
    Ok(all_removed)
}

/// The new line, its parameter and the removed entries, if there are any.
fn without_outward(line: &str) -> Option<(String, String, Vec<String>)> {
    let (parameter, list) = setting(line).filter(|(name, _)| is_list(name))?;
    let select = |is_outward: bool| {
        let selected = libraries(&list).filter(|it| acts_on_other_systems(it.1) == is_outward);
        Vec::from_iter(selected.map(|(entry, _)| entry.to_owned()))
    };
    let removed = Some(select(true)).filter(|it| !it.is_empty())?;
    let line = render(&[(parameter.clone(), select(false).join(", "))].into());
    Some((line, parameter, removed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outward_library_is_removed_in_every_spelling() {
        for (list, kept) in [
            ("pg_cron", "''"),
            (
                "'auto_explain, \"$libdir/pg_net\"' # note",
                "'auto_explain'",
            ),
            ("'/opt/lib/spock.so,a,b'", "'a, b'"),
        ] {
            let (line, ..) =
                without_outward(&format!("Shared_Preload_Libraries={list}\n")).unwrap();
            assert_eq!(line, format!("shared_preload_libraries = {kept}\n"));
        }
        for line in [
            "# shared_preload_libraries = pg_cron",
            "cluster_name = pg_cron",
        ] {
            assert_eq!(without_outward(line), None);
        }
    }
}
