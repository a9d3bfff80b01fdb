//! Prints the members of a cluster: as a table, tab-separated lines, JSON or YAML.

use super::colour::Colour;
use super::dynamic_config::{paused, settings_of, sync_mode};
use super::python_json;
use super::table::{Align, Column, Table, plain};
use pgherd_assessment::conditions;
use pgherd_assessment::members::{Behind, MemberView, Position, members};
use pgherd_assessment::operation_progress::{describe, upgrade_errors};
use pgherd_assessment::synchronous::awaited;
use pgherd_node_config::yaml_text;
use pgherd_types::{Cluster, Initialize, Member, MemberDoc, MemberName, Schedule, WallTime, err};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// One column of the list: its name in machine-readable formats, its table header, and its value.
struct Field {
    name: &'static str,
    column: Column<'static>,
    value: fn(&Row) -> Value,
}

/// The cluster, and the only site to show. The lag is measured by an upstream in any site.
pub type Shown<'a> = (&'a Cluster, Option<&'a str>);

struct Row<'a> {
    member: MemberView<'a>,
    doc: &'a MemberDoc,
    host: String,
}

/// Tables hide longer reasons for a pending restart.
const REASON_CHARS_MAX: usize = 50;

const fn field(
    name: &'static str,
    header: &'static str,
    align: Align,
    value: fn(&Row) -> Value,
) -> Field {
    Field {
        name,
        column: Column { header, align },
        value,
    }
}

const FIELDS: &[Field] = &[
    field("Member", "Member", Align::Left, |r| r.member.name.into()),
    field("Host", "Host", Align::Left, |r| r.host.clone().into()),
    field("Role", "Role", Align::Left, |r| role(&r.member).into()),
    field("State", "State", Align::Left, |r| r.member.state.into()),
    field("TL", "TL", Align::Right, |r| {
        r.member.timeline.map_or(Value::Null, |t| t.0.into())
    }),
    field("Receive LSN", "Receive LSN", Align::Right, |r| {
        lsn(r, |b| b.receive)
    }),
    field("Receive Lag", "Lag", Align::Right, |r| {
        lag_mb(r, |b| b.receive)
    }),
    field("Replay LSN", "Replay LSN", Align::Right, |r| {
        lsn(r, |b| b.replay)
    }),
    field("Replay Lag", "Lag", Align::Right, |r| {
        lag_mb(r, |b| b.replay)
    }),
];

/// The first column, if the members are not all in the same site.
const SITE: &Field = &field("Site", "Site", Align::Left, |r| {
    r.member.site.map_or(Value::Null, |it| printable(it).into())
});

/// Columns that are shown with `--extended`, or if any member has a value.
const EXTENDED: &[Field] = &[
    field("Pending restart", "Pending restart", Align::Left, |r| {
        if r.member.pending_restart {
            "*".into()
        } else {
            Value::Null
        }
    }),
    field(
        "Pending restart reason",
        "Pending restart reason",
        Align::Left,
        |r| lines(&reasons(r.doc)),
    ),
    field("Scheduled restart", "Scheduled restart", Align::Left, |r| {
        scheduled(r.doc)
    }),
    field("Tags", "Tags", Align::Left, |r| {
        let tags: Map<_, _> = r
            .member
            .tags
            .iter()
            .map(|(k, v)| (k.clone(), tag_value(v)))
            .collect();
        if tags.is_empty() {
            Value::Null
        } else {
            tags.into()
        }
    }),
];

/// Columns specific to pgherd. They appear only if a member has a value, so that parsers of
/// `patronictl` output are not affected otherwise.
const OWN: &[Field] = &[field("Virtual IP", "Virtual IP", Align::Left, |r| {
    lines(
        &r.doc
            .virtual_ips
            .iter()
            .map(IpAddr::to_string)
            .collect::<Vec<_>>(),
    )
})];

/// Shown with `--extended` once a member runs pgherd, to follow the migration from Patroni.
const AGENT: &Field = &field("Agent", "Agent", Align::Left, |r| {
    match (&r.doc.pgherd, &r.doc.version) {
        (Some(version), _) => format!("pgherd {}", printable(version)).into(),
        (None, Some(version)) => format!("Patroni {}", printable(version)).into(),
        (None, None) => Value::Null,
    }
});

/// The colour of a cell of the member table.
pub fn cell_colour(header: &str, cell: &str) -> Option<Colour> {
    match (header, cell) {
        (_, "") => None,
        ("Role", "Leader" | "Standby Leader") => Some(Colour::Bold),
        ("State", "running" | "streaming") => Some(Colour::Green),
        ("State", "stopped" | "crashed") => Some(Colour::Red),
        ("State", state) if state.ends_with("failed") => Some(Colour::Red),
        ("State" | "Pending restart", _) => Some(Colour::Yellow),
        _ => None,
    }
}

fn role(member: &MemberView) -> &'static str {
    match member.role {
        "leader" => "Leader",
        "standby_leader" => "Standby Leader",
        "sync_standby" => "Sync Standby",
        "quorum_standby" => "Quorum Standby",
        _ => "Replica",
    }
}

fn lsn(row: &Row, position: fn(&Behind) -> Position) -> Value {
    let Some(behind) = &row.member.behind else {
        return Value::Null;
    };
    known_position(behind, position)
        .lsn
        .map_or("unknown".into(), |lsn| lsn.to_string().into())
}

/// The lag in megabytes, rounded.
fn lag_mb(row: &Row, position: fn(&Behind) -> Position) -> Value {
    let bytes = row
        .member
        .behind
        .as_ref()
        .and_then(|behind| known_position(behind, position).lag_bytes);
    bytes.map_or(Value::Null, |bytes| {
        (bytes.saturating_add(1 << 19) >> 20).into()
    })
}

/// Members of older versions publish a single position for both receive and replay.
fn known_position(behind: &Behind, position: fn(&Behind) -> Position) -> Position {
    if behind.receive.lsn.is_none() && behind.replay.lsn.is_none() {
        behind.both
    } else {
        position(behind)
    }
}

/// A footer line for each replica whose replay is at least a second behind.
pub fn lag_lines(cluster: &Cluster, now: WallTime) -> Vec<Note> {
    let line = |member: &MemberView| {
        let seconds = member.behind?.lag_ms(now)? / 1000;
        (seconds > 0)
            .then(|| Note::about(&member.name.into(), format!("replay lag is {seconds} s")))
    };
    let members = members(cluster, sync_mode(cluster));
    members.iter().filter_map(line).collect()
}

/// A footer line for each former primary whose member key is outdated.
pub fn deposed_lines(cluster: &Cluster) -> impl Iterator<Item = Note> {
    let text = "former primary, has not reported since the failover";
    let deposed = cluster.members.values().filter(|it| cluster.is_deposed(it));
    deposed.map(move |member| Note::about(&member.name, text))
}

/// Reasons for a pending restart, as `parameter: old->new`.
fn reasons(doc: &MemberDoc) -> Vec<String> {
    doc.pending_restart_reason
        .iter()
        .map(|(name, old, new)| format!("{name}: {old}->{new}"))
        .collect()
}

fn lines(lines: &[String]) -> Value {
    if lines.is_empty() {
        Value::Null
    } else {
        lines.join("\n").into()
    }
}

fn scheduled(doc: &MemberDoc) -> Value {
    let Some(restart) = &doc.scheduled_restart else {
        return Value::Null;
    };
    let version = restart
        .shown
        .iter()
        .find(|(name, _)| name == "postgres_version")
        .map(|(_, json)| tag_value(json));
    let condition = version
        .map(|version| format!(" if version < {}", plain(&version)))
        .unwrap_or_default();
    format!("{}{condition}", restart.text).into()
}

fn tag_value(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|_| json.into())
}

fn rows<'a>((cluster, site): Shown<'a>) -> Vec<Row<'a>> {
    let mut members = members(cluster, sync_mode(cluster));
    members.retain(|it| site.is_none() || it.site == site);
    let endpoints = || members.iter().filter_map(|member| member.endpoint.as_ref());
    let hosts: BTreeSet<_> = endpoints().map(|(host, _)| host).collect();
    // Show ports if any is not the default, or if several members share a host.
    let has_unusual_port = endpoints().any(|(_, port)| *port != 5432);
    let share_a_host = hosts.len() < endpoints().count();
    let with_port = has_unusual_port || share_a_host;
    let host = |member: &MemberView| match &member.endpoint {
        Some((host, port)) if with_port => format!("{host}:{port}"),
        Some((host, _)) => host.clone(),
        None => String::new(),
    };
    let row = |member: &MemberView<'a>| {
        let doc = &cluster.members.get(&MemberName::from(member.name))?.doc;
        Some(Row {
            host: host(member),
            doc,
            member: member.clone(),
        })
    };
    let mut rows: Vec<_> = members.iter().filter_map(row).collect();
    rows.sort_by_key(|row| row.member.site);
    rows
}

fn sites<'a>(rows: &[Row<'a>]) -> BTreeSet<Option<&'a str>> {
    rows.iter().map(|row| row.member.site).collect()
}

fn fields(rows: &[Row], extended: bool) -> Vec<&'static Field> {
    let has_value = |field: &&Field| rows.iter().any(|row| !(field.value)(row).is_null());
    let agent = (extended && rows.iter().any(|row| row.doc.pgherd.is_some())).then_some(AGENT);
    let extended = EXTENDED.iter().filter(|field| extended || has_value(field));
    let own = OWN.iter().filter(has_value);
    let site = (sites(rows).len() > 1).then_some(SITE);
    site.into_iter()
        .chain(FIELDS)
        .chain(extended)
        .chain(own)
        .chain(agent)
        .collect()
}

pub fn members_table(scope: &str, shown: Shown, extended: bool) -> Table<'static> {
    table(scope, shown.0, &rows(shown), extended)
}

/// A table with each member below the one it replicates from.
pub fn topology_table(scope: &str, cluster: &Cluster) -> Table<'static> {
    let mut rows: BTreeMap<_, _> = rows((cluster, None))
        .into_iter()
        .map(|row| (row.member.name, row))
        .collect();
    let ordered = tree(cluster);
    let ordered = ordered
        .iter()
        .filter_map(|(depth, name)| Some((*depth, rows.remove(name)?)));
    let (depths, rows): (Vec<usize>, Vec<Row>) = ordered.unzip();
    let mut table = table(scope, cluster, &rows, false);
    let name = usize::from(sites(&rows).len() > 1);
    for (row, depth) in table.rows.iter_mut().zip(depths) {
        if let Some(indent) = depth.checked_sub(1) {
            row[name] = format!("{}+ {}", "  ".repeat(indent), row[name]);
        }
    }
    table
}

/// Returns every member with its depth, each after its upstream. The upstream is the member named
/// by the `replicatefrom` tag, or else the leader.
fn tree(cluster: &Cluster) -> Vec<(usize, &str)> {
    let leader = cluster.leader_member().map(|member| &member.name);
    let source = |member: &Member| {
        if leader == Some(&member.name) {
            return None;
        }
        let named = member.replicates_from().map(MemberName::from);
        let named = named.filter(|name| *name != member.name && cluster.members.contains_key(name));
        named.or_else(|| leader.cloned())
    };
    let mut below: BTreeMap<Option<MemberName>, Vec<&MemberName>> = BTreeMap::new();
    let mut by_site: Vec<_> = cluster.members.values().collect();
    by_site.sort_by_key(|member| &member.doc.site);
    for member in by_site {
        below.entry(source(member)).or_default().push(&member.name);
    }
    let mut open: Vec<_> = below
        .remove(&None)
        .unwrap_or_default()
        .into_iter()
        .rev()
        .map(|name| (0, name))
        .collect();
    let mut ordered = Vec::new();
    while let Some((depth, name)) = open.pop() {
        ordered.push((depth, name));
        let followers = below.remove(&Some(name.clone())).unwrap_or_default();
        open.extend(
            followers
                .into_iter()
                .rev()
                .map(|follower| (depth + 1, follower)),
        );
    }
    // Members in a `replicatefrom` cycle are shown at the top level.
    for member in cluster.members.keys() {
        if !ordered.iter().any(|(_, name)| *name == member) {
            ordered.push((0, member));
        }
    }
    ordered
        .into_iter()
        .map(|(depth, name)| (depth, name.as_str()))
        .collect()
}

fn table(scope: &str, cluster: &Cluster, rows: &[Row], extended: bool) -> Table<'static> {
    let fields = fields(rows, extended);
    let cell = |field: &Field, row: &Row| match (field.value)(row) {
        tags @ Value::Object(_) => yaml_text::block(&tags).trim_end().to_owned(),
        other if field.name == "Pending restart reason" => without_long_lines(&plain(&other)),
        other => plain(&other),
    };
    let site = match Vec::from_iter(sites(rows))[..] {
        [Some(only)] => format!("Site: {}, ", printable(only)),
        _ => String::new(),
    };
    Table {
        title: format!(" {site}Cluster: {scope} ({}) ", system_id(cluster)),
        columns: fields.iter().map(|field| field.column.clone()).collect(),
        rows: rows
            .iter()
            .map(|row| fields.iter().map(|field| cell(field, row)).collect())
            .collect(),
    }
}

fn without_long_lines(text: &str) -> String {
    let short = |line: &str| match line
        .split_once(':')
        .filter(|_| line.chars().count() > REASON_CHARS_MAX)
    {
        Some((name, _)) => format!("{name}: [hidden - too long]"),
        None => line.to_owned(),
    };
    text.lines().map(short).collect::<Vec<_>>().join("\n")
}

fn system_id(cluster: &Cluster) -> String {
    match &cluster.initialize {
        None => "uninitialized".to_owned(),
        Some(Initialize::InProgress { .. }) => "initializing".to_owned(),
        Some(Initialize::Done(id)) => id.to_string(),
        Some(Initialize::Garbage) => "unreadable initialize key".to_owned(),
    }
}

/// Footer lines: maintenance mode, a scheduled switchover, a cluster operation, and problems
/// reported by members.
pub fn service_lines(cluster: &Cluster) -> Vec<Note> {
    let general = [
        paused(cluster).then(|| " Maintenance mode: on".to_owned()),
        scheduled_switchover(cluster).map(|lines| lines.join("\n")),
        describe(cluster).map(|text| format!(" In progress: {}", printable(&text))),
    ];
    let mut notes = Vec::from_iter(general.into_iter().flatten().map(|it| Note(None, it)));
    for name in cluster.members.keys() {
        let errors = upgrade_errors(cluster, name).iter();
        notes.extend(errors.map(|it| Note::about(name, format!("major upgrade: {it}"))));
    }
    for reported in conditions::of_cluster(cluster) {
        // Patroni members do not report shared addresses, so those have lines of their own.
        let problem = reported.problem().filter(|it| it.id != "address_shared");
        notes.extend(problem.map(|it| match it.member {
            Some(_) => Note::about(reported.member, &reported.condition),
            None => Note(None, format!(" {}", printable(it.text))),
        }));
    }
    let members = || cluster.members.values();
    notes.extend(members().filter_map(|it| Some(Note::about(&it.name, it.doc.progress?))));
    notes.extend(members().filter_map(|it| Some(Note::about(&it.name, it.doc.checkpoint?))));
    notes.extend(
        members().filter_map(|it| Some(Note::about(&it.name, it.doc.checkpointer_wait()?))),
    );
    notes.extend(members().filter_map(|it| {
        let cause = it.doc.ineligible.clone()?;
        Some(Note::about(
            &it.name,
            cause.context("not eligible for promotion"),
        ))
    }));
    notes.extend(shared_address_lines(cluster).map(|it| Note(None, it)));
    notes
}

/// Warns about members that advertise the same address, since only one of them is reachable.
fn shared_address_lines(cluster: &Cluster) -> impl Iterator<Item = String> {
    let shared = cluster.shared_addresses().into_iter();
    shared.map(|(address, members)| {
        let names = Vec::from_iter(members.iter().map(MemberName::as_str)).join(", ");
        let hint = "set a unique connect_address on each member";
        err!(" {names}: have the same address {address}", hint = "{hint}").to_string()
    })
}

/// A scheduled switchover in up to three lines, aligned at the colon.
fn scheduled_switchover(cluster: &Cluster) -> Option<Vec<String>> {
    let key = cluster.failover.as_ref()?;
    let Schedule::At { text, .. } = key.schedule.as_ref()? else {
        return None;
    };
    let line = |label: &str, value: &str| format!("{label:>24}: {value}");
    let from = key.leader.as_ref().map(ToString::to_string);
    let parts = [("from", from), ("to", key.target())];
    let parts = parts
        .iter()
        .filter_map(|(label, name)| Some(line(label, name.as_ref()?)));
    Some(
        [line("Switchover scheduled at", text)]
            .into_iter()
            .chain(parts)
            .collect(),
    )
}

/// In synchronous mode, lists the members that must return before a leader can be elected.
pub fn waiting_line(cluster: &Cluster) -> Option<String> {
    let awaited = awaited(cluster, sync_mode(cluster)).filter(|_| !cluster.is_reverting())?;
    let (names, others) = (awaited.names(), awaited.others.join(", "));
    let members = match (names.as_slice(), &awaited.last_primary) {
        ([only], _) => format!(": {only} (synchronous member)"),
        (all, _) if awaited.enough == 1 => {
            format!(" one of: {} (synchronous members)", all.join(", "))
        }
        (_, Some(last)) => format!(
            ": {last}, or {} of: {others} (synchronous members)",
            awaited.enough
        ),
        (_, None) => format!(" {} of: {others} (synchronous members)", awaited.enough),
    };
    Some(format!(" Waiting for{members}"))
}

/// Suggests a manual failover to the best of the members that have responded.
pub fn failover_hint_line(cluster: &Cluster, responded: &[&Member]) -> Option<String> {
    let best = cluster.failover_candidate(|it| responded.contains(&it))?;
    let name = &best.name;
    let command = cluster.failover_command(&settings_of(cluster), name);
    Some(format!(
        " If none of them can be recovered: {command} (commits that {name} lacks are lost)"
    ))
}

fn printable(text: impl ToString) -> String {
    text.to_string()
        .chars()
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

/// A header and one line for each member, tab-separated.
pub fn members_tsv(scope: &str, shown: Shown, extended: bool) -> String {
    let rows = rows(shown);
    let fields = fields(&rows, extended);
    let cell = |value: Value| match value {
        tags @ Value::Object(_) => yaml_text::flow(&tags),
        other => plain(&other),
    };
    let header = fields
        .iter()
        .map(|field| field.name.to_owned())
        .collect::<Vec<_>>()
        .join("\t");
    let mut lines = vec![format!("Cluster\t{header}")];
    for row in &rows {
        let cells = fields
            .iter()
            .map(|field| cell((field.value)(row)))
            .collect::<Vec<_>>()
            .join("\t");
        lines.push(format!("{scope}\t{cells}"));
    }
    lines.join("\n")
}

/// A JSON array on one line. Empty values are omitted.
pub fn members_json(scope: &str, shown: Shown, extended: bool, footer: &[Note]) -> String {
    python_json::line(&objects(scope, shown, extended, footer))
}

/// Empty values are omitted.
pub fn members_yaml(scope: &str, shown: Shown, extended: bool, footer: &[Note]) -> String {
    yaml_text::block(&objects(scope, shown, extended, footer))
        .trim_end()
        .to_owned()
}

/// An entry of the footer, with the member that it is about.
pub struct Note(pub Option<MemberName>, pub String);

impl Note {
    fn about(member: &MemberName, text: impl ToString) -> Self {
        Self(Some(member.clone()), printable(text))
    }

    pub fn line(&self) -> String {
        match self {
            Self(Some(member), text) => format!(" {}: {text}", printable(member)),
            Self(None, text) => text.clone(),
        }
    }
}

/// Every row repeats the notes about the cluster, because tools expect an array of members.
fn objects(scope: &str, shown: Shown, extended: bool, footer: &[Note]) -> Value {
    let rows = rows(shown);
    let notes = Vec::from_iter(footer.iter().map(|note| match &note.0 {
        Some(name) if rows.iter().any(|it| it.member.name == name.as_str()) => {
            (Some(name.as_str()), note.1.clone())
        }
        _ => (
            None,
            Vec::from_iter(note.line().lines().map(str::trim)).join(", "),
        ),
    }));
    let fields = fields(&rows, extended);
    let object = |row: &Row| {
        let mut object = Map::from_iter([("Cluster".to_owned(), json!(scope))]);
        let values = fields
            .iter()
            .map(|field| (field.name.to_owned(), (field.value)(row)));
        object.extend(values.filter(|(_, value)| !value.is_null() && *value != ""));
        for (key, subject) in [("Notes", Some(row.member.name)), ("Cluster notes", None)] {
            let about = notes.iter().filter(|(about, _)| *about == subject);
            let texts: Vec<_> = about.map(|(_, text)| text).collect();
            if !texts.is_empty() {
                object.insert(key.to_owned(), json!(texts));
            }
        }
        Value::Object(object)
    };
    rows.iter().map(object).collect()
}

#[cfg(test)]
mod tests;
