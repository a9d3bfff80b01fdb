//! `edit-config`: shows a diff, then updates the dynamic configuration. A concurrent change is
//! never overwritten.

use super::config_change::{Setting, apply, difference, drop_empty_headings, merge};
use super::console::{Outcome, Stop, Verdict};
use super::session::{Session, deadline};
use super::{config_history, editor, pager};
use awc::http::Method;
use clap::Args;
use futures_util::future::join_all;
use ipnet::IpNet;
use pgherd_agent::wire;
use pgherd_api_client::{Request, printable};
use pgherd_dcs::Dcs;
use pgherd_dynamic_config::history::History;
use pgherd_dynamic_config::{
    DynamicConfig, network, new_errors, new_ineffective, new_warnings, null_slot_warnings,
};
use pgherd_node_config::encoding::read_text;
use pgherd_node_config::yaml_text;
use pgherd_postgres::{dynamic_value, lockouts, validate_changed_parameters};
use pgherd_types::{Cluster, DcsError, DcsWrite, Error, ResultExt, bail, err};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

const OVERRIDES_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args)]
pub struct EditConfigArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Set a configuration key, given as a dotted path, to a YAML value. The value null removes the
    /// key.
    #[arg(short, long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Set a PostgreSQL parameter.
    #[arg(short, long = "pg", value_name = "NAME=VALUE")]
    pg: Vec<String>,
    /// Admit clients with a password from these networks.
    #[arg(long, value_name = "NETWORK,...", value_delimiter = ',', value_parser = network)]
    allow: Vec<IpNet>,
    /// Reject new connections from these networks.
    #[arg(long, value_name = "NETWORK,...", value_delimiter = ',', value_parser = network)]
    deny: Vec<IpNet>,
    /// Merge a YAML file into the dynamic configuration (`-` reads standard input).
    #[arg(long, value_name = "FILE")]
    apply: Option<String>,
    /// Replace the dynamic configuration with a YAML file (`-` reads standard input).
    #[arg(long, value_name = "FILE")]
    replace: Option<String>,
    /// Restore this version of `pgherd config-history`.
    #[arg(long, value_name = "VERSION", conflicts_with = "replace")]
    revert: Option<u64>,
    /// Do not show the diff.
    #[arg(short, long)]
    quiet: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

impl EditConfigArguments {
    fn has_changes(&self) -> bool {
        self.apply.is_some()
            || self.revert.is_some()
            || self.replace.is_some()
            || !self.set.is_empty()
            || !self.pg.is_empty()
            || self.changes_networks()
    }

    fn changes_networks(&self) -> bool {
        !self.allow.is_empty() || !self.deny.is_empty()
    }
    fn reads_input(&self) -> bool {
        [&self.apply, &self.replace]
            .into_iter()
            .flatten()
            .any(|file| file == "-")
    }
}

pub async fn edit_config(session: &Session<'_>, arguments: &EditConfigArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let cluster = session.cluster(&scope).await?;
    let Some(stored) = &cluster.config else {
        bail!("The config key does not exist in the cluster {scope}");
    };
    let old: Value = serde_json::from_str(&stored.text).unwrap_or(Value::Null);
    let old_text = yaml_text::block(&old);
    let new = if arguments.has_changes() {
        let mut config = old.as_object().cloned().unwrap_or_default();
        if let Some(version) = arguments.revert {
            config = History::of(&cluster).reverted(version, &config)?;
        }
        changed(session, arguments, config).await?
    } else {
        let edited = editor::edit(&session.variables, &scope, &old_text)?;
        parse_map("the edited text", &edited)?.0
    };
    let new = Value::Object(new);
    if new == old {
        session.console.print("Not changed")?;
        return Ok(Verdict::Done);
    }
    // Scripts for `patronictl` rely on its tolerance, and a former version must always be restorable.
    let is_strict = session.is_pgherd() && arguments.revert.is_none();
    let versions = [stored.text.as_str(), &new.to_string()];
    let mut warnings = validate(session, &scope, &cluster, versions, is_strict)?;
    if old["postgresql"] != new["postgresql"] {
        let ignored = overridden(session, &cluster, [&old, &new]).await;
        // Clients that one member admits can connect after a failover.
        if !arguments.deny.is_empty() && !ignored.is_empty() {
            bail!(
                "the network would not be denied",
                source = &Error::join(&ignored)
            );
        }
        warnings.extend(ignored);
    }
    if !arguments.quiet {
        let difference = difference(&old_text, &yaml_text::block(&new), session.console.palette);
        if session.console.terminal {
            pager::show(&session.variables, &difference)?;
        } else {
            session.console.write(&difference)?;
        }
    }
    for warning in &warnings {
        session.console.warn(warning);
    }
    if arguments.reads_input() && !arguments.force {
        session
            .console
            .print("Use --force option to apply changes")?;
        return Ok(Verdict::Refused);
    }
    if !arguments.force && !session.console.confirm("Apply these changes?").await? {
        return Ok(Verdict::Done);
    }
    config_history::record(session, &scope, None).await;
    let dcs = session.dcs(&scope).await?;
    match replace(dcs.as_ref(), &stored.text, new.to_string()).await {
        Ok(()) => session.console.print("Configuration changed")?,
        Err(DcsError::Conflict) => {
            bail!("Config modification aborted due to concurrent changes");
        }
        Err(cause) => return Err(session.dcs_error("write the configuration", cause)),
    }
    config_history::record(session, &scope, Some(&new.to_string())).await;
    Ok(Verdict::Done)
}

/// Writes the configuration if it is still `old`. The key is read again, because on Kubernetes the
/// revision of a value that Patroni has written is valid only for the client that has read it.
async fn replace(dcs: &dyn Dcs, old: &str, text: String) -> Result<(), DcsError> {
    let key = dcs.read(deadline()).await?.cluster.config;
    let key = key.filter(|it| it.text == old).ok_or(DcsError::Conflict)?;
    let seen = Some(key.mod_revision);
    dcs.write(None, DcsWrite::ReplaceConfig { text, seen }, deadline())
        .await
}

/// Rejects the errors that the change introduces, and returns the warnings that it introduces.
/// With `is_strict`, a value that would not take effect is an error too.
/// PostgreSQL parameters are validated only by a member's binaries, because another `postgres` on
/// this host may be of a different version.
fn validate(
    session: &Session<'_>,
    scope: &str,
    cluster: &Cluster,
    [before, after]: [&str; 2],
    is_strict: bool,
) -> Result<Vec<Error>, Stop> {
    let all_pgherd = cluster.all_members_run_pgherd();
    let binaries = session
        .local_member(scope)
        .map(|it| wire::postgres_options(&it));
    let parameters = validate_changed_parameters(binaries.as_ref(), before, after);
    let mut errors = new_errors(before, after, all_pgherd);
    errors.extend(parameters.errors);
    errors.extend(lockouts(binaries.as_ref(), cluster, before, after));
    if errors.is_empty() && is_strict {
        let ignored = new_ineffective(before, after, all_pgherd).into_iter();
        errors.extend(ignored.chain(parameters.ineffective));
    }
    if !errors.is_empty() {
        bail!(
            "invalid configuration, not applied",
            source = &Error::join(&errors)
        );
    }
    let mut warnings = new_warnings(before, after, all_pgherd);
    warnings.extend(parameters.warnings);
    warnings.extend(parameters.not_validated.map(|cause| {
        err!(
            "the PostgreSQL parameters were not validated: {cause}",
            hint = "run edit-config on a member, or use PATCH /config"
        )
    }));
    Ok(warnings)
}

/// The changed keys that members will ignore. A member that does not respond reports them later, as
/// a condition.
async fn overridden(session: &Session<'_>, cluster: &Cluster, versions: [&Value; 2]) -> Vec<Error> {
    let [old, new] = versions.map(|it| DynamicConfig::first(&it.to_string()).unwrap_or_default());
    let members = cluster.members.values().filter(|it| it.doc.reads_records);
    let query = |member| {
        session.rest.call(
            member,
            Request::new(Method::GET, "/config-overrides", OVERRIDES_TIMEOUT),
        )
    };
    let mut warnings = Vec::new();
    for (member, response) in members.clone().zip(join_all(members.map(query)).await) {
        let keys = response
            .ok()
            .and_then(|it| serde_json::from_str::<BTreeMap<String, String>>(&it.body).ok());
        let changed = keys
            .iter()
            .flatten()
            .filter(|(key, _)| dynamic_value(&old, key) != dynamic_value(&new, key));
        warnings.extend(changed.map(|(key, cause)| {
            err!(
                "{} will ignore the change of {key}, because {}",
                member.name,
                printable(cause)
            )
        }));
    }
    warnings
}

/// Applies the changes given as arguments: first `--replace`, then `--apply`, then individual keys.
async fn changed(
    session: &Session<'_>,
    arguments: &EditConfigArguments,
    mut config: Map<String, Value>,
) -> Result<Map<String, Value>, Stop> {
    if let Some(file) = &arguments.replace {
        config = read(session, file).await?.0;
    }
    if let Some(file) = &arguments.apply {
        let (mut change, bare_keys) = read(session, file).await?;
        for key in drop_empty_headings(&config, &mut change, &bare_keys, &[]) {
            session.console.warn(err!(
                "{key} is unchanged, because its value is empty",
                hint = "to remove it, write null"
            ));
        }
        null_slot_warnings(&config, &change)
            .iter()
            .try_for_each(|warning| session.console.print(warning))?;
        merge(&mut config, &change);
    }
    let settings = arguments.set.iter().map(|text| Setting::parse(text));
    for setting in settings.chain(
        arguments
            .pg
            .iter()
            .map(|text| Setting::parse_parameter(text)),
    ) {
        setting.and_then(|setting| setting.apply(&mut config))?;
    }
    if arguments.changes_networks() {
        let mut networks = DynamicConfig::first(&json!(config).to_string())
            .unwrap_or_default()
            .postgresql
            .networks;
        arguments
            .allow
            .iter()
            .try_for_each(|it| networks.allow(*it))?;
        arguments.deny.iter().for_each(|it| networks.deny(*it));
        apply(&mut config, &networks.patch());
    }
    Ok(config)
}

/// A map, and the paths of its keys without a value.
type Parsed = (Map<String, Value>, Vec<Vec<String>>);

async fn read(session: &Session<'_>, file: &str) -> Result<Parsed, Stop> {
    let text = match file {
        "-" => session.console.rest_of_input().await?,
        file => read_text(Path::new(file)).with_context(|| format!("could not read {file}"))?,
    };
    parse_map(if file == "-" { "standard input" } else { file }, &text)
}

fn parse_map(origin: &str, text: &str) -> Result<Parsed, Stop> {
    match yaml_text::read_with_bare_keys(origin, text)? {
        (Value::Object(map), bare_keys) => Ok((map, bare_keys)),
        _ => Err(err!("{origin}: the configuration must be a map").into()),
    }
}
