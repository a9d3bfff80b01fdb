//! The entry point when the binary is invoked as `patroni`. It accepts the options of Patroni's
//! daemon and uses its exit codes.

use super::check::{self, CheckOptions};
use super::{fail, init, run, variables};
use clap::Parser;
use pgherd_node_config::Source;
use pgherd_types::COMPATIBLE_VERSION;
use std::path::PathBuf;
use std::process::ExitCode;

/// Run the PostgreSQL high-availability agent, or validate or generate its configuration.
#[derive(Parser)]
#[command(name = "patroni", version = COMPATIBLE_VERSION, max_term_width = 100)]
struct Arguments {
    /// Configuration file, or a directory of *.yml files. PATRONI_* environment variables override
    /// the file, and can be used instead of one.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Validate the configuration and exit.
    #[arg(long)]
    validate_config: bool,
    #[command(flatten)]
    options: CheckOptions,
    /// Generate a configuration file from the running PostgreSQL server and exit.
    #[arg(long, conflicts_with = "validate_config")]
    generate_config: bool,
    /// Write a sample configuration file and exit.
    #[arg(long, conflicts_with_all = ["validate_config", "generate_config"])]
    generate_sample_config: bool,
    /// Connection string that --generate-config uses to connect to the server.
    #[arg(long, value_name = "DSN", requires = "generate_config")]
    dsn: Option<String>,
}

pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let file = arguments.file.as_deref();
    if arguments.generate_sample_config {
        return init::sample(file);
    }
    if arguments.generate_config {
        return init::from_server(file, arguments.dsn.as_deref());
    }
    if arguments.validate_config {
        return ExitCode::from(u8::from(!check::is_valid(file, arguments.options)));
    }
    let source = Source {
        path: arguments.file.clone(),
        variables: variables().collect(),
    };
    if source.is_empty() {
        // The first sentence is Patroni's.
        return fail("Config is empty. Specify a configuration file, or set PATRONI_* variables");
    }
    run::run(arguments.file)
}
