//! Pages text through `$PAGER`, falling back to `less` and then `more`.

use super::console::Stop;
use pgherd_types::err;
use std::collections::HashMap;
use std::io::Write;
use std::process::{Command, Stdio};

const NONE: &str = "No pager could be found. Either set PAGER environment variable with your pager or install either \
                    \"less\" or \"more\" in your PATH.";

/// Shows the text and waits for the pager to exit.
pub fn show(variables: &HashMap<String, String>, text: &str) -> Result<(), Stop> {
    let program = program(variables).ok_or_else(|| Stop::error(NONE))?;
    let failed = |e: std::io::Error| Stop::Error(err!("could not run pager {program}", source = e));
    // Run through a shell, because the variable may contain options. `LESS=FRX` makes `less` show
    // colours and exit if the text fits on the screen.
    let mut pager = Command::new("sh");
    pager
        .args(["-c", &program])
        .env("LESS", "FRX")
        .stdin(Stdio::piped());
    let mut running = pager.spawn().map_err(failed)?;
    if let Some(mut input) = running.stdin.take() {
        // Quitting the pager early breaks the pipe, which is not an error.
        let _ = input.write_all(text.as_bytes());
    }
    running.wait().map(drop).map_err(failed)
}

fn program(variables: &HashMap<String, String>) -> Option<String> {
    if let Some(program) = variables
        .get("PAGER")
        .filter(|program| !program.trim().is_empty())
    {
        return Some(program.clone());
    }
    let path = variables.get("PATH").cloned().unwrap_or_default();
    let installed =
        |name: &&str| std::env::split_paths(&path).any(|directory| directory.join(name).is_file());
    ["less", "more"]
        .into_iter()
        .find(installed)
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_pager_receives_the_text() {
        let temporary = tempfile::tempdir().unwrap();
        let seen = temporary.path().join("file");
        let pager = format!("cat > '{}'", seen.display());
        let variables = HashMap::from([("PAGER".to_owned(), pager)]);
        show(&variables, "-a: 1\n+a: 2\n").unwrap();
        assert_eq!(std::fs::read_to_string(&seen).unwrap(), "-a: 1\n+a: 2\n");
        std::fs::remove_file(&seen).unwrap();
        show(
            &HashMap::from([("PAGER".to_owned(), "true".to_owned())]),
            &"x".repeat(1 << 20),
        )
        .unwrap();
    }

    #[test]
    fn missing_pager_is_an_error() {
        let nowhere = HashMap::from([("PATH".to_owned(), "/nowhere".to_owned())]);
        let Err(Stop::Error(cause)) = show(&nowhere, "x") else {
            panic!("unexpectedly found a pager")
        };
        assert!(
            cause.to_string().starts_with("No pager could be found."),
            "{cause}"
        );
    }
}
