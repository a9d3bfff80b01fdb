//! The configuration file of one machine of a new cluster.

use super::host::Host;
use super::machine::Machine;
use super::plan::Plan;
use super::tuning::Tuning;
use crate::cli::config_change::apply;
use pgherd_node_config::generated::rewrite;
use pgherd_node_config::yaml_text::{block, flow, read};
use pgherd_tls::PostgresCa;
use pgherd_types::Result;
use serde_json::{Value, json};
use std::path::Path;

const MANAGED_TLS: &str =
    "  managed_tls: true              # HTTPS with the CA of `pgherd tls ca`\n";

/// Enabled in a new cluster, unless the source of its backup has a value.
const DEFAULT_PARAMETERS: [(&str, &str); 2] = [
    (
        "cron.use_background_workers",
        "if pg_cron is installed, its jobs need no password",
    ),
    (
        "hot_standby_feedback",
        "a vacuum on the primary cancels no query on a standby",
    ),
];

/// A witness verifies the other machines, but does not get the key of their CA.
pub fn witness(plan: &Plan, machine: &Machine, store_dir: &Path) -> String {
    let ca = plan
        .ca_key
        .as_deref()
        .and_then(PostgresCa::parse)
        .filter(|_| plan.managed_tls);
    common(
        plan,
        machine,
        Some(store_dir),
        ca.as_ref().map(PostgresCa::certificate),
    )
}

pub fn database(
    plan: &Plan,
    machine: &Machine,
    host: &Host,
    bin_dir: &Path,
    tuning: &Tuning,
) -> Result<String> {
    // Rules in each member's own file must equal those of the existing members.
    let requires_tls = plan.ca_key.is_some() && plan.shares_pg_hba;
    let lines = plan.access.pg_hba(&plan.databases, requires_tls)?;
    let items: String = lines.iter().map(|line| item(line)).collect();
    let pg_hba = format!("  pg_hba:                    # replaces pg_hba.conf\n{items}");
    let (shared, pg_hba) = match plan.shares_pg_hba {
        true => (
            pg_hba.lines().map(|it| format!("    {it}\n")).collect(),
            String::new(),
        ),
        false => (String::new(), pg_hba),
    };
    // Without this section, a member can never create an empty database in place of the real one.
    let bootstrap = match plan.is_first(machine) {
        true => bootstrap(plan, machine, &shared),
        false => String::new(),
    };

    let text = format!(
        r#"{common}{bootstrap}{backup}{virtual_ip}
log:
  deduplicate_heartbeat_logs: true   # log "no action" once, not every loop_wait

postgresql:
  listen: "*:{port}"
  connect_address: {address}
  data_dir: {data_dir}
  bin_dir: {bin_dir}
  pgpass: {pgpass}
  authentication:
    superuser:
      username: postgres
      password: {superuser_password}
    replication:
      username: replicator
      password: {replication_password}
{application}{tls}  default_parameters:            # sized for this machine; `pgherd edit-config` overrides them
{parameters}{pg_hba}"#,
        common = common(plan, machine, plan.resources.store_dir.as_deref(), None),
        backup = section("backup", plan.backup.as_ref()),
        virtual_ip = section(
            "virtual_ip",
            plan.access.virtual_ip(plan.machines())?.as_ref()
        ),
        application = application(plan).unwrap_or_default(),
        tls = tls(plan).unwrap_or_default(),
        parameters = tuning
            .parameters()
            .map(|(name, value)| format!("    {name}: {value}\n"))
            .concat(),
        port = plan.port,
        address = text(&format!("{}:{}", machine.host, plan.port)),
        data_dir = path(&plan.resources.data_dir(host)),
        bin_dir = path(bin_dir),
        pgpass = path(&host.pgpass()),
        superuser_password = text(&plan.superuser_password),
        replication_password = text(&plan.replication_password),
    );
    let mut tree = read("the template", &text)?
        .as_object()
        .cloned()
        .unwrap_or_default();
    apply(&mut tree, &plan.inherited);
    if plan.is_first(machine) {
        apply(&mut tree, &plan.inherited_by_first);
    }
    Ok(rewrite(&text, &tree.into()))
}

fn application(plan: &Plan) -> Option<String> {
    Some(format!(
        "    application:                 # `pgherd dsn --application` prints its connection string
      username: {}
      password: {}
",
        text(plan.access.database.as_ref()?),
        text(&plan.application_password)
    ))
}

fn tls(plan: &Plan) -> Option<String> {
    let extra_hosts = match plan.access.host_names.as_slice() {
        [] => "# extra_hosts: [db.example.com]".to_owned(),
        names => format!("extra_hosts: {}", flow(&json!(names))),
    };
    Some(format!(
        "  tls:                           # `pgherd tls ca` prints the CA certificate for clients
    {extra_hosts}   # other names under which clients reach this server
    ca_keys:                     # secret, and the same on all members
      - {}
",
        text(plan.ca_key.as_ref()?)
    ))
}

fn default_parameters(plan: &Plan) -> String {
    DEFAULT_PARAMETERS
        .iter()
        .filter(|(name, _)| !plan.source_parameters.contains_key(*name))
        .map(|(name, purpose)| format!("        {name}: 'on'   # {purpose}\n"))
        .collect()
}

fn bootstrap(plan: &Plan, machine: &Machine, pg_hba: &str) -> String {
    let parameter =
        |(name, value): (&String, &String)| format!("        {}: {}\n", text(name), text(value));
    format!(
        "
# Only this member creates the database, and reads this section only then. Afterwards, change the
# dynamic configuration with `pgherd edit-config`.
bootstrap:
  dcs:{replication}{timeouts}{cross_site}
    failover_consumer_slots: true   # logical slots survive a leader change; replicas may restart once
    manage_synchronized_standby_slots: true   # logical consumers never get ahead of a successor
    invalidate_lagging_slots: true  # a stopped consumer loses its slot before it fills the volume
    offload_clones: true            # clone a fresh backup or a standby rather than the primary
    synchronous_spare_count: 1      # further replicas do not make a failover less likely
    analyze_after_promotion: true   # restore autovacuum's counters after a leader change
    prewarm_standbys: true          # a successor has the primary's working set in memory
    max_timelines_history: 1000     # limits the size of the history key
    postgresql:
      use_pg_rewind: true        # rewind a diverged former primary; its WAL is saved first
      parameters:
        password_encryption: scram-sha-256
        restart_after_crash: 'off'   # pgherd restarts it, after checking for blocked commits
{defaults}{parameters}{pg_hba}{source}",
        defaults = default_parameters(plan),
        parameters = plan
            .source_parameters
            .iter()
            .map(parameter)
            .collect::<String>(),
        source = match &plan.from_backup {
            Some(section) => block(&json!({"from_backup": section}))
                .lines()
                .map(|it| format!("  {it}\n"))
                .collect(),
            None => "  initdb:\n    - encoding: UTF8\n    - data-checksums\n".to_owned(),
        },
        replication = plan.replication.dynamic_configuration(plan.databases.len(), plan.without_standby, plan.is_adopted),
        timeouts = plan.replication.timeouts(plan.tolerated_stall_s),
        cross_site = plan.replication.cross_site(machine.site.is_some()),
    )
}

fn common(
    plan: &Plan,
    machine: &Machine,
    store_dir: Option<&Path>,
    ca_certificate: Option<&str>,
) -> String {
    format!(
        r#"# Generated by `pgherd init`. The passwords and the secret must be the same on all machines.
# docs/reference/configuration.md describes every key.
scope: {scope}
name: {name}
{site}
restapi:
  listen: "*:{port}"
  connect_address: {address}
  authentication:
    username: admin
    password: {password}
{managed_tls}{ca_certificate}
store:                           # the etcd cluster that pgherd runs
  members:                       # NAME=HOST:PORT of each REST API
{members}  secret: {secret}
{store_port}{store_dir}"#,
        scope = text(&plan.scope),
        name = text(&machine.name),
        site = machine
            .site
            .as_ref()
            .map(|it| format!("site: {}\n", text(it)))
            .unwrap_or_default(),
        port = machine.rest_port,
        address = text(&format!("{}:{}", machine.host, machine.rest_port)),
        password = text(&plan.api_password),
        managed_tls = if plan.managed_tls { MANAGED_TLS } else { "" },
        ca_certificate = ca_certificate
            .map(|it| format!("  ca_certificate: {}\n", text(it)))
            .unwrap_or_default(),
        store_port = plan
            .store_port
            .map(|it| format!("  port: {it}\n"))
            .unwrap_or_default(),
        store_dir = store_dir
            .map(|it| format!("  data_dir: {}\n", path(it)))
            .unwrap_or_default(),
        members = plan
            .machines()
            .map(|it| item(&it.entry()))
            .collect::<String>(),
        secret = text(&plan.secret),
    )
}

fn section(name: &str, value: Option<&Value>) -> String {
    value
        .map(|it| format!("\n{}", block(&json!({name: it}))))
        .unwrap_or_default()
}

fn item(value: &str) -> String {
    format!("    - {}\n", text(value))
}

fn text(value: &str) -> String {
    flow(&json!(value))
}

fn path(value: &Path) -> String {
    text(&value.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::super::cluster::source;
    use super::super::plan::tests::plan;
    use super::super::replication::{Replication, WithoutStandby};
    use super::super::token::Token;
    use super::*;

    fn database(plan: &Plan, machine: &Machine, home: &Path, bin_dir: &Path) -> String {
        let host = Host::new(Path::new("/nonexistent/pgherd.yml"), "demo", home, None);
        super::database(plan, machine, &host, bin_dir, &Tuning::new(1024, home)).unwrap()
    }

    #[test]
    fn the_replication_mode_reaches_the_bootstrap_section_through_the_token() {
        let dynamic = |plan: &Plan| {
            let token = Token::NewCluster(plan.clone().into()).encode();
            let Ok(Token::NewCluster(plan)) = Token::decode(&token) else {
                panic!("not a plan")
            };
            let text = database(
                &plan,
                &plan.databases[0],
                Path::new("/h"),
                Path::new("/bin"),
            );
            let loaded = source(&text).load().unwrap();
            assert_eq!(loaded.warnings, []);
            let dcs: serde_json::Value = loaded.settings.bootstrap.dcs.parse().unwrap();
            let keys = [
                "synchronous_mode",
                "synchronous_mode_strict",
                "failsafe_mode",
                "ttl",
            ];
            json!(keys.map(|it| &dcs[it]))
        };
        assert_eq!(
            dynamic(&plan("a", None).unwrap()),
            json!([null, null, null, null])
        );
        assert_eq!(
            dynamic(&plan("a,b,c", None).unwrap()),
            json!(["quorum", true, true, null])
        );
        let mut plan = plan("a,b", Some("w")).unwrap();
        plan.without_standby = Some(WithoutStandby::Wait);
        assert_eq!(dynamic(&plan), json!([true, true, true, null]));
        plan.without_standby = Some(WithoutStandby::Continue);
        assert_eq!(dynamic(&plan), json!([true, false, true, null]));
        plan.without_standby = None;
        plan.replication = Replication::Asynchronous;
        assert_eq!(dynamic(&plan), json!([null, null, true, 10]));
        plan.tolerated_stall_s = Some(10);
        assert_eq!(dynamic(&plan), json!([null, null, true, 19]));
        plan.replication = Replication::Synchronous;
        assert_eq!(dynamic(&plan), json!([true, null, true, null]));
        plan.tolerated_stall_s = Some(30);
        assert_eq!(dynamic(&plan), json!([true, null, true, 50]));
    }

    #[test]
    fn strict_mode_is_pending_for_an_adopted_server_and_for_a_single_one() {
        for (databases, is_adopted) in [("a,b,c", true), ("a", false)] {
            let mut plan = plan(databases, None).unwrap();
            (plan.without_standby, plan.is_adopted) = (Some(WithoutStandby::Wait), is_adopted);
            let home = Path::new("/h");
            let loaded = source(&database(&plan, &plan.databases[0], home, home)).load();
            let dcs = loaded.unwrap().settings.bootstrap.dcs;
            let config = pgherd_dynamic_config::DynamicConfig::first(&dcs).unwrap();
            assert!(config.growth.is_strict_pending() && !config.settings.sync.strict);
        }
    }

    #[test]
    fn a_site_reaches_the_file_and_places_the_synchronous_standby() {
        let plan = plan("a,b", Some("w")).unwrap();
        let in_site = |machine: &Machine| Machine {
            site: Some("eu: #1".to_owned()),
            ..machine.clone()
        };
        let home = Path::new("/h");
        let text = database(&plan, &in_site(&plan.databases[0]), home, home);
        let loaded = source(&text).load().unwrap();
        assert_eq!(loaded.warnings, []);
        assert_eq!(loaded.settings.site.as_deref(), Some("eu: #1"));
        let dcs: serde_json::Value = loaded.settings.bootstrap.dcs.parse().unwrap();
        assert_eq!(dcs["synchronous_cross_site"], "prefer_remote");
        let text = witness(&plan, &in_site(plan.witness.as_ref().unwrap()), home);
        let loaded = source(&text).load_witness().unwrap();
        assert_eq!(loaded.warnings, []);
        assert_eq!(loaded.settings.member.site.as_deref(), Some("eu: #1"));
    }

    #[test]
    fn an_invalid_tls_section_is_reported_without_the_key() {
        let plan = plan("a", None).unwrap();
        let text = database(
            &plan,
            &plan.databases[0],
            Path::new("/h"),
            Path::new("/bin"),
        );
        let key = plan.ca_key.unwrap();
        for (valid, invalid, cause) in [
            (key.as_str(), &key[..300], "ca_keys: item 1"),
            ("ca_keys:", "ca_key:", "at least one"),
            (
                "# extra_hosts: [",
                "extra_hosts: ['db:1', ",
                "without a port",
            ),
        ] {
            let error = source(&text.replace(valid, invalid))
                .load()
                .err()
                .unwrap()
                .to_string();
            assert!(
                error.contains(cause) && !error.contains(&key[50..70]),
                "{error}"
            );
        }
    }

    #[test]
    fn the_files_of_a_cluster_agree_and_have_no_warnings() {
        let mut plan = plan("pg1=192.0.2.1,007=db.example:8009", Some("no")).unwrap();
        plan.scope = "a: #b".to_owned();
        let home = Path::new("/home/it's #1");
        let [first, second] = [0, 1].map(|index| {
            let text = database(&plan, &plan.databases[index], home, Path::new("/bin"));
            assert_eq!(text.contains("\nbootstrap:\n"), index == 0);
            let loaded = source(&text).load().unwrap();
            assert_eq!(loaded.warnings, []);
            assert_eq!(pgherd_node_config::exposure::warnings(&loaded.settings), []);
            loaded.settings
        });
        assert_eq!((&*second.scope, second.name.as_str()), ("a: #b", "007"));
        assert_eq!(second.postgresql.data_dir, home.join("pgherd"));
        assert_eq!(first.postgresql.superuser, second.postgresql.superuser);
        assert_eq!(first.postgresql.replication, second.postgresql.replication);

        let text = witness(&plan, plan.witness.as_ref().unwrap(), home);
        assert!(first.postgresql.tls.is_some() && first.postgresql.tls == second.postgresql.tls);
        assert!(!text.contains(plan.ca_key.as_ref().unwrap()));
        assert!(!text.contains(&plan.superuser_password));
        let loaded = source(&text).load_witness().unwrap();
        assert_eq!(loaded.warnings, []);
        let of_witness = loaded.settings.member.access;
        for node in [first, second] {
            let access = node.store_options().unwrap().access;
            assert_eq!(access.members, of_witness.members);
            assert_eq!(access.secret, of_witness.secret);
        }
        assert_eq!(of_witness.members[1].address, "db.example:8009");
    }
}
