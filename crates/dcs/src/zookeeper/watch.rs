//! Reports changes of the cluster's keys. A notification contains neither the value nor the zxid, so
//! the watch reads the nodes from its own server after each.

use super::ensemble::{Ensemble, Link};
use super::failure::Failure;
use super::heartbeat::LeaderTimer;
use super::tree::{self, Consistency, Tree};
use super::wire::Request;
use crate::codec::{KeyValue, MemberChanges};
use crate::layout::Layout;
use crate::port::{Watch, WatchEnded, WatchEvent};
use async_trait::async_trait;
use pgherd_clock::boottime;
use pgherd_types::{ChangeIndex, DcsError, Instant};
use std::rc::Rc;
use std::time::Duration;

/// A server that fails together with the primary must be replaced before the failover needs the DCS.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

struct TreeWatch {
    ensemble: Rc<Ensemble>,
    leader_timer: Rc<LeaderTimer>,
    layout: Layout,
    link: Option<Link>,
    created_at: i64,
    /// The index of the last event.
    reported: i64,
    tree: Tree,
    member_changes: MemberChanges,
}

pub(super) async fn open(
    ensemble: Rc<Ensemble>,
    leader_timer: Rc<LeaderTimer>,
    layout: &Layout,
    after: Option<ChangeIndex>,
    deadline: Instant,
) -> Result<Box<dyn Watch>, WatchEnded> {
    let mut watch = TreeWatch {
        ensemble,
        leader_timer,
        layout: layout.clone(),
        link: None,
        created_at: 0,
        reported: 0,
        tree: Tree::default(),
        member_changes: MemberChanges::default(),
    };
    watch.subscribe(deadline).await.map_err(ended)?;
    watch.created_at = after.map_or(watch.tree.index, |after| after.0);
    watch.reported = watch.created_at;
    Ok(Box::new(watch))
}

fn ended(failure: Failure) -> WatchEnded {
    WatchEnded::Broken(DcsError::from(failure).into())
}

impl TreeWatch {
    async fn subscribe(&mut self, deadline: Instant) -> Result<(), Failure> {
        self.link = Some(self.ensemble.connect_auxiliary(deadline).await?);
        let request = [Request::AddWatch(tree::root(&self.layout))];
        self.ensemble
            .call(&mut self.link, &request, deadline)
            .await?;
        self.read(deadline).await
    }

    async fn next_event(&mut self) -> Result<WatchEvent, Failure> {
        let mut can_wait = false;
        // A heartbeat causes a notification, but does not change the index.
        while self.tree.index <= self.reported {
            self.await_notification().await?;
            let before = self.tree.keys(&self.layout);
            self.read(boottime() + REQUEST_TIMEOUT).await?;
            can_wait = self.only_positions_changed(&before);
        }
        self.reported = self.tree.index;
        let index = ChangeIndex(self.reported);
        Ok(WatchEvent { index, can_wait })
    }

    async fn await_notification(&mut self) -> Result<(), Failure> {
        loop {
            // A server without a quorum responds to pings, but other requests time out on it.
            let Some(link) = self.link.as_mut().filter(|it| self.ensemble.is_current(it)) else {
                return Err(Failure::not_sent("another ZooKeeper server was selected"));
            };
            match tokio::time::timeout(PING_INTERVAL, link.connection.notified()).await {
                Ok(Ok(())) => {
                    link.connection.was_notified = false;
                    return Ok(());
                }
                Ok(Err(error)) => return Err(self.ensemble.broken(link, &error)),
                Err(_) => {
                    let (ping, deadline) = ([Request::Ping], boottime() + REQUEST_TIMEOUT);
                    self.ensemble.call(&mut self.link, &ping, deadline).await?;
                }
            }
        }
    }

    async fn read(&mut self, deadline: Instant) -> Result<(), Failure> {
        let via = (&*self.ensemble, &mut self.link);
        let read = self
            .tree
            .read_again(via, &self.layout, Consistency::Local, deadline);
        self.tree = read.await?;
        self.leader_timer.observe(&self.tree, &self.layout);
        Ok(())
    }

    fn only_positions_changed(&mut self, before: &[KeyValue]) -> bool {
        let keys = self.tree.keys(&self.layout);
        let identity = |kv: &KeyValue| (kv.key.clone(), kv.create_revision);
        let mut can_wait = keys.iter().map(identity).eq(before.iter().map(identity));
        for kv in keys.iter().filter(|kv| !before.contains(kv)) {
            let name = &kv.key[self.layout.prefix().len()..];
            can_wait &= self.member_changes.only_position_changed(name, &kv.value);
        }
        can_wait
    }
}

#[async_trait(?Send)]
impl Watch for TreeWatch {
    fn created_at(&self) -> ChangeIndex {
        ChangeIndex(self.created_at)
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        self.next_event().await.map_err(ended)
    }
}
