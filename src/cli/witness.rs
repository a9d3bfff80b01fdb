//! `witness`: runs a member of the managed store on a machine without PostgreSQL.

use super::{fail, run, set_agent_file, with_cluster_name};
use pgherd_agent::{logging, panics, wire};
use std::path::PathBuf;
use std::process::ExitCode;

pub fn witness(config: Option<PathBuf>) -> ExitCode {
    let source = match run::find_source(config) {
        Ok(source) => source,
        Err(cause) => return fail(cause),
    };
    set_agent_file(source.path.as_deref());
    let loaded = match source.load_witness() {
        Ok(loaded) => loaded,
        Err(error) => return fail(error),
    };
    if let Some(cause) = pgherd_process::unwatchable_reason() {
        return fail(cause);
    }
    if let Err(error) = logging::start(&loaded.settings.log, with_cluster_name) {
        return fail(error);
    }
    panics::install();
    let member = &loaded.settings.member;
    log::info!(
        "pgherd {} is starting as witness {} of cluster {}",
        pgherd_types::PRODUCT_VERSION,
        member.name,
        member.scope
    );
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    let code = wire::exit_code(wire::run_witness(&source, loaded.settings));
    log::logger().flush();
    code
}
