//! The pgherd binary: parses the command line, runs the command, returns its exit code.

use std::process::ExitCode;

mod cli;
mod doctor;
mod host_agents;
mod patroni_cluster;
mod requirements;

fn main() -> ExitCode {
    cli::main()
}
