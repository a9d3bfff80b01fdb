//! The pgherd binary: parses the command line, runs the command, returns its exit code.

use std::process::ExitCode;

mod cli;
mod doctor;
mod logging;
mod panics;
mod reaper;
mod service_manager;
mod stand_in;
mod wire;

fn main() -> ExitCode {
    cli::main()
}
