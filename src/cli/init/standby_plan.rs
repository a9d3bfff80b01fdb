//! The plan of a standby cluster. It has its own store and REST API password, and inherits everything
//! that clients depend on.

use super::machine::Machine;
use super::plan::Plan;
use super::replication::Replication;
use super::resources::Resources;
use super::source_cluster::SourceCluster;
use crate::cli::config_change::apply;
use crate::cli::console::Stop;
use pgherd_node_config::rotation::set;
use pgherd_types::Result;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Also admits the new site in the source cluster, and records it there as `remote_site`.
pub async fn create(
    source: &SourceCluster<'_>,
    machines: &[Machine],
    has_witness: bool,
    scope: Option<String>,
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
    inherit_file(&mut plan, &source.configuration["postgresql"]);

    let mut change = source.admission(databases.iter())?;
    let mut dynamic: Map<_, _> = serde_json::from_str(&source.dynamic.text).unwrap_or_default();
    apply(&mut dynamic, &change);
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
