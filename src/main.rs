//! The pgherd binary: parses the command line, runs the command, returns its exit code.

use std::process::ExitCode;

mod cli;
mod doctor;

fn main() -> ExitCode {
    cli::main()
}
