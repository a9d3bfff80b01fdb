//! Opens text in `$EDITOR`, falling back to `editor` and then `vi`. The temporary file is readable
//! only by its owner.

use super::console::Stop;
use pgherd_node_config::encoding::read_text;
use pgherd_types::{ResultExt, bail, err};
use std::collections::HashMap;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use tempfile::TempPath;

/// Returns the edited text.
pub fn edit(variables: &HashMap<String, String>, scope: &str, text: &str) -> Result<String, Stop> {
    let program = program(variables)?;
    let directory = variables.get("TMPDIR").map_or("/tmp", String::as_str);
    let draft =
        create(directory.as_ref(), scope, text).context("could not create a temporary file")?;
    // Run through a shell, because the variable may contain options.
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{program} \"$1\""))
        .arg("sh")
        .arg(&draft)
        .status();
    match status {
        Ok(status) if status.success() => {}
        Ok(status) => {
            bail!("editor {program} failed with {status}; the configuration was not changed");
        }
        Err(e) => bail!("could not run editor {program}", source = e),
    }
    read_text(&draft).map_err(|cause| {
        Stop::Error(err!(
            "could not use temporary file {}",
            draft.display(),
            source = cause
        ))
    })
}

fn program(variables: &HashMap<String, String>) -> Result<String, Stop> {
    if let Some(program) = variables
        .get("EDITOR")
        .filter(|program| !program.trim().is_empty())
    {
        return Ok(program.clone());
    }
    let path = variables.get("PATH").cloned().unwrap_or_default();
    let installed =
        |name: &&str| std::env::split_paths(&path).any(|directory| directory.join(name).is_file());
    let found = ["editor", "vi"]
        .into_iter()
        .find(installed)
        .map(str::to_owned);
    found.ok_or_else(|| {
        Stop::error("EDITOR environment variable is not set. editor or vi are not available")
    })
}

fn create(directory: &Path, scope: &str, text: &str) -> std::io::Result<TempPath> {
    let scope: String = scope
        .chars()
        .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
        .collect();
    let mut file = tempfile::Builder::new()
        .prefix(&format!("{scope}-config-"))
        .suffix(".yaml")
        .tempfile_in(directory)?;
    file.write_all(text.as_bytes())?;
    Ok(file.into_temp_path())
}
