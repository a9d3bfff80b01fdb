//! Presents the cluster's nodes as keys that are attached to leases.
//!
//! Patroni writes no heartbeat, so the time at which its leader node vanishes does not show whether
//! the session has expired. The adapter therefore reports the cause. Unless Patroni publishes a
//! demotion, its lock counts as removed in two cases:
//!
//! - Its leader node and its member node did not vanish in the same transaction.
//! - `ttl` has changed recently or during this session, or may have just before this agent started.
//!   Patroni applies the change by closing its session and opening another.

use super::tree::{MEMBERS, Tree, root};
use super::wire::Node;
use crate::codec::KeyValue;
use crate::layout::Layout;
use pgherd_types::{Instant, LockEnd, Settings};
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
    patroni: Option<PatroniLeader>,
}

/// The last holder of the lock, if it runs Patroni.
struct PatroniLeader {
    session: i64,
    member_path: String,
    member: Option<KeyValue>,
    /// The configured `ttl` when this session was first seen.
    ttl: Duration,
    /// Set when the leader node vanishes.
    end: Option<LockEnd>,
}

/// The result of one read, with this agent's later writes.
#[derive(Default)]
pub(super) struct Snapshot {
    pub tree: Tree,
    pub keys: Vec<KeyValue>,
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
        let keys = tree.keys(&self.layout);
        let ttl = configured_ttl(find(&keys, &self.layout.key("config")));
        if self.last.ttl != Some(ttl) {
            let longest = ttl.max(self.last.ttl.unwrap_or_default());
            self.ttl_change_ends = self.ttl_change_ends.max(now + longest);
        }
        if let Some(leader) = tree.nodes.get(&self.layout.key("leader")) {
            self.patroni = self.patroni_leader(leader, &keys, ttl);
        } else if let Some(mut holder) = self.patroni.take() {
            let member = find(&keys, &holder.member_path);
            let has_session_ended =
                holder.member.is_some() && member.is_none() && self.ended_together(&tree);
            let may_replace_session = holder.ttl != ttl || now < self.ttl_change_ends;
            // A member that was just promoted may not have published its new role yet.
            let reports_demotion = member
                .is_some_and(|it| holder.member.as_ref() != Some(it) && !claims_leadership(it));
            holder.end = match holder.end {
                _ if reports_demotion => Some(LockEnd::Released),
                None if has_session_ended && !may_replace_session => Some(LockEnd::Expired),
                known => known.or(Some(LockEnd::Removed)),
            };
            self.patroni = Some(holder);
        }
        self.last = Rc::new(Snapshot {
            tree,
            keys,
            ttl: Some(ttl),
        });
        self.last()
    }

    /// Why the lock of a Patroni leader is gone. Patroni relies on `ttl` even if its session is
    /// shorter, and an expiry then proves nothing.
    pub fn lock_end(&self, session_limit: Duration) -> Option<LockEnd> {
        let holder = self.patroni.as_ref()?;
        let lasted_ttl = holder.ttl.max(PATRONI_TTL_MIN) <= session_limit;
        holder
            .end
            .filter(|end| *end != LockEnd::Expired || lasted_ttl)
    }

    /// True if one transaction was the last to create or delete both a member node and another key.
    fn ended_together(&self, tree: &Tree) -> bool {
        let changed_at = |path: &str| Some(tree.nodes.get(path)?.stat.children_zxid);
        let members_changed_at = changed_at(&self.layout.key(MEMBERS));
        members_changed_at.is_some() && members_changed_at == changed_at(root(&self.layout))
    }

    /// `None` if the holder runs pgherd, whose leader node never has version 0. A manual change
    /// also raises the version, so the member node is checked too.
    fn patroni_leader(
        &self,
        leader: &Node,
        keys: &[KeyValue],
        ttl: Duration,
    ) -> Option<PatroniLeader> {
        let name = String::from_utf8_lossy(&leader.data);
        let member_path = self.layout.key(&format!("{MEMBERS}/{name}"));
        let session = leader.stat.owner;
        let known = self.patroni.as_ref().filter(|it| it.session == session);
        let member = find(keys, &member_path);
        let runs_patroni = leader.stat.version == 0
            || member.map_or(known.is_some(), |it| field(it, "pgherd").is_none());
        (session != 0 && runs_patroni).then(|| PatroniLeader {
            session,
            member: member.cloned(),
            member_path,
            ttl: known.map_or(ttl, |it| it.ttl),
            end: None,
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

    /// Whether the last of these reads, each at a time in seconds, reports a removed lock.
    fn is_removed(version: i32, reads: &[(u64, &Nodes)]) -> bool {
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
        assert!(find(&view.last.keys, &layout.key("leader")).is_none());
        view.lock_end(Duration::from_secs(40)) == Some(LockEnd::Removed)
    }

    const START: (u64, &Nodes) = (0, &[OLD_TTL, LEADER, PRIMARY]);

    #[test]
    fn a_session_that_patroni_may_be_replacing_has_not_expired() {
        let vanished: (u64, &Nodes) = (100, &[NEW_TTL]);
        assert!(is_removed(0, &[START, vanished, (129, &[NEW_TTL])]));
        assert!(is_removed(
            0,
            &[START, vanished, (101, &[NEW_TTL, PRIMARY])]
        ));
        assert!(is_removed(0, &[START, (1, &[OLD_TTL])]), "a new agent");
        let fraction = ("config", r#"{"ttl":25.0}"#);
        assert!(is_removed(0, &[START, (100, &[fraction])]));
        let changed: (u64, &Nodes) = (1, &[NEW_TTL, LEADER, PRIMARY]);
        assert!(is_removed(0, &[START, changed, vanished]), "applied late");
        assert!(is_removed(1, &[START, vanished]), "an edited leader node");
        let pgherd = ("members/a", r#"{"role":"primary","pgherd":"1.0.0"}"#);
        assert!(!is_removed(1, &[(0, &[OLD_TTL, LEADER, pgherd]), vanished]));
        for released in [
            r#"{"role":"demoted"}"#,
            r#"{"role":"primary","state":"stopped"}"#,
        ] {
            let member = ("members/a", released);
            assert!(!is_removed(
                0,
                &[START, vanished, (101, &[NEW_TTL, member])]
            ));
        }
    }

    #[test]
    fn a_patroni_lock_expires_with_its_session_but_not_with_its_node() {
        assert!(!is_removed(0, &[START, (100, &[OLD_TTL])]));
        let deleted: &Nodes = &[OLD_TTL, PRIMARY];
        assert!(is_removed(0, &[START, (100, deleted), (129, deleted)]));
        assert!(is_removed(0, &[START, (100, deleted), (101, &[OLD_TTL])]));
        assert!(is_removed(0, &[START, (100, &[OLD_TTL, SEPARATELY])]));
        let replica = ("members/a", r#"{"role":"replica"}"#);
        let promoted: (u64, &Nodes) = (0, &[OLD_TTL, LEADER, replica]);
        assert!(is_removed(0, &[promoted, (100, &[OLD_TTL, replica])]));
    }
}
