//! Opens text in `$EDITOR`, falling back to `editor` and then `vi`. The temporary file is readable
//! only by its owner.

use super::console::Stop;
use pgherd_node_config::encoding::read_text;
use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A temporary file, removed when this is dropped.
struct Draft(PathBuf);

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Returns the edited text.
pub fn edit(variables: &HashMap<String, String>, scope: &str, text: &str) -> Result<String, Stop> {
    let unusable = |path: &Path, e: std::io::Error| {
        Stop::Error(format!(
            "could not use temporary file {}: {e}",
            path.display()
        ))
    };
    let program = program(variables)?;
    let (path, mut file) = create(variables, scope).map_err(|(path, e)| unusable(&path, e))?;
    let draft = Draft(path);
    file.write_all(text.as_bytes())
        .map_err(|e| unusable(&draft.0, e))?;
    drop(file);
    // Run through a shell, because the variable may contain options.
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{program} \"$1\""))
        .arg("sh")
        .arg(&draft.0)
        .status();
    match status {
        Ok(status) if status.success() => {}
        Ok(status) => {
            return Err(Stop::Error(format!(
                "editor {program} failed with {status}; the configuration was not changed"
            )));
        }
        Err(e) => return Err(Stop::Error(format!("could not run editor {program}: {e}"))),
    }
    read_text(&draft.0).map_err(|cause| unusable(&draft.0, std::io::Error::other(cause)))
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

/// Creates the file exclusively, because an existing one may have been planted by another user.
fn create(
    variables: &HashMap<String, String>,
    scope: &str,
) -> Result<(PathBuf, std::fs::File), (PathBuf, std::io::Error)> {
    let directory = variables
        .get("TMPDIR")
        .map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);
    let scope: String = scope
        .chars()
        .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
        .collect();
    let now = pgherd_clock::boottime().as_millis();
    let path = directory.join(format!("{scope}-config-{}-{now}.yaml", std::process::id()));
    match OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
    {
        Ok(file) => Ok((path, file)),
        Err(e) => Err((path, e)),
    }
}
