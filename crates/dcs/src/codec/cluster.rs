//! Converts all keys of one read to a [`Cluster`].

use super::member::decode_member;
use super::{Complaint, Faults, failovers, manual, scalars};
use crate::Layout;
use pgherd_types::site_record::SiteRecord;
use pgherd_types::{
    ChangeIndex, Cluster, ClusterId, ConfigKey, Error, LeaderKey, LeaseId, Lsn, Member, MemberName,
    MemberRecords, Revision, TimelineCause, TimelineOrigin,
};

/// A key as the DCS stores it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyValue {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub mod_revision: i64,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// Ignores keys that pgherd does not know.
pub fn cluster(layout: &Layout, revision: i64, keys: &[KeyValue]) -> (Cluster, Vec<Complaint>) {
    let mut cluster = Cluster {
        index: ChangeIndex(revision),
        ..Cluster::default()
    };
    let mut complaints = Vec::new();
    let mut legacy_optime = None;
    let (mut status_at, mut leader_since) = (0, i64::MAX);
    for kv in keys {
        let mut faults = Faults::default();
        match kv
            .key
            .strip_prefix(layout.prefix().as_bytes())
            .unwrap_or_default()
        {
            b"initialize" => {
                cluster.initialize = Some(scalars::initialize(&kv.value, kv.lease, &mut faults))
            }
            b"leader" => {
                cluster.leader = Some(leader(kv, &mut faults));
                leader_since = kv.mod_revision;
            }
            b"status" => {
                cluster.status = scalars::status(&kv.value, &mut faults);
                status_at = kv.mod_revision;
            }
            b"optime/leader" => legacy_optime = Some(kv),
            b"history" => cluster.history = scalars::history(&kv.value, &mut faults),
            b"failover_history" => cluster.failovers = failovers::failovers(&kv.value, &mut faults),
            b"timeline" => cluster.timeline_reserved = timeline(kv, &mut faults),
            b"config" => {
                cluster.config = Some(scalars::config(
                    &kv.value,
                    Revision::new(kv.mod_revision),
                    &mut faults,
                ))
            }
            // Only the history's readers parse it, and they treat an invalid value as empty.
            b"config_history" => {
                cluster.config_history = Some(ConfigKey {
                    mod_revision: Revision::new(kv.mod_revision),
                    text: String::from_utf8_lossy(&kv.value).into_owned(),
                    valid: true,
                })
            }
            b"failover" => {
                cluster.failover = Some(manual::failover(
                    &kv.value,
                    Revision::new(kv.mod_revision),
                    &mut faults,
                ))
            }
            b"sync" => {
                let (seen, fault) =
                    super::sync::decode_sync(&kv.value, Revision::new(kv.mod_revision));
                cluster.sync = seen;
                if let Some(what) = fault {
                    faults.add(&what);
                }
            }
            b"operation" => {
                let revision = Revision::new(kv.mod_revision);
                cluster.operation = super::operation::operation(&kv.value, revision, &mut faults);
                cluster.operation_revision = Some(revision);
            }
            b"member_records" => cluster.records = records(kv, &mut faults),
            b"cluster_id" => cluster.id = cluster_id(kv, &mut faults),
            b"site_role" => cluster.site = site(kv, &mut faults),
            b"failsafe" => cluster.failsafe = manual::failsafe(&kv.value, &mut faults),
            other => {
                if let Some(name) = name_in_member_key(other) {
                    let member = member(name, kv, &mut faults);
                    cluster.members.insert(member.name.clone(), member);
                }
            }
        }
        complaints.extend(faults.into_text().map(|what| complaint(kv, what)));
    }
    cluster.hide_removed_members();
    cluster.status_is_leaders = status_at > leader_since;
    if cluster.status.optime.is_zero()
        && let Some(kv) = legacy_optime
    {
        cluster.status.optime = legacy_position(kv);
    }
    if cluster.status.origins.is_empty() {
        cluster.status.origins.extend(legacy_recovery(&cluster));
    }
    (cluster, complaints)
}

/// A leader of an earlier release writes no origins. Only the IDs that it has skipped show a recovery
/// of the store, until the next leader of this release records it.
fn legacy_recovery(cluster: &Cluster) -> Option<TimelineOrigin> {
    const SKIPPED_MIN: u32 = 32;
    let (_, mut timeline) = *cluster.status.published_by.as_ref()?;
    for row in cluster.history.as_ref()?.iter().rev() {
        if timeline.0.saturating_sub(row.timeline.0) > SKIPPED_MIN {
            return Some(TimelineOrigin {
                timeline,
                cause: TimelineCause::StoreRecovery,
                parent: Some((row.timeline, row.switch_lsn)),
            });
        }
        timeline = row.timeline;
    }
    None
}

/// True if [`cluster`] decodes this key, which is named without the cluster's prefix.
pub(crate) fn is_known_key(name: &str) -> bool {
    const NAMES: &str = "initialize leader status optime/leader history failover_history timeline \
                         config failover sync operation failsafe member_records site_role \
                         config_history cluster_id";
    NAMES.split(' ').any(|it| it == name) || name_in_member_key(name.as_bytes()).is_some()
}

/// `None` if the key is not a direct child of `members/`.
fn name_in_member_key(key: &[u8]) -> Option<&[u8]> {
    let name = key.strip_prefix(b"members/")?;
    let is_direct_child = !name.is_empty() && !name.contains(&b'/');
    is_direct_child.then_some(name)
}

fn complaint(kv: &KeyValue, what: Error) -> Complaint {
    Complaint {
        key: printable(&kv.key),
        mod_revision: Revision::new(kv.mod_revision),
        what,
    }
}

fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes)
        .chars()
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

/// A leader key with an invalid name still counts as held: it exists, so no other member may
/// acquire it.
fn leader(kv: &KeyValue, faults: &mut Faults) -> LeaderKey {
    if kv.value.is_empty() || std::str::from_utf8(&kv.value).is_err() {
        faults.add("not a member name: pgherd treats the leader key as held by an unknown member until it is removed");
    }
    LeaderKey {
        name: MemberName(String::from_utf8_lossy(&kv.value).into_owned()),
        lease: kv.lease,
    }
}

fn timeline(kv: &KeyValue, faults: &mut Faults) -> Option<pgherd_types::Timeline> {
    let timeline = scalars::read_timeline(&kv.value);
    if timeline.is_none() {
        faults.add("not a timeline number: ignored");
    }
    timeline
}

fn records(kv: &KeyValue, faults: &mut Faults) -> MemberRecords {
    let parsed = serde_json::from_slice(&kv.value)
        .inspect_err(|error| faults.add(format!("not a map of member records ({error}): ignored")));
    MemberRecords {
        by_name: parsed.unwrap_or_default(),
        revision: Some(Revision::new(kv.mod_revision)),
    }
}

fn cluster_id(kv: &KeyValue, faults: &mut Faults) -> Option<ClusterId> {
    let parsed = serde_json::from_slice(&kv.value).ok();
    let valid = parsed.filter(ClusterId::is_valid);
    if valid.is_none() {
        faults.add("not the ID of a cluster: ignored");
    }
    valid
}

fn site(kv: &KeyValue, faults: &mut Faults) -> SiteRecord {
    let parsed = serde_json::from_slice(&kv.value)
        .inspect_err(|error| faults.add(format!("not the role of a site ({error}): ignored")));
    SiteRecord {
        revision: Some(Revision::new(kv.mod_revision)),
        ..parsed.unwrap_or_default()
    }
}

fn member(name: &[u8], kv: &KeyValue, faults: &mut Faults) -> Member {
    let name = MemberName(String::from_utf8_lossy(name).into_owned());
    Member {
        name,
        lease: kv.lease,
        doc: decode_member(&kv.value, faults),
    }
}

/// Patroni before 2.1 wrote the position into this key. It is used only if `status` has none.
fn legacy_position(kv: &KeyValue) -> Lsn {
    Lsn(std::str::from_utf8(&kv.value)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0))
}
