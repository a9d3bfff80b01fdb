//! The configuration values that the agent's decisions depend on.

use crate::findings::Section;
use crate::slots;
use crate::standby_cluster::{StandbySection, remote_site};
use crate::values::{bytes, flag, seconds, whole};
use pgherd_types::{CrossSite, RewindPolicy, Settings, SyncMode, SyncSettings, err};
use serde_json::Value;
use std::time::Duration;

/// Reads the settings from the document and its section `postgresql`, which may be absent.
pub(crate) fn read(
    document: &Section<'_>,
    postgresql: Option<&Section<'_>>,
    before: &Settings,
    standby_cluster: Option<&StandbySection>,
) -> Settings {
    let default = Settings::default();
    let settings = Settings {
        ttl: document.seconds(&["ttl"], default.ttl, before.ttl),
        loop_wait: document.seconds(&["loop_wait"], default.loop_wait, before.loop_wait),
        retry_timeout: document.seconds(
            &["retry_timeout"],
            default.retry_timeout,
            before.retry_timeout,
        ),
        maximum_lag_on_failover: document.read(
            &["maximum_lag_on_failover"],
            default.maximum_lag_on_failover,
            before.maximum_lag_on_failover,
            "a number of bytes, or one with a unit such as 2MB",
            bytes,
        ),
        primary_start_timeout: primary_start_timeout(document, before),
        primary_stop_timeout: document.seconds(
            &["primary_stop_timeout", "master_stop_timeout"],
            default.primary_stop_timeout,
            before.primary_stop_timeout,
        ),
        primary_race_backoff: document.seconds(
            &["primary_race_backoff"],
            default.primary_race_backoff,
            before.primary_race_backoff,
        ),
        member_slots_ttl: document.seconds(
            &["member_slots_ttl"],
            default.member_slots_ttl,
            before.member_slots_ttl,
        ),
        use_slots: section_flag(
            document,
            postgresql,
            "use_slots",
            default.use_slots,
            before.use_slots,
        ),
        slots: slots::read(document, &before.slots),
        max_timelines_history: document.read(
            &["max_timelines_history"],
            0,
            before.max_timelines_history,
            "a whole number",
            |value| usize::try_from(whole(value)?).ok(),
        ),
        pause: document.flag("pause", default.pause, before.pause),
        check_timeline: document.flag(
            "check_timeline",
            default.check_timeline,
            before.check_timeline,
        ),
        failsafe_mode: document.flag("failsafe_mode", default.failsafe_mode, before.failsafe_mode),
        early_failover: early_failover(document, default.early_failover),
        early_failover_timeout: document.seconds(
            &["early_failover_timeout"],
            default.early_failover_timeout,
            before.early_failover_timeout,
        ),
        disk_stall_timeout: document.seconds(
            &["disk_stall_timeout"],
            default.disk_stall_timeout,
            before.disk_stall_timeout,
        ),
        standby_cluster: standby_cluster.map(|section| section.remote.clone()),
        standby_section: standby_cluster.and_then(|_| {
            let section = document.get("standby_cluster").filter(|it| it.is_object());
            (section.map(Value::to_string)).or_else(|| before.standby_section.clone())
        }),
        remote_site: remote_site(document, before.remote_site.as_ref()),
        sync: sync(document, before.sync),
        offload_clones: document.flag(
            "offload_clones",
            default.offload_clones,
            before.offload_clones,
        ),
        rewind: rewind(document, postgresql, before.rewind),
        dcs_outage_demote_early: document.read(
            &["dcs_outage_demote"],
            false,
            before.dcs_outage_demote_early,
            "retry_timeout or fence",
            |value| match value.as_str()? {
                "retry_timeout" => Some(true),
                "fence" => Some(false),
                _ => None,
            },
        ),
    };
    if settings.maximum_lag_on_failover == 0 && settings.sync.mode == SyncMode::Off {
        document.warn(
            "maximum_lag_on_failover",
            err!(
                "with 0, only a standby that has all of the leader's WAL can be promoted, and \
                 without synchronous_mode there may be none after a busy leader fails",
                hint = "allow some lag, or enable synchronous_mode"
            ),
        );
    }
    settings
}

/// `None` if it is not set. An invalid value keeps the previous one, even if that was `None`.
fn primary_start_timeout(document: &Section<'_>, before: &Settings) -> Option<Duration> {
    let names = ["primary_start_timeout", "master_start_timeout"];
    let (_, value) = document.first(&names)?;
    let kept = before.primary_start_timeout;
    let read = document.seconds(&names, Duration::ZERO, kept.unwrap_or_default());
    seconds(value).map_or(kept, |_| Some(read))
}

/// A leader that reads `false` relies on no member performing an early failover. All members must
/// therefore derive the same value from the same text, regardless of their previous configuration,
/// so an invalid value is treated as `false`.
fn early_failover(document: &Section<'_>, default: bool) -> bool {
    let key = "early_failover";
    let Some(value) = document.get(key) else {
        return default;
    };
    flag(value).unwrap_or_else(|| {
        document.config_error(key, "must be true or false", "using false");
        false
    })
}

/// Reads a flag of the section `postgresql`. If the section is not a map, the flag keeps its
/// previous value.
fn section_flag(
    document: &Section<'_>,
    section: Option<&Section<'_>>,
    key: &str,
    default: bool,
    before: bool,
) -> bool {
    match section {
        Some(section) => section.flag(key, default, before),
        None if document.is_invalid_section("postgresql") => before,
        None => default,
    }
}

fn rewind(
    document: &Section<'_>,
    section: Option<&Section<'_>>,
    before: RewindPolicy,
) -> RewindPolicy {
    let use_pg_rewind = match section {
        Some(section) => {
            let (key, expected) = ("use_pg_rewind", "true or false");
            section.read(&[key], None, before.use_pg_rewind, expected, |value| {
                flag(value).map(Some)
            })
        }
        None if document.is_invalid_section("postgresql") => before.use_pg_rewind,
        None => None,
    };
    let flag = |key, before| section_flag(document, section, key, false, before);
    RewindPolicy {
        use_pg_rewind,
        replace_on_failure: flag(
            "remove_data_directory_on_rewind_failure",
            before.replace_on_failure,
        ),
        replace_on_divergence: flag(
            "remove_data_directory_on_diverged_timelines",
            before.replace_on_divergence,
        ),
    }
}

fn sync(document: &Section<'_>, before: SyncSettings) -> SyncSettings {
    let mode = |value: &Value| match flag(value) {
        Some(true) => Some(SyncMode::On),
        Some(false) => Some(SyncMode::Off),
        None => value
            .as_str()?
            .trim()
            .eq_ignore_ascii_case("quorum")
            .then_some(SyncMode::Quorum),
    };
    let count = |value: &Value| u32::try_from(whole(value)?).ok().filter(|count| *count > 0);
    let spare_count = |value: &Value| match value
        .as_i64()
        .or_else(|| value.as_str()?.trim().parse().ok())
    {
        Some(-1) => Some(None),
        _ => u32::try_from(whole(value)?).ok().map(Some),
    };
    // Zero or less means no limit.
    let lag = |value: &Value| match value
        .as_i64()
        .or_else(|| value.as_str()?.trim().parse().ok())
    {
        Some(..=0) => Some(None),
        _ => Some(Some(bytes(value)?)),
    };
    let (key, expected) = ("maximum_lag_on_syncnode", "a number of bytes");
    SyncSettings {
        mode: document.read(
            &["synchronous_mode"],
            SyncMode::Off,
            before.mode,
            "on, off or quorum",
            mode,
        ),
        strict: document.flag("synchronous_mode_strict", false, before.strict),
        node_count: document.read(
            &["synchronous_node_count"],
            1,
            before.node_count,
            "a number of standbys",
            count,
        ),
        spare_count: document.read(
            &["synchronous_spare_count"],
            None,
            before.spare_count,
            "a number of standbys, or -1 for no limit",
            spare_count,
        ),
        maximum_lag: document.read(&[key], None, before.maximum_lag, expected, lag),
        cross_site: document.read(
            &["synchronous_cross_site"],
            CrossSite::Any,
            before.cross_site,
            "any, local_only, remote_only, prefer_local, prefer_remote or balanced",
            |value| CrossSite::parse(value.as_str()?),
        ),
    }
}
