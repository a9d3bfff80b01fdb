//! `demo`: runs a three-node cluster with the managed store on this host. Everything listens on
//! loopback only, and the working directory is removed on exit. With `--once`, the demo kills the
//! primary node and reports the write downtime and any data loss.

mod nodes;
mod outage;
mod unprivileged;
mod writer;

use clap::Args;
use nodes::Cluster;
use pgherd_types::Result;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

/// Time allowed for the primary and both replicas to come up.
const CLUSTER_START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct DemoArguments {
    /// Run one failover test and exit: kill the primary under write load, then report downtime and
    /// data loss. The exit status is 0 on success and 1 otherwise.
    #[arg(long)]
    once: bool,
    /// Directory of the PostgreSQL binaries [default: the newest installed version].
    #[arg(long)]
    bin_dir: Option<std::path::PathBuf>,
}

pub fn demo(arguments: &DemoArguments) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(e) => return super::fail(format!("demo: could not start the async runtime: {e}")),
    };
    if rustix::process::geteuid().is_root() {
        let code = runtime.block_on(unprivileged::run(arguments));
        return code.unwrap_or_else(|cause| super::fail(format!("demo: {cause}")));
    }
    let (mut cluster, outcome) = match Cluster::prepare(arguments.bin_dir.as_deref()) {
        Err(cause) => return super::fail(format!("demo: {cause}")),
        Ok(mut cluster) => {
            let outcome = runtime.block_on(async {
                tokio::select! {
                    outcome = run(&mut cluster, arguments.once) => outcome,
                    () = interrupted() => Ok(()),
                }
            });
            (cluster, outcome)
        }
    };
    if let Err(cause) = &outcome {
        cluster.print_logs();
        eprintln!("pgherd: demo: {cause}");
    }
    // The terminal may have been closed.
    let _ = writeln!(std::io::stdout(), "\nstopping");
    cluster.stop();
    if outcome.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut int), Ok(mut term), Ok(mut hangup)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
        signal(SignalKind::hangup()),
    ) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = int.recv() => {}
        _ = term.recv() => {}
        _ = hangup.recv() => {}
    }
}

async fn run(cluster: &mut Cluster, once: bool) -> Result<()> {
    println!("starting three nodes in {}", cluster.directory().display());
    cluster.start()?;
    cluster.wait_until_complete(CLUSTER_START_TIMEOUT).await?;
    if once {
        cluster.print_members();
        return outage::run(cluster).await;
    }
    if let Some(leader) = cluster.primary().await {
        println!("{}", cluster.welcome(leader));
    }
    cluster.print_members();
    println!("{}", cluster.instructions());
    std::future::pending().await
}
