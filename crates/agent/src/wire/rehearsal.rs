//! A dry run of the startup checks, which does not start a server, write or connect to anything.

use super::prepared::Prepared;
use super::{mounts, store};
use crate::{options, tls};
use pgherd_dynamic_config::{DynamicConfig, socket_warning};
use pgherd_managed_store::{MemberOptions, binary_version, pending_relocation};
use pgherd_membership::Version;
use pgherd_node_config::log::file::FileOptions;
use pgherd_node_config::restapi::RestApi;
use pgherd_node_config::{NodeSettings, WitnessSettings};
use pgherd_postgres::{Location, agent_runs, cached_dynamic, state_dir_for, uncreatable_reason};
use pgherd_types::{Error, Result, ResultExt, bail, err, log_warning};
use std::path::Path;

/// Runs the checks in the same order as startup. A valid but questionable configuration logs
/// warnings.
pub fn dry_run(settings: &NodeSettings, with_ports: bool) -> Result<()> {
    if let Some(cause) = settings.log.file.as_ref().and_then(unwritable_reason) {
        bail!("log.dir", source = cause);
    }
    mounts::check_member(settings)?;
    let prepared = Prepared::read(settings)?;
    tls::log_refusals(&prepared.certificates.refusals(settings));
    for role in [
        &settings.postgresql.superuser,
        &settings.postgresql.replication,
    ] {
        if let Some(problem) = options::credentials(role).tls_problem() {
            log::warn!("role {} cannot connect with TLS: {problem}", role.username);
        }
    }
    let data_dir = &settings.postgresql.data_dir;
    let state_dir = state_dir_for(data_dir, settings.postgresql.state_dir.as_deref());
    // An existing but unusable data directory is not fatal: the agent waits until an operator fixes
    // it.
    if !data_dir.exists()
        && let Some(cause) = uncreatable_reason(data_dir)
    {
        bail!("postgresql.data_dir", source = cause);
    }
    if let Some(cause) = uncreatable_reason(&state_dir) {
        bail!("postgresql.state_dir", source = cause);
    }
    if let Some(dir) = &settings.postgresql.files.config_dir
        && dir != data_dir
        && let Some(cause) = pgherd_postgres::unwritable_reason(dir, &state_dir)
    {
        bail!("postgresql.config_dir", source = cause);
    }
    if let Some(backup) = &settings.backup {
        check_repository(&backup.location).context("backup")?;
    }
    if let Some(path) = &settings.pgbouncer.databases_file
        && let Some(cause) = pgherd_pgbouncer::why_unusable(path)
    {
        log::warn!("pgbouncer.databases_file: {cause}");
    }
    for warning in cached_socket_warnings(data_dir) {
        log::warn!("dynamic configuration: {warning}");
    }
    if let Some(member) = settings.store_options() {
        check_store(&member, store::former_directory(settings).as_deref())?;
    }
    if with_ports {
        check_listen_address(settings)?;
    }
    Ok(())
}

/// Fails unless the agent is running, or could listen on the address of its REST API.
pub fn check_listen_address(settings: &NodeSettings) -> Result<()> {
    let postgresql = &settings.postgresql;
    let state_dir = state_dir_for(&postgresql.data_dir, postgresql.state_dir.as_deref());
    if agent_runs(&state_dir) {
        return Ok(());
    }
    // After an agent crash, the stand-in of the guard process may hold the port.
    let may_be_in_use = pgherd_guard::holder(&state_dir).is_some();
    try_to_listen(&settings.restapi, may_be_in_use)
}

/// Like `dry_run`, for `pgherd witness`.
pub fn dry_run_witness(settings: &WitnessSettings, with_ports: bool) -> Result<()> {
    if let Some(cause) = settings.log.file.as_ref().and_then(unwritable_reason) {
        bail!("log.dir", source = cause);
    }
    mounts::check_witness(&settings.member)?;
    tls::Certificates::of(&settings.restapi, &settings.ctl)?;
    let default = store::default_witness_directory(&settings.member);
    check_store(&settings.member, default.as_deref())?;
    if with_ports && !pgherd_managed_store::is_in_use(&settings.member.directory) {
        try_to_listen(&settings.restapi, false)?;
    }
    Ok(())
}

fn check_repository(location: &Location) -> Result<()> {
    pgherd_postgres::require_pgbackrest()?;
    match location {
        Location::Directory(dir) => uncreatable_reason(&dir.join("archive")).map_or(Ok(()), Err),
        Location::ConfigFile(file) => (std::fs::File::open(file).map(drop))
            .with_context(|| format!("could not read {}", file.display())),
        Location::S3 { .. } => Ok(()),
    }
}

fn try_to_listen(restapi: &RestApi, may_be_in_use: bool) -> Result<()> {
    let api = options::api(restapi, None);
    match pgherd_web::try_to_listen(&api) {
        Err(e) if may_be_in_use && e.kind() == std::io::ErrorKind::AddrInUse => Ok(()),
        result => result.context("restapi.listen"),
    }
}

/// A node that is not listed runs no etcd, but also keeps files in the store directory.
fn check_store(member: &MemberOptions, former_directory: Option<&Path>) -> Result<()> {
    let check_directory = |directory: &Path| {
        let existing = directory.ancestors().find(|path| path.exists());
        let file = existing.filter(|path| !path.is_dir());
        let cause = file.map(|file| err!("{} is not a directory", file.display()));
        cause
            .or_else(|| uncreatable_reason(directory))
            .map_or(Ok(()), Err)
    };
    if member
        .access
        .listed()
        .iter()
        .any(|it| it.name == member.name)
    {
        check_directory(&member.etcd_data_dir()).context("store.data_dir")?;
        check_etcd_binary(&member.binary).context("store.binary")?;
    }
    if let Some(data) = pending_relocation(member, former_directory).context("store")? {
        log_warning!(
            "store: the next start of pgherd stops etcd and moves its data directory from {} to {}",
            data.display(),
            member.etcd_data_dir().display(),
            hint = "restart one member at a time"
        );
    }
    check_directory(&member.directory).context("store")
}

/// Fails if the managed store cannot use this binary.
pub fn check_etcd_binary(binary: &Path) -> Result<()> {
    let cause = match binary_version(binary) {
        Ok(version) if version >= Version::OLDEST => return Ok(()),
        Ok(version) => err!("{} has version {version}", binary.display()),
        Err(cause) => cause,
    };
    Err(cause.with_hint(format!(
        "install etcd {} or later (the package etcd-server on Debian and Ubuntu), \
         or set store.binary to its path",
        Version::OLDEST
    )))
}

fn unwritable_reason(file: &FileOptions) -> Option<Error> {
    let directory: &Path = &file.directory;
    uncreatable_reason(directory).or_else(|| file.unwritable_reason().map(Error::from))
}

/// A dry run does not connect to the DCS, so it checks the copy of the dynamic configuration in the
/// data directory.
fn cached_socket_warnings(data_dir: &Path) -> Vec<Error> {
    let Some(Ok(config)) = cached_dynamic(data_dir).map(|text| DynamicConfig::first(&text)) else {
        return Vec::new();
    };
    let roles = config.postgresql.roles.values();
    let overrides = roles.flat_map(|overlay| overlay.parameters.iter().flatten());
    let warning = |(name, value): (&String, &String)| {
        socket_warning(name, value, Some(data_dir)).map(|warning| err!("{name}", source = warning))
    };
    let parameters = config.postgresql.parameters.iter().chain(overrides);
    parameters.filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::postgres::TestDir;

    #[test]
    fn a_relative_socket_directory_in_the_cached_configuration_is_reported() {
        let directory = TestDir::new();
        assert_eq!(cached_socket_warnings(directory.path()), []);
        let text = r#"{"postgresql": {"parameters": {"unix_socket_directories": "."}}}"#;
        std::fs::write(directory.path().join("patroni.dynamic.json"), text).unwrap();
        assert_eq!(cached_socket_warnings(directory.path()).len(), 1);
    }
}
