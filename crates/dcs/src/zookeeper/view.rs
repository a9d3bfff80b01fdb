//! Presents the cluster's nodes as keys that are attached to leases.
//!
//! Patroni writes no heartbeat, so the time at which its leader node vanishes does not show whether
//! the session has expired. Unless Patroni reports a demotion, its leader key and its member key are
//! presented for up to one more `ttl` in the two cases in which the primary may keep running:
//!
//! - The two nodes did not vanish in the same transaction, so they were deleted.
//! - `ttl` has changed recently or during this session, or may have just before this agent started.
//!   Patroni applies the change by closing its session and opening another.
//!
//! An agent that has just started has seen no heartbeat either. If it finds no leader node, it treats
//! any member whose node shows a running leader in the same way.

use super::tree::{MEMBERS, Tree, key_value, root};
use super::wire::Node;
use crate::codec::KeyValue;
use crate::layout::Layout;
use pgherd_types::{Instant, LeaseId, Settings};
use serde_json::Value;
use std::rc::Rc;
use std::time::Duration;

/// Patroni raises a lower `ttl` to this value.
const PATRONI_TTL_MIN: Duration = Duration::from_secs(20);

/// What successive reads have in common.
pub(super) struct View {
    layout: Layout,
    last: Rc<Snapshot>,
    /// Until this time, a Patroni leader may be replacing its session.
    ttl_change_ends: Instant,
    untimed: Option<UntimedLeader>,
}

/// A leader whose heartbeat this agent has not observed.
struct UntimedLeader {
    leader: KeyValue,
    member_path: String,
    member: Option<KeyValue>,
    /// The configured `ttl` when this session was first seen.
    ttl: Duration,
    /// Set when the leader node vanishes.
    held_until: Option<Instant>,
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
            untimed: None,
        }
    }

    /// Empty before the first read.
    pub fn last(&self) -> Rc<Snapshot> {
        self.last.clone()
    }

    pub fn update(&mut self, tree: Tree, now: Instant) -> Rc<Snapshot> {
        let mut keys = tree.keys(&self.layout);
        let ttl = configured_ttl(find(&keys, &self.layout.key("config")));
        if self.last.ttl != Some(ttl) {
            let longest = ttl.max(self.last.ttl.unwrap_or_default());
            self.ttl_change_ends = self.ttl_change_ends.max(now + longest);
        }
        // A command sees only what is stored.
        if self.last.ttl.is_none() && !self.layout.me().as_str().is_empty() {
            self.untimed = self.apparent_leader(&keys, ttl);
        }
        let mut next_expiry = None;
        if let Some(leader) = tree.nodes.get(&self.layout.key("leader")) {
            self.untimed = self.patroni_leader(leader, &keys, ttl);
        } else if let Some(mut holder) = self.untimed.take() {
            let member = find(&keys, &holder.member_path);
            let has_session_ended =
                holder.member.is_some() && member.is_none() && self.ended_together(&tree);
            let limit = match has_session_ended && holder.ttl == ttl {
                true => self.ttl_change_ends,
                false => self.ttl_change_ends.max(now + ttl),
            };
            let held_until = *holder.held_until.get_or_insert(limit);
            // A member that was just promoted may not have published its new role yet.
            let reports_demotion = member
                .is_some_and(|it| holder.member.as_ref() != Some(it) && !claims_leadership(it));
            if now < held_until && !reports_demotion {
                let missing_member = holder.member.clone().filter(|_| member.is_none());
                keys.extend(missing_member.into_iter().chain([holder.leader.clone()]));
                (self.untimed, next_expiry) = (Some(holder), Some(held_until));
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

    /// True if a Patroni leader has this lease, and its primary has stopped by the time at which the
    /// leader key is no longer presented. Patroni relies on `ttl` even if its session is shorter.
    pub fn covers_patroni_leader(&self, lease: LeaseId, session_limit: Duration) -> bool {
        let holder = self.untimed.as_ref().and_then(|it| it.leader.lease);
        holder == Some(lease)
            && self.last.ttl.unwrap_or_default().max(PATRONI_TTL_MIN) <= session_limit
    }

    /// True if one transaction was the last to create or delete both a member node and another key.
    fn ended_together(&self, tree: &Tree) -> bool {
        let changed_at = |path: &str| Some(tree.nodes.get(path)?.stat.children_zxid);
        let members_changed_at = changed_at(&self.layout.key(MEMBERS));
        members_changed_at.is_some() && members_changed_at == changed_at(root(&self.layout))
    }

    /// Another member whose node shows a running leader.
    fn apparent_leader(&self, keys: &[KeyValue], ttl: Duration) -> Option<UntimedLeader> {
        let members = self.layout.key(&format!("{MEMBERS}/"));
        keys.iter().find_map(|member| {
            let member_path = String::from_utf8(member.key.clone()).ok()?;
            let name = member_path.strip_prefix(&members)?;
            let leader = KeyValue {
                key: self.layout.key("leader").into(),
                value: name.into(),
                ..member.clone()
            };
            let is_another = member.lease.is_some() && name != self.layout.me().as_str();
            (is_another && claims_leadership(member)).then(|| UntimedLeader {
                leader,
                member_path,
                member: Some(member.clone()),
                ttl,
                held_until: None,
            })
        })
    }

    /// `None` if the holder runs pgherd, whose leader node never has version 0.
    fn patroni_leader(
        &self,
        leader: &Node,
        keys: &[KeyValue],
        ttl: Duration,
    ) -> Option<UntimedLeader> {
        let name = String::from_utf8_lossy(&leader.data);
        let member_path = self.layout.key(&format!("{MEMBERS}/{name}"));
        let lease = Some(LeaseId::new(leader.stat.owner));
        let known = self.untimed.as_ref().filter(|it| it.leader.lease == lease);
        (leader.stat.owner != 0 && leader.stat.version == 0).then(|| UntimedLeader {
            leader: key_value(&self.layout.key("leader"), leader),
            member: find(keys, &member_path).cloned(),
            member_path,
            ttl: known.map_or(ttl, |it| it.ttl),
            held_until: None,
        })
    }
}

fn field(kv: &KeyValue, name: &str) -> Option<Value> {
    let mut document: Value = serde_json::from_slice(&kv.value).ok()?;
    document.get_mut(name).map(Value::take)
}

/// Accepts every form of a number that Patroni does: an integer, a fraction or a string.
fn configured_ttl(config: Option<&KeyValue>) -> Duration {
    let value = config.and_then(|kv| field(kv, "ttl")).unwrap_or_default();
    let seconds = value
        .as_f64()
        .or_else(|| value.as_str()?.trim().parse().ok());
    let ttl = seconds.and_then(|it| Duration::try_from_secs_f64(it.min(u32::MAX.into())).ok());
    ttl.unwrap_or(Settings::default().ttl)
}

/// A member that has released the lock publishes another role, or a stopped server.
fn claims_leadership(member: &KeyValue) -> bool {
    let [role, state] = ["role", "state"].map(|name| field(member, name).unwrap_or_default());
    matches!(role.as_str(), Some("primary" | "master" | "standby_leader"))
        && !matches!(state.as_str(), Some("stopping" | "stopped"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zookeeper::wire::Stat;

    type Nodes = [(&'static str, &'static str)];

    const OLD_TTL: (&str, &str) = ("config", r#"{"ttl":30}"#);
    const NEW_TTL: (&str, &str) = ("config", r#"{"ttl":"20"}"#);
    /// The member nodes have changed in another transaction than the other keys.
    const SEPARATELY: (&str, &str) = (MEMBERS, "");
    const LEADER: (&str, &str) = ("leader", "a");
    const PRIMARY: (&str, &str) = ("members/a", r#"{"role":"primary"}"#);

    /// Whether the last of these reads, each at a time in seconds, shows a leader and its member key.
    fn has_leader(version: i32, reads: &[(u64, &Nodes)]) -> bool {
        let layout = Layout::new("service", "main", "b".into());
        let mut view = View::new(layout.clone());
        for (at_s, nodes) in reads {
            let mut tree = Tree::default();
            for path in [root(&layout).to_owned(), layout.key(MEMBERS)] {
                tree.nodes.insert(path, Node::default());
            }
            for (name, value) in *nodes {
                let stat = Stat {
                    owner: 7,
                    children_zxid: 1,
                    version,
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

    const START: (u64, &Nodes) = (0, &[OLD_TTL, LEADER, PRIMARY]);

    #[test]
    fn a_patroni_leader_keeps_its_lock_while_it_replaces_its_session() {
        let vanished: (u64, &Nodes) = (100, &[NEW_TTL]);
        assert!(has_leader(0, &[START, vanished, (129, &[NEW_TTL])]));
        assert!(!has_leader(0, &[START, vanished, (130, &[NEW_TTL])]));
        assert!(has_leader(
            0,
            &[START, vanished, (101, &[NEW_TTL, PRIMARY])]
        ));
        assert!(has_leader(0, &[START, (1, &[OLD_TTL])]), "a new agent");
        let fraction = ("config", r#"{"ttl":25.0}"#);
        assert!(has_leader(0, &[START, (100, &[fraction])]));
        let changed: (u64, &Nodes) = (1, &[NEW_TTL, LEADER, PRIMARY]);
        assert!(has_leader(0, &[START, changed, vanished]), "applied late");
        assert!(!has_leader(1, &[START, vanished]), "a pgherd leader");
        for released in [
            r#"{"role":"demoted"}"#,
            r#"{"role":"primary","state":"stopped"}"#,
        ] {
            let member = ("members/a", released);
            assert!(!has_leader(
                0,
                &[START, vanished, (101, &[NEW_TTL, member])]
            ));
        }
    }

    #[test]
    fn a_patroni_leader_loses_its_lock_with_its_session_but_not_with_its_node() {
        assert!(!has_leader(0, &[START, (100, &[OLD_TTL])]));
        let deleted: &Nodes = &[OLD_TTL, PRIMARY];
        assert!(has_leader(0, &[START, (100, deleted), (129, deleted)]));
        assert!(!has_leader(0, &[START, (100, deleted), (130, deleted)]));
        assert!(has_leader(0, &[START, (100, deleted), (101, &[OLD_TTL])]));
        assert!(has_leader(0, &[START, (100, &[OLD_TTL, SEPARATELY])]));
        let replica = ("members/a", r#"{"role":"replica"}"#);
        let promoted: (u64, &Nodes) = (0, &[OLD_TTL, LEADER, replica]);
        assert!(has_leader(0, &[promoted, (100, &[OLD_TTL, replica])]));
        assert!(has_leader(0, &[(100, deleted)]), "a new agent");
        assert!(!has_leader(0, &[(100, deleted), (130, deleted)]));
    }
}
