//! What a migration from Patroni would change in this cluster, and what prevents it. The checks of
//! the configuration file and of the host find the other obstacles.

use super::{Diagnosis, Node, Report};
use pgherd_api::summary::{FailoverTime, Summary};
use pgherd_api_client::printable;
use pgherd_assessment::patroni::{self, Forecast, Observations};
use pgherd_dynamic_config::DynamicConfig;
use pgherd_postgres::{ServerConfig, cached_config, state_dir_for};
use pgherd_types::{Error, Settings, SyncMode, err};
use serde::Serialize;

const CHECK: &str = "migration";
/// As `server_version_num`.
const SERVER_VERSION_MIN: u64 = 120_000;

/// The programs of Patroni's package that `pgherd-patroni` does not replace.
const REMOVED_PROGRAMS: [&str; 3] = ["patroni_aws", "patroni_barman", "patroni_wale_restore"];

/// The estimated failover times in seconds. Each is null if the cluster could not fail over.
#[derive(Debug, Serialize)]
pub struct FailoverSeconds {
    patroni: Option<u64>,
    pgherd: Option<u64>,
    /// Also null if the cluster already uses a synchronous mode.
    pgherd_synchronous: Option<u64>,
}

pub fn check(node: &Node, read: &Observations, summary: &Summary, report: &mut Report) {
    report.add(CHECK, old_servers(read));
    check_dynamic_config(read, report);
    report.add(CHECK, removed_programs(node, read));
    let forecast = read.forecast(node.settings.dcs.capabilities().takeover);
    let seconds = |time: &Option<FailoverTime>| time.as_ref().map(|it| it.seconds);
    report.failover_seconds = Some(FailoverSeconds {
        patroni: seconds(&summary.failover_time),
        pgherd: seconds(&forecast.migrated),
        pgherd_synchronous: seconds(&forecast.synchronous),
    });
    let is_fast = forecast
        .migrated
        .as_ref()
        .is_some_and(|it| it.cause.is_none());
    let options = &node.options;
    let state_dir = state_dir_for(&options.data_dir, options.state_dir.as_deref());
    let state_dir = format!("the agent keeps its state in {}", state_dir.display());
    let changes = changes(&read.settings, &cached_config(options), is_fast)
        .into_iter()
        .chain(pending_restarts(read))
        .chain([state_dir])
        .map(|change| format!("with pgherd, {change}"));
    for text in failover_times(&forecast).chain(changes) {
        report.note(CHECK, printable(text));
    }
}

fn old_servers(read: &Observations) -> Vec<Diagnosis> {
    let problem = |name| {
        let version = read.response(name)?.server_version?;
        (version < SERVER_VERSION_MIN).then(|| {
            Diagnosis::new(
                format!(
                    "member {name} runs PostgreSQL {}, which pgherd does not support",
                    version / 10_000
                ),
                "upgrade to PostgreSQL 13 or later before the migration",
            )
        })
    };
    read.cluster.members.keys().filter_map(problem).collect()
}

/// They still exist, so the check of missing programs does not find them.
fn removed_programs(node: &Node, read: &Observations) -> Vec<Diagnosis> {
    let local = pgherd_node_config::merged(Some(node.file), []).unwrap_or_default();
    let stored = read.cluster.config.as_ref().map_or("", |it| &it.text);
    let text = format!("{} {} {stored}", local["postgresql"], local["bootstrap"]);
    let used = REMOVED_PROGRAMS.into_iter().filter(|it| text.contains(it));
    let problem = |program| {
        Diagnosis::new(
            format!("the configuration uses {program}, which is removed with Patroni's package"),
            "replace the callback or the method before the migration",
        )
    };
    used.map(problem).collect()
}

fn check_dynamic_config(read: &Observations, report: &mut Report) {
    let Some(config) = &read.cluster.config else {
        return;
    };
    let remedy = "correct it with `patronictl edit-config` before the migration";
    let problem = |cause: &Error| {
        let cause = err!("pgherd rejects the dynamic configuration", source = cause);
        Diagnosis::from_hinted(cause, remedy)
    };
    match pgherd_dynamic_config::read(&config.text, &DynamicConfig::default(), false) {
        Ok(checked) => {
            report.add(CHECK, checked.config_errors.iter().map(problem));
            let is_error = |warning: &Error| {
                let mut errors = checked.config_errors.iter();
                errors.any(|it| warning.cause().starts_with(&it.cause()))
            };
            for warning in checked.warnings.iter().filter(|it| !is_error(it)) {
                let text = format!("pgherd warns about the dynamic configuration: {warning}");
                report.note(CHECK, printable(text));
            }
        }
        Err(cause) => report.add(CHECK, [Diagnosis::new(cause, remedy)]),
    }
}

fn failover_times(forecast: &Forecast) -> impl Iterator<Item = String> {
    let migrated = forecast.migrated.iter();
    let migrated = migrated.map(|it| format!("with pgherd, a failover takes {}", it.text));
    let synchronous = forecast.synchronous.iter();
    migrated.chain(synchronous.map(|it| {
        format!(
            "with pgherd and synchronous_mode, a failover takes {}",
            it.text
        )
    }))
}

/// The differences in behavior that apply to this configuration.
fn changes(settings: &Settings, config: &ServerConfig, is_fast: bool) -> Vec<String> {
    let is_synchronous = settings.sync_mode() != SyncMode::Off;
    let callback_timeout = format!(
        "a callback is killed after {} s (callback_timeout)",
        config.scripts.callback_timeout.as_secs()
    );
    let all = [
        (
            is_fast && settings.early_failover_timeout.is_zero(),
            "a primary that stalls for about 2 s is replaced (early_failover_timeout)",
        ),
        (
            is_fast && settings.rewind.use_pg_rewind.is_none(),
            "a former primary is rewound after an early failover (use_pg_rewind)",
        ),
        (
            is_synchronous && settings.primary_start_timeout.is_none(),
            "a slow crash recovery causes a failover (primary_start_timeout)",
        ),
        (
            !settings.disk_stall_timeout.is_zero(),
            "a full, failing or hung disk causes a failover (disk_stall_timeout)",
        ),
        (
            settings.standby_cluster.is_none()
                && !settings.failsafe_mode
                && !settings.dcs_outage_demote_early,
            "the primary stays writable in a DCS outage until its lease nearly expires (dcs_outage_demote)",
        ),
        (
            settings.use_slots && !settings.slots.drop_unknown,
            "unknown replication slots are reported, but not dropped (drop_unknown_slots)",
        ),
        (!config.scripts.callbacks.is_empty(), &callback_timeout),
    ];
    let applicable = all.into_iter().filter(|(applies, _)| *applies);
    applicable.map(|(_, text)| text.to_owned()).collect()
}

fn pending_restarts(read: &Observations) -> Option<String> {
    let pending = patroni::members(&read.cluster).filter(|it| it.doc.pending_restart);
    let names: Vec<_> = pending.map(|it| it.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the parameters that await a restart on {} take effect, unless you migrate in maintenance mode",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_cluster_has_no_primary_that_stays_writable() {
        let is_noted = |text: &str| {
            let settings = DynamicConfig::first(text).unwrap().settings;
            let notes = changes(&settings, &ServerConfig::default(), false);
            notes.iter().any(|it| it.contains("dcs_outage_demote"))
        };
        assert!(is_noted("{}"));
        assert!(!is_noted(r#"{"standby_cluster": {"host": "remote"}}"#));
    }
}
