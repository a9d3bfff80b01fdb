//! The plan of a standby cluster. It has its own store and REST API password, and inherits everything
//! that clients depend on.

use super::machine::Machine;
use super::plan::Plan;
use super::replication::{Replication, WithoutStandby};
use super::resources::Resources;
use super::source_cluster::SourceCluster;
use crate::cli::config_change::apply;
use crate::cli::console::Stop;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_dynamic_config::growth::{PENDING_STRICT, STRICT};
use pgherd_node_config::rotation::set;
use pgherd_types::{Result, SyncMode};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Also admits the new site in the source cluster, and records it there as `remote_site`.
pub async fn create(
    source: &SourceCluster<'_>,
    machines: &[Machine],
    has_witness: bool,
    scope: Option<String>,
    without_standby: Option<WithoutStandby>,
) -> Result<Plan, Stop> {
    let settings = &source.settings;
    machines
        .iter()
        .try_for_each(|it| source.require_unused(it))?;
    let (databases, witness) =
        machines.split_at((machines.len() - usize::from(has_witness)).max(1));
    let scope = scope.unwrap_or_else(|| format!("{}-standby", settings.scope));
    let mut plan = Plan::new(&scope, databases, witness.first(), settings.postgresql.port)?;
    (plan.major, plan.replication, plan.resources) = (
        Some(source.major_version()?),
        Replication::Unspecified,
        Resources::of(settings),
    );
    plan.without_standby = None;
    let mode = mode(&source.dynamic, databases.len(), without_standby)?;
    inherit_file(&mut plan, &source.configuration["postgresql"]);

    let mut change = source.admission(databases.iter())?;
    let mut dynamic: Map<_, _> = serde_json::from_str(&source.dynamic.text).unwrap_or_default();
    apply(&mut dynamic, &change);
    apply(&mut dynamic, &mode);
    let site = |hosts: BTreeSet<String>| json!({"host": Vec::from_iter(hosts).join(","), "port": plan.port});
    let here = site(
        source
            .cluster()?
            .members
            .values()
            .filter_map(|it| Some(it.doc.endpoint()?.0))
            .collect(),
    );
    apply(
        &mut dynamic,
        &json!({"pause": null, "slots": null, "standby_cluster": null}),
    );
    let mut dynamic = Value::Object(dynamic);
    (dynamic["standby_cluster"], dynamic["remote_site"]) = (here.clone(), here);
    for key in ["pg_hba", "pg_ident"] {
        // Null replaces the template's rules, so that the cloned file applies.
        let local = source.configuration["postgresql"].get(key);
        dynamic["postgresql"][key] = local.unwrap_or(&dynamic["postgresql"][key]).clone();
    }
    // There may be a third site.
    let known = source
        .dynamic
        .settings
        .remote_site
        .iter()
        .flat_map(|it| &it.host)
        .flat_map(|it| it.split(','));
    change["remote_site"] = site(
        databases
            .iter()
            .map(|it| it.host.as_str())
            .chain(known)
            .map(str::to_owned)
            .collect(),
    );
    source.patch(&change).await?;
    plan.inherited_by_first = json!({"bootstrap": {"initdb": null, "dcs": dynamic}});
    Ok(plan)
}

/// The standby cluster inherits the source's mode, which applies after its promotion. A single
/// database must not inherit strict mode, because all its commits would then wait.
fn mode(source: &DynamicConfig, databases: usize, choice: Option<WithoutStandby>) -> Result<Value> {
    let sync = source.settings.sync;
    let is_strict = sync.strict && sync.mode != SyncMode::Off;
    let would_wait =
        is_strict || source.growth.is_strict_pending() || source.growth.needs_choice(&source.text);
    match (choice, databases) {
        (None | Some(WithoutStandby::Wait), 1) if is_strict => {
            Ok(json!({STRICT: null, PENDING_STRICT: true}))
        }
        (Some(choice), _) => choice.change(source),
        (None, 2) if would_wait => Err(WithoutStandby::required()),
        (None, _) => Ok(json!({})),
    }
}

fn inherit_file(plan: &mut Plan, section: &Value) {
    let keys = ["authentication", "parameters", "tls"].into_iter();
    let mut inherited: Value = keys
        .filter_map(|key| Some((key, section.get(key)?.clone())))
        .collect();
    if let Some(issuer) = section["tls"]["ca_keys"][0].as_str() {
        plan.ca_key = Some(issuer.to_owned());
    }
    // A short token can be pasted into a terminal.
    if section["tls"]["ca_keys"][1].is_null() {
        set(&mut inherited, "tls.ca_keys", Value::Null);
    }
    if section["default_parameters"].is_null() {
        inherited["default_parameters"] = Value::Null;
    }
    plan.inherited = json!({"postgresql": inherited});
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strict_source_gives_the_standby_cluster_the_mode_of_its_own_size() {
        let config = json!({"synchronous_mode": "quorum", STRICT: true});
        let source = DynamicConfig::first(&config.to_string()).unwrap();
        let mode = |databases, choice| mode(&source, databases, choice).ok();
        let pending = json!({STRICT: null, PENDING_STRICT: true});
        assert_eq!(mode(1, None), Some(pending));
        assert_eq!(mode(2, None), None);
        assert_eq!(mode(2, Some(WithoutStandby::Wait)), Some(json!({})));
        assert_eq!(
            mode(2, Some(WithoutStandby::Continue)).unwrap()[STRICT],
            false
        );
        assert_eq!(mode(3, None), Some(json!({})));
    }
}
