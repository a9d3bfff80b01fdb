//! The values of the keys `members/<name>`.

use super::manual::{encode_scheduled_restart, scheduled_restart};
use super::{Faults, TEXT_LIMIT_BYTES, json as parse, older_fields, unsigned_integer};
use pgherd_types::{
    Condition, Error, HistoryRow, Lsn, MemberDoc, MemberPoolers, Role, Stall, Tags, Timeline, err,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// Every member reads all member keys, so each key must stay smaller than this.
pub const MEMBER_BYTES_MAX: usize = 10_000;
/// A member has one certificate, or two while it is renewed.
const CERTIFICATES_MAX: usize = 8;
const VIRTUAL_IPS_MAX: usize = 16;

pub(super) fn decode_member(value: &[u8], faults: &mut Faults) -> MemberDoc {
    match parse(value) {
        Ok(Value::Object(document)) => fields(
            &Fields {
                document: &document,
            },
            faults,
        ),
        _ if value.starts_with(b"postgres") => old_url_form(value),
        Ok(_) => empty(faults, &err!("not an object")),
        Err(e) => empty(faults, &e),
    }
}

fn empty(faults: &mut Faults, what: &Error) -> MemberDoc {
    faults.add(what.reword(|what| format!("{what}: the state of this member is unknown")));
    MemberDoc::default()
}

/// A connection URL with the API's URL in its query:
/// `postgres://host:port/db?application_name=http://…`.
fn old_url_form(value: &[u8]) -> MemberDoc {
    let text = String::from_utf8_lossy(value);
    let (conn_url, query) = text.split_once('?').unwrap_or((&text, ""));
    let api_url = query
        .split('&')
        .find_map(|pair| pair.strip_prefix("application_name="));
    MemberDoc {
        conn_url: Some(conn_url.to_owned()),
        api_url: api_url.map(str::to_owned),
        ..MemberDoc::default()
    }
}

struct Fields<'a> {
    document: &'a Map<String, Value>,
}

impl Fields<'_> {
    fn get(&self, name: &str) -> Option<&Value> {
        self.document.get(name).filter(|v| !v.is_null())
    }
    /// An invalid value is not reported, because a later release may have written it.
    fn or_default<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        self.get(name)
            .and_then(|it| T::deserialize(it).ok())
            .unwrap_or_default()
    }

    fn text(&self, name: &str, faults: &mut Faults) -> Option<String> {
        let value = self.get(name)?;
        let text = value
            .as_str()
            .filter(|s| s.len() <= TEXT_LIMIT_BYTES)
            .map(str::to_owned);
        self.checked(name, text, "text", faults)
    }
    fn lsn(&self, name: &str, faults: &mut Faults) -> Option<Lsn> {
        let position = unsigned_integer(self.get(name)?).map(Lsn);
        self.checked(name, position, "a WAL position", faults)
    }
    fn checked<T>(
        &self,
        name: &str,
        value: Option<T>,
        kind: &str,
        faults: &mut Faults,
    ) -> Option<T> {
        if value.is_none() {
            faults.add(format!("{name} is not {kind}; ignored"));
        }
        value
    }
}

fn fields(document: &Fields<'_>, faults: &mut Faults) -> MemberDoc {
    let is_true = |name: &str| document.get(name) == Some(&Value::Bool(true));
    let (own_timeline, history) = own_history(document).unzip();
    MemberDoc {
        conn_url: document.text("conn_url", faults),
        api_url: document.text("api_url", faults),
        proxy_url: document.text("proxy_url", faults),
        site: document.text("site", faults).filter(|it| !it.is_empty()),
        state: document.text("state", faults).unwrap_or_default(),
        role: role(document, faults),
        version: document.text("version", faults),
        pgherd: document.text("pgherd", faults),
        tags: tags(document.get("tags"), faults),
        xlog_location: document.lsn("xlog_location", faults),
        receive_lsn: document.lsn("receive_lsn", faults),
        replay_lsn: document.lsn("replay_lsn", faults),
        replication_state: document.text("replication_state", faults),
        timeline: own_timeline.or(timeline(document, faults)),
        history,
        pending_restart: is_true("pending_restart"),
        pending_restart_reason: pending_reasons(document.get("pending_restart_reason")),
        scheduled_restart: document
            .get("scheduled_restart")
            .and_then(scheduled_restart),
        pause: is_true("pause"),
        checkpoint_pending: document
            .get("checkpoint_after_promote")
            .is_some_and(|v| v.as_bool() == Some(false)),
        trouble: document
            .text("pgherd_reason", faults)
            .map(older_fields::error),
        ineligible: document
            .text("pgherd_ineligible", faults)
            .map(Error::from_wire),
        dcs_rollback: document.or_default("pgherd_dcs_rollback"),
        stray_timeline: document.or_default("pgherd_stray_timeline"),
        sync_names: document.text("pgherd_sync_names", faults),
        slot: document.text("pgherd_slot", faults),
        replay_held_up: is_true("pgherd_replay_held_up"),
        early_failover: is_true("pgherd_early_failover"),
        supports_challenges: is_true("pgherd_challenges"),
        heartbeat: document.or_default("pgherd_heartbeat"),
        failsafe_hold: is_true("pgherd_failsafe_hold"),
        has_foreign_data: is_true("pgherd_foreign_data"),
        may_be_leader: is_true("pgherd_may_be_leader"),
        yields_sync: is_true("pgherd_yields_sync"),
        delays_replay: is_true("pgherd_delays_replay"),
        awaits_leader_checkpoint: is_true("pgherd_awaits_leader_checkpoint"),
        awaits_checkpointer: document.or_default("pgherd_awaits_checkpointer"),
        failsafe_ack: document.or_default("pgherd_failsafe_ack"),
        failsafe_releases: document.or_default("pgherd_failsafe_releases"),
        commits_wait: is_true("pgherd_commits_wait"),
        stall: document
            .get("pgherd_stall_ms")
            .and_then(Value::as_u64)
            .map(|ms| Stall { ms }),
        shutting_down: is_true("pgherd_shutting_down"),
        detects_rollback: is_true("pgherd_detects_rollback"),
        unfenced_members: document.or_default("pgherd_unfenced_members"),
        certificates: certificates(document.get("pgherd_certificates")),
        poolers: poolers(document, faults),
        virtual_ips: virtual_ips(document.get("pgherd_virtual_ips")),
        conditions: older_fields::complete(
            document.or_default("pgherd_conditions"),
            document.or_default("pgherd_replaced_binaries"),
            document.or_default("pgherd_backup"),
        ),
        shared_settings: document.or_default("pgherd_shared_settings"),
        host: document.or_default("pgherd_host"),
        consumer_slots: document.or_default("pgherd_consumer_slots"),
        etcd_ms: document.or_default("pgherd_etcd_ms"),
        progress: document.or_default("pgherd_progress"),
        streamed_wal: document.or_default("pgherd_streamed_wal"),
        checkpoint: document.or_default("pgherd_checkpoint"),
        standbys: document.or_default("pgherd_standbys"),
        bypassed_sources: document.or_default("pgherd_bypassed_sources"),
        replication_limits: document.or_default("pgherd_replication_limits"),
        runs_operations: is_true("pgherd_runs_operations"),
        reads_records: is_true("pgherd_reads_records"),
        operation: document.or_default("pgherd_operation"),
        backup: document.or_default("pgherd_backup"),
    }
}

/// `[timeline, [[timeline, position], ...]]`. It replaces the field `timeline`, from which older
/// agents would conclude that the `history` key is up to date.
fn own_history(document: &Fields<'_>) -> Option<(Timeline, Vec<HistoryRow>)> {
    let field: Option<(Timeline, Vec<(Timeline, Lsn)>)> = document.or_default("pgherd_history");
    let (timeline, switches) = field?;
    let row = |(ended, position)| HistoryRow::of_switch(ended, position);
    Some((timeline, switches.into_iter().map(row).collect()))
}

/// Not validated, because an invalid fingerprint matches no certificate.
fn certificates(value: Option<&Value>) -> Vec<String> {
    let texts = value
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    texts.take(CERTIFICATES_MAX).map(str::to_owned).collect()
}

fn poolers(document: &Fields<'_>, faults: &mut Faults) -> Option<MemberPoolers> {
    let name = "pgherd_poolers";
    let poolers = MemberPoolers::deserialize(document.get(name)?).ok();
    document.checked(name, poolers, "a report about connection poolers", faults)
}

fn virtual_ips(value: Option<&Value>) -> Vec<IpAddr> {
    let texts = value
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    texts
        .filter_map(|text| text.parse().ok())
        .take(VIRTUAL_IPS_MAX)
        .collect()
}

fn role(document: &Fields<'_>, faults: &mut Faults) -> Option<Role> {
    let role = Role::parse(&document.text("role", faults)?);
    document.checked("role", role, "a known role", faults)
}

fn timeline(document: &Fields<'_>, faults: &mut Faults) -> Option<Timeline> {
    let number = unsigned_integer(document.get("timeline")?).and_then(|n| u32::try_from(n).ok());
    let timeline = number.filter(|n| *n > 0).map(Timeline);
    document.checked("timeline", timeline, "a timeline", faults)
}

fn tags(value: Option<&Value>, faults: &mut Faults) -> Tags {
    let document = match value {
        None => return Tags::default(),
        Some(Value::Object(document)) => document,
        Some(_) => {
            faults.add("tags is not an object; ignored");
            return Tags::default();
        }
    };
    let (tags, invalid) = Tags::read(document);
    invalid.into_iter().for_each(|what| faults.add(what));
    tags
}

/// The input has the form `{name: {old_value, new_value}}`.
fn pending_reasons(value: Option<&Value>) -> Vec<(String, String, String)> {
    let text = |change: &Value, key: &str| {
        change
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or("?")
            .to_owned()
    };
    let changes = value.and_then(Value::as_object).into_iter().flatten();
    changes
        .map(|(name, change)| {
            (
                name.clone(),
                text(change, "old_value"),
                text(change, "new_value"),
            )
        })
        .collect()
}

/// The order of fields is the same as Patroni's, followed by those that only pgherd writes.
///
/// If the document is too large, its largest values are removed.
pub fn encode_member(doc: &MemberDoc) -> Vec<u8> {
    let mut out = Map::new();
    let mut put = |name: &str, value: Value| {
        if !value.is_null() {
            out.insert(name.to_owned(), value);
        }
    };
    let flag = |is_set: bool| json!(is_set.then_some(true));
    let position = |lsn: Option<Lsn>| json!(lsn.filter(|lsn| !lsn.is_zero()));
    let unless_empty = |it: Value| json!((it != json!([]) && it != json!({})).then_some(it));
    put("conn_url", json!(doc.conn_url));
    put("api_url", json!(doc.api_url));
    put("state", json!(doc.state));
    put("role", json!(doc.role.map(Role::as_str)));
    put("version", json!(doc.version));
    put("proxy_url", json!(doc.proxy_url));
    put("site", json!(doc.site));
    put(
        "checkpoint_after_promote",
        json!(doc.checkpoint_pending.then_some(false)),
    );
    put("tags", json!(shown_tags(&doc.tags)));
    put("pending_restart", flag(doc.pending_restart));
    put(
        "pending_restart_reason",
        json!(encode_reasons(&doc.pending_restart_reason)),
    );
    put("xlog_location", json!(doc.xlog_location));
    put("receive_lsn", position(doc.receive_lsn));
    put("replay_lsn", position(doc.replay_lsn));
    put("replication_state", json!(doc.replication_state));
    match &doc.history {
        None => put("timeline", json!(doc.timeline)),
        Some(rows) => {
            let switches = rows.iter().map(|row| (row.timeline, row.switch_lsn));
            put(
                "pgherd_history",
                json!([doc.timeline, Vec::from_iter(switches)]),
            );
        }
    }
    put(
        "scheduled_restart",
        json!(doc.scheduled_restart.as_ref().map(encode_scheduled_restart)),
    );
    put("pause", flag(doc.pause));
    put("pgherd", json!(doc.pgherd));
    put("pgherd_reason", json!(doc.trouble));
    put("pgherd_sync_names", json!(doc.sync_names));
    put("pgherd_slot", json!(doc.slot));
    put("pgherd_certificates", unless_empty(json!(doc.certificates)));
    put(
        "pgherd_replaced_binaries",
        unless_empty(json!(older_fields::replaced_binaries(doc))),
    );
    put("pgherd_virtual_ips", unless_empty(json!(doc.virtual_ips)));
    put("pgherd_early_failover", flag(doc.early_failover));
    put("pgherd_challenges", flag(doc.supports_challenges));
    put("pgherd_failsafe_hold", flag(doc.failsafe_hold));
    put("pgherd_foreign_data", flag(doc.has_foreign_data));
    put("pgherd_may_be_leader", flag(doc.may_be_leader));
    put("pgherd_yields_sync", flag(doc.yields_sync));
    put("pgherd_delays_replay", flag(doc.delays_replay));
    put(
        "pgherd_awaits_leader_checkpoint",
        flag(doc.awaits_leader_checkpoint),
    );
    put("pgherd_awaits_checkpointer", json!(doc.awaits_checkpointer));
    put("pgherd_failsafe_ack", json!(doc.failsafe_ack));
    put(
        "pgherd_failsafe_releases",
        unless_empty(json!(doc.failsafe_releases)),
    );
    put("pgherd_heartbeat", json!(doc.heartbeat));
    put("pgherd_commits_wait", flag(doc.commits_wait));
    put("pgherd_detects_rollback", flag(doc.detects_rollback));
    put(
        "pgherd_unfenced_members",
        unless_empty(json!(doc.unfenced_members)),
    );
    put("pgherd_shutting_down", flag(doc.shutting_down));
    put("pgherd_stall_ms", json!(doc.stall.map(|it| it.ms)));
    put("pgherd_replay_held_up", flag(doc.replay_held_up));
    put("pgherd_ineligible", json!(doc.ineligible));
    put("pgherd_dcs_rollback", json!(doc.dcs_rollback));
    put("pgherd_stray_timeline", json!(doc.stray_timeline));
    put("pgherd_host", json!(doc.host));
    put("pgherd_consumer_slots", json!(doc.consumer_slots));
    put("pgherd_etcd_ms", json!(doc.etcd_ms));
    put("pgherd_progress", json!(doc.progress));
    put("pgherd_streamed_wal", json!(doc.streamed_wal));
    put("pgherd_checkpoint", json!(doc.checkpoint));
    put("pgherd_standbys", unless_empty(json!(doc.standbys)));
    put(
        "pgherd_bypassed_sources",
        unless_empty(json!(doc.bypassed_sources)),
    );
    put("pgherd_replication_limits", json!(doc.replication_limits));
    put("pgherd_poolers", json!(doc.poolers));
    put("pgherd_runs_operations", flag(doc.runs_operations));
    put("pgherd_reads_records", flag(doc.reads_records));
    put("pgherd_operation", json!(doc.operation));
    put("pgherd_backup", older_fields::backup(doc));
    put(
        "pgherd_shared_settings",
        unless_empty(json!(doc.shared_settings)),
    );
    add_conditions(&mut out, &doc.conditions);
    let mut document = Value::Object(out);
    let mut text = document.to_string();
    while text.len() >= MEMBER_BYTES_MAX
        && let Value::Object(fields) = &mut document
    {
        shorten(fields, text.len() + 1 - MEMBER_BYTES_MAX);
        text = document.to_string();
    }
    text.into_bytes()
}

/// Conditions get only the remaining space, so that they never displace an input of a decision.
fn add_conditions(fields: &mut Map<String, Value>, conditions: &[Condition]) {
    const NAME: &str = "pgherd_conditions";
    for count in (1..=conditions.len()).rev() {
        fields.insert(NAME.to_owned(), json!(conditions[..count]));
        if json!(fields).to_string().len() < MEMBER_BYTES_MAX {
            return;
        }
    }
    fields.remove(NAME);
}

/// Removes the largest values until at least `surplus` bytes are removed. Returns the number of
/// removed bytes. An object with several fields loses only its largest ones.
fn shorten(fields: &mut Map<String, Value>, surplus: usize) -> usize {
    let size =
        |(name, value): (&String, &Value)| (name.len() + value.to_string().len(), name.clone());
    let mut sizes: Vec<_> = fields.iter().map(size).collect();
    sizes.sort_unstable();
    let mut removed = 0;
    while removed < surplus
        && let Some((size, name)) = sizes.pop()
    {
        removed += match fields.get_mut(&name) {
            Some(Value::Object(inner)) if inner.len() > 1 => shorten(inner, surplus - removed),
            _ => fields.remove(&name).map_or(0, |_| size),
        };
    }
    removed
}

fn encode_reasons(reasons: &[(String, String, String)]) -> Option<Value> {
    let change = |(name, old, new): &(String, String, String)| {
        (name.clone(), json!({"old_value": old, "new_value": new}))
    };
    (!reasons.is_empty()).then(|| Value::Object(reasons.iter().map(change).collect()))
}

fn shown_tags(tags: &Tags) -> Option<Value> {
    let value =
        |text: &String| serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.clone()));
    let shown: Map<String, Value> = tags
        .shown
        .iter()
        .map(|(name, text)| (name.clone(), value(text)))
        .collect();
    (!shown.is_empty()).then_some(Value::Object(shown))
}
