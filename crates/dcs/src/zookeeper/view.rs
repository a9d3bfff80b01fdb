//! Presents the cluster's nodes as keys that are attached to leases.
//!
//! Patroni applies a new `ttl` by closing its session and opening another. Its leader node and its
//! member node vanish in between, although its primary keeps running. For one `ttl` after such a
//! change, they are therefore presented as if they still existed.

use super::heartbeat;
use super::tree::{MEMBERS, Tree};
use crate::codec::KeyValue;
use crate::layout::Layout;
use pgherd_types::{Instant, Settings};
use serde_json::Value;
use std::rc::Rc;
use std::time::Duration;

/// What successive reads have in common.
pub(super) struct View {
    layout: Layout,
    last: Rc<Snapshot>,
    /// Until this time, a Patroni leader may be replacing its session.
    ttl_change_ends: Instant,
    patroni: Option<PatroniLeader>,
}

struct PatroniLeader {
    leader: KeyValue,
    member_path: String,
    member: Option<KeyValue>,
}

/// The result of one read, with this agent's later writes.
#[derive(Default)]
pub(super) struct Snapshot {
    pub tree: Tree,
    pub keys: Vec<KeyValue>,
    /// When the keys that have no node disappear from `keys`.
    pub next_expiry: Option<Instant>,
    /// `None` before the first read.
    pub ttl: Option<Duration>,
}

pub(super) fn find<'k>(keys: &'k [KeyValue], path: &str) -> Option<&'k KeyValue> {
    keys.iter().find(|kv| kv.key == path.as_bytes())
}

impl View {
    pub fn new(layout: Layout) -> Self {
        Self {
            layout,
            last: Rc::default(),
            ttl_change_ends: Instant::default(),
            patroni: None,
        }
    }

    /// Empty before the first read.
    pub fn last(&self) -> Rc<Snapshot> {
        self.last.clone()
    }

    pub fn update(&mut self, tree: Tree, now: Instant) -> Rc<Snapshot> {
        let mut keys = tree.keys(&self.layout);
        let ttl = configured_ttl(find(&keys, &self.layout.key("config")));
        if let Some(before) = self.last.ttl.filter(|before| *before != ttl) {
            self.ttl_change_ends = self.ttl_change_ends.max(now + before.max(ttl));
        }
        let mut next_expiry = None;
        if let Some(leader) = find(&keys, &self.layout.key("leader")) {
            self.patroni = self.patroni_leader(leader, &keys, &tree);
        } else if let Some(patroni) = self.patroni.take() {
            let member = find(&keys, &patroni.member_path);
            if now < self.ttl_change_ends && member.is_none_or(claims_leadership) {
                let missing_member = patroni.member.clone().filter(|_| member.is_none());
                keys.extend(missing_member.into_iter().chain([patroni.leader.clone()]));
                (self.patroni, next_expiry) = (Some(patroni), Some(self.ttl_change_ends));
            }
        }
        self.last = Rc::new(Snapshot {
            tree,
            keys,
            next_expiry,
            ttl: Some(ttl),
        });
        self.last()
    }

    /// `None` if the holder runs pgherd, which has a heartbeat.
    fn patroni_leader(
        &self,
        leader: &KeyValue,
        keys: &[KeyValue],
        tree: &Tree,
    ) -> Option<PatroniLeader> {
        let heartbeat = heartbeat::path(&self.layout, leader.lease?.as_i64());
        let name = String::from_utf8_lossy(&leader.value);
        let member_path = self.layout.key(&format!("{MEMBERS}/{name}"));
        (!tree.nodes.contains_key(&heartbeat)).then(|| PatroniLeader {
            leader: leader.clone(),
            member: find(keys, &member_path).cloned(),
            member_path,
        })
    }
}

fn field(kv: &KeyValue, name: &str) -> Option<Value> {
    let mut document: Value = serde_json::from_slice(&kv.value).ok()?;
    document.get_mut(name).map(Value::take)
}

fn configured_ttl(config: Option<&KeyValue>) -> Duration {
    let value = config.and_then(|kv| field(kv, "ttl"));
    let seconds = value.as_ref().and_then(crate::codec::unsigned_integer);
    let seconds = seconds.and_then(|it| u32::try_from(it).ok());
    seconds.map_or(Settings::default().ttl, |it| Duration::from_secs(it.into()))
}

/// A member that has released the lock publishes another role, or a stopped server.
fn claims_leadership(member: &KeyValue) -> bool {
    let [role, state] = ["role", "state"].map(|name| field(member, name).unwrap_or_default());
    matches!(role.as_str(), Some("primary" | "master" | "standby_leader")) && state != "stopped"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zookeeper::wire::{Node, Stat};

    type Nodes = [(&'static str, &'static str)];

    const OLD_TTL: (&str, &str) = ("config", r#"{"ttl":30}"#);
    const NEW_TTL: (&str, &str) = ("config", r#"{"ttl":"20"}"#);
    const LEADER: (&str, &str) = ("leader", "a");
    const PRIMARY: (&str, &str) = ("members/a", r#"{"role":"primary"}"#);
    const HEARTBEAT: (&str, &str) = ("pgherd_leases/7", "");

    /// Whether the last of these reads, each at a time in seconds, shows a leader and its member key.
    fn has_leader(reads: &[(u64, &Nodes)]) -> bool {
        let layout = Layout::new("service", "main", "b".into());
        let mut view = View::new(layout.clone());
        for (at_s, nodes) in reads {
            let mut tree = Tree::default();
            for (name, value) in *nodes {
                let stat = Stat {
                    owner: 7,
                    ..Stat::default()
                };
                let data = value.as_bytes().to_vec();
                tree.nodes.insert(layout.key(name), Node { data, stat });
            }
            view.update(tree, Instant::from_millis(at_s * 1000));
        }
        let is_shown = |name| find(&view.last.keys, &layout.key(name)).is_some();
        assert!(is_shown("members/a") || !is_shown("leader"));
        is_shown("leader")
    }

    #[test]
    fn a_patroni_leader_keeps_its_lock_while_it_replaces_its_session() {
        let before: (u64, &Nodes) = (1, &[OLD_TTL, LEADER, PRIMARY]);
        let vanished: (u64, &Nodes) = (2, &[NEW_TTL]);
        assert!(has_leader(&[before, vanished]));
        assert!(has_leader(&[before, vanished, (31, &[NEW_TTL, PRIMARY])]));
        assert!(!has_leader(&[before, vanished, (32, &[NEW_TTL])]));
        for released in [
            r#"{"role":"demoted"}"#,
            r#"{"role":"primary","state":"stopped"}"#,
        ] {
            let member = ("members/a", released);
            assert!(!has_leader(&[before, vanished, (3, &[NEW_TTL, member])]));
        }
        assert!(!has_leader(&[before, (2, &[OLD_TTL])]), "ttl is unchanged");
        let pgherd: (u64, &Nodes) = (1, &[OLD_TTL, LEADER, PRIMARY, HEARTBEAT]);
        assert!(!has_leader(&[pgherd, vanished]));
    }
}
