//! Reports changes of the cluster's keys through blocking queries, which return the state of the
//! keys rather than events.

use super::client::{Client, Request};
use super::options::Consistency;
use super::reading::query;
use super::wire::{self, Entry, stored_name};
use crate::codec::MemberChanges;
use crate::layout::Layout;
use crate::port::{Watch, WatchEnded, WatchEvent};
use async_trait::async_trait;
use pgherd_clock::{boottime, sleep_until};
use pgherd_types::{ChangeIndex, DcsError, Instant};
use std::rc::Rc;
use std::time::Duration;

/// How long Consul holds a query if nothing changes.
const WAIT: Duration = Duration::from_secs(20);
/// Consul adds up to a sixteenth to `WAIT`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// Each response contains all keys, so a burst of changes must not cause a query for each.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(20);

struct PrefixWatch {
    client: Rc<Client>,
    layout: Layout,
    created_at: i64,
    index: i64,
    entries: Vec<Entry>,
    member_changes: MemberChanges,
    next_query_at: Instant,
}

pub(super) async fn open(
    client: Rc<Client>,
    layout: Layout,
    after: Option<ChangeIndex>,
    deadline: Instant,
) -> Result<Box<dyn Watch>, WatchEnded> {
    let (index, entries) = list(&client, &prefix_query(&client, &layout), deadline).await?;
    let created_at = after.map_or(index, |after| after.0);
    Ok(Box::new(PrefixWatch {
        client,
        layout,
        created_at,
        index: created_at,
        entries: if created_at == index {
            entries
        } else {
            Vec::new()
        },
        member_changes: MemberChanges::default(),
        next_query_at: Instant::default(),
    }))
}

fn prefix_query(client: &Client, layout: &Layout) -> Request {
    let request = query(layout.prefix()).with("recurse");
    match client.options().consistency {
        Consistency::Default => request,
        Consistency::Consistent => request.with("consistent"),
        Consistency::Stale => request.with("stale"),
    }
}

async fn list(
    client: &Client,
    request: &Request,
    deadline: Instant,
) -> Result<(i64, Vec<Entry>), WatchEnded> {
    let response = client.send_once(request, deadline).await;
    let listed = response.and_then(|response| wire::entries(&response));
    listed.map_err(|failure| WatchEnded::Broken(DcsError::from(failure).into()))
}

impl PrefixWatch {
    fn only_positions_changed(&mut self, entries: &[Entry]) -> bool {
        let prefix = stored_name(self.layout.prefix());
        let identity = |entry: &Entry| (entry.key.clone(), entry.session.clone());
        let mut can_wait = entries
            .iter()
            .map(identity)
            .eq(self.entries.iter().map(identity));
        for entry in entries.iter().filter(|entry| !self.entries.contains(entry)) {
            let name = entry.key.strip_prefix(prefix).unwrap_or_default();
            can_wait &= self
                .member_changes
                .only_position_changed(name.as_bytes(), &entry.value);
        }
        can_wait
    }
}

#[async_trait(?Send)]
impl Watch for PrefixWatch {
    fn created_at(&self) -> ChangeIndex {
        ChangeIndex(self.created_at)
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        loop {
            sleep_until(self.next_query_at).await;
            self.next_query_at = boottime() + QUERY_INTERVAL_MIN;
            // With index 0, a query would return immediately.
            let request = prefix_query(&self.client, &self.layout)
                .with(format!("index={}", self.index.max(1)))
                .with(format!("wait={}s", WAIT.as_secs()));
            let (index, entries) =
                list(&self.client, &request, boottime() + RESPONSE_TIMEOUT).await?;
            if index < self.index {
                return Err(WatchEnded::WentBack {
                    index: ChangeIndex(index),
                });
            }
            if index > self.index {
                let can_wait = self.only_positions_changed(&entries);
                (self.index, self.entries) = (index, entries);
                return Ok(WatchEvent {
                    index: ChangeIndex(index),
                    can_wait,
                });
            }
        }
    }
}
