//! `init` on a machine that already has a generated file.

use super::plan::Plan;
use super::replication::Replication;
use crate::host_agents::{self, own_service};
use pgherd_dynamic_config::growth::{MODE_FOR_DATABASES, PENDING_STRICT, STRICT};
use pgherd_node_config::generated::GeneratedFile;
use pgherd_node_config::rotation::{CA_CERTIFICATE, SECTION, SharedSecret, get, set};
use pgherd_types::{Result, bail};
use serde_json::{Value, json};

/// Keys that depend on the time or the release of the first run, or that later commands change.
const NOT_COMPARED: [&str; 14] = [
    "backup.options.repo1-block",
    "bootstrap.dcs.analyze_after_promotion",
    "bootstrap.dcs.failover_consumer_slots",
    "bootstrap.dcs.invalidate_lagging_slots",
    "bootstrap.dcs.manage_synchronized_standby_slots",
    "bootstrap.dcs.max_timelines_history",
    "bootstrap.dcs.offload_clones",
    "bootstrap.dcs.postgresql.parameters",
    "bootstrap.dcs.prewarm_standbys",
    "bootstrap.dcs.synchronous_spare_count",
    "bootstrap.initdb",
    "log",
    "postgresql.default_parameters",
    SECTION,
];

/// Gives a new plan the secrets and roles of the first run, so that it yields the same token.
pub fn restore(plan: &mut Plan, existing: &Value) {
    for (secret, field) in [
        (SharedSecret::Store, &mut plan.secret),
        (SharedSecret::Restapi, &mut plan.api_password),
        (SharedSecret::Superuser, &mut plan.superuser_password),
        (SharedSecret::Replication, &mut plan.replication_password),
        (SharedSecret::Application, &mut plan.application_password),
        (SharedSecret::Ca, plan.ca_key.get_or_insert_default()),
    ] {
        if let Some(Value::String(value)) = secret.values(existing).into_iter().next() {
            *field = value;
        }
    }
    let block = &existing["backup"]["options"]["repo1-block"];
    if let Some(backup) = plan.backup.as_mut().filter(|_| !block.is_null()) {
        backup["options"]["repo1-block"] = block.clone();
    }
    let section = &existing["postgresql"];
    plan.shares_pg_hba = section["pg_hba"].is_null();
    if plan.is_adopted {
        plan.inherited = json!({"postgresql": {"authentication": section["authentication"], "default_parameters": null}});
        plan.inherited_by_first = json!({"postgresql": {"data_dir": section["data_dir"]}, "bootstrap": {"dcs": {"postgresql": null}}});
    }
}

/// Without `--without-standby`, a file that predates that option keeps its mode.
pub fn restore_mode(plan: &mut Plan, existing: &Value) -> Result<()> {
    let dcs = &existing["bootstrap"]["dcs"];
    let keys = [STRICT, PENDING_STRICT, MODE_FOR_DATABASES];
    if !dcs.is_object() || keys.iter().any(|it| !dcs[it].is_null()) {
        return plan.require_choice();
    }
    plan.without_standby = None;
    if plan.databases.len() == 1 && plan.replication == Replication::Synchronous {
        plan.replication = Replication::Unspecified;
    }
    Ok(())
}

/// The first generated key that has another value in the existing file. Keys that an operator has
/// added do not matter, and neither do secrets that have been rotated since.
pub fn difference(existing: &Value, mut generated: Value, compares_memory: bool) -> Option<String> {
    const MEMORY: &str = "postgresql.default_parameters.shared_buffers";
    if compares_memory && get(existing, MEMORY) != get(&generated, MEMORY) {
        return Some(MEMORY.to_owned());
    }
    const RULES: &str = "bootstrap.dcs.postgresql.pg_hba";
    if remote_rules(get(existing, RULES)) == remote_rules(get(&generated, RULES)) {
        set(&mut generated, RULES, Value::Null);
    }
    let is_rotated = !existing[SECTION].is_null();
    let secrets = keys(|_| is_rotated);
    for key in NOT_COMPARED
        .into_iter()
        .chain(secrets)
        .chain([CA_CERTIFICATE])
    {
        set(&mut generated, key, Value::Null);
    }
    first_difference(existing, &generated).map(|path| path.join("."))
}

/// What `--allow` determines. Whether a rule requires TLS depends on the release of the first run.
fn remote_rules(lines: &Value) -> Vec<String> {
    let lines = lines
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let remote = lines.filter(|it| !it.contains(" 127.0.0.1/32 ") && !it.contains(" ::1/128 "));
    remote.map(|it| it.replace("hostssl ", "host ")).collect()
}

fn first_difference<'a>(existing: &Value, generated: &'a Value) -> Option<Vec<&'a str>> {
    match generated {
        Value::Object(map) => map.iter().find_map(|(key, value)| {
            Some([vec![key.as_str()], first_difference(&existing[key], value)?].concat())
        }),
        _ => (existing != generated).then(Vec::new),
    }
}

/// `--update-secrets`. A standby cluster shares only the secrets of the database with its source.
pub fn update_secrets(
    mut file: GeneratedFile,
    generated: &Value,
    is_standby_cluster: bool,
) -> Result<()> {
    if let Some(key) = ["scope", "name"]
        .into_iter()
        .find(|it| file.tree[it] != generated[it])
    {
        bail!(
            "the join token has another {key} than the existing file",
            hint = "print a token for this machine"
        );
    }
    let of_cluster = ["store.members", SECTION]
        .into_iter()
        .filter(|_| !is_standby_cluster);
    for key in keys(|it| it.belongs_to_database() || !is_standby_cluster)
        .chain(of_cluster)
        .chain([CA_CERTIFICATE])
    {
        set(&mut file.tree, key, get(generated, key).clone());
    }
    file.save()?;
    let verb = if is_standby_cluster {
        "reload"
    } else {
        "restart"
    };
    let service = if generated["postgresql"].is_null() {
        own_service(file.path(), true).unwrap_or_else(|| "pgherd-witness".to_owned())
    } else {
        host_agents::service_for(&host_agents::list(), file.path())
    };
    eprintln!("Updated the secrets. Apply them with:\n\n    sudo systemctl {verb} {service}\n");
    Ok(())
}

fn keys(is_wanted: impl Fn(&SharedSecret) -> bool) -> impl Iterator<Item = &'static str> {
    SharedSecret::ALL
        .into_iter()
        .filter(is_wanted)
        .flat_map(|it| [it.key()].into_iter().chain(it.others_key()))
}
