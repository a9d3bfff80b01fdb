//! Watches the cluster's objects and its Pods. Every event updates the cache, so a record is timed
//! from its arrival. Only a change of a key is reported, which a renewal is not.

use super::Kubernetes;
use super::error::{Failure, GONE, message_of};
use super::object::{Kind, Object, version_of};
use crate::codec::{KeyValue, MemberChanges};
use crate::http::failure::excerpt;
use crate::http::stream::Chunks;
use crate::http::transport::BODY_LIMIT_BYTES;
use crate::port::{Watch, WatchEnded, WatchEvent};
use async_trait::async_trait;
use futures_util::StreamExt;
use pgherd_clock::{boottime, sleep_until};
use pgherd_types::{ChangeIndex, DcsError, Instant, err};
use serde_json::Value;
use std::rc::Rc;
use std::time::Duration;

/// How long a stream may lag behind the lists and this agent's own writes. Every renewal is such a
/// write, so an unresponsive stream is detected without additional requests.
const LAG_MAX: Duration = Duration::from_secs(5);

struct Stream {
    kind: Kind,
    chunks: Chunks,
    buffer: Vec<u8>,
    /// The version of the last event.
    delivered: i64,
    /// The version that must have been delivered at the next check.
    expected: i64,
}

struct ObjectWatch {
    client: Rc<Kubernetes>,
    streams: [Stream; 2],
    created_at: ChangeIndex,
    restores: u64,
    check_at: Instant,
    reported: ChangeIndex,
    /// The keys at the index `reported`.
    keys: Vec<KeyValue>,
    members: MemberChanges,
}

impl Kubernetes {
    /// Changes since `after` are reported as one event.
    pub(super) async fn open_watch(
        self: &Rc<Self>,
        after: Option<ChangeIndex>,
        deadline: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        let versions = self.list_all(deadline).await.map_err(|it| self.ended(it))?;
        let (index, restores) = {
            let cache = self.cache.borrow();
            (cache.index(), cache.restores())
        };
        let (keys, mut members) = (self.keys(), MemberChanges::default());
        for key in &keys {
            self.only_position_changed(&mut members, key);
        }
        let open = async |kind: Kind| {
            let version = versions[kind as usize];
            let request = self.collection(kind).watch(&self.names.selector(), version);
            let chunks = self.api.stream(&request, deadline).await;
            Ok::<_, WatchEnded>(Stream {
                kind,
                chunks: chunks.map_err(|failure| self.ended(failure))?,
                buffer: Vec::new(),
                delivered: version,
                expected: version,
            })
        };
        let (state, pods) = tokio::try_join!(open(Kind::State), open(Kind::Pods))?;
        Ok(Box::new(ObjectWatch {
            client: self.clone(),
            streams: [state, pods],
            created_at: index,
            restores,
            check_at: boottime() + LAG_MAX,
            reported: after.map_or(index, |after| after.min(index)),
            keys,
            members,
        }))
    }

    fn ended(&self, failure: Failure) -> WatchEnded {
        match failure {
            Failure::Refused(error) if error.code == GONE => self.compacted(),
            Failure::Refused(error) => WatchEnded::Canceled(error.message),
            failure => WatchEnded::Broken(DcsError::from(failure).into()),
        }
    }

    /// The server does not report its oldest version in a field.
    fn compacted(&self) -> WatchEnded {
        WatchEnded::Compacted {
            oldest: self.cache.borrow().index(),
        }
    }

    fn only_position_changed(&self, members: &mut MemberChanges, key: &KeyValue) -> bool {
        members.only_position_changed(&key.key[self.layout.prefix().len()..], &key.value)
    }
}

impl Stream {
    /// May be canceled without losing data.
    async fn next_line(&mut self) -> Result<(Kind, Vec<u8>), WatchEnded> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Ok((self.kind, self.buffer.drain(..=end).collect()));
            }
            if self.buffer.len() > BODY_LIMIT_BYTES {
                return Err(WatchEnded::Broken("an event is too large".into()));
            }
            let closed = || Err(err!("the API server closed the watch"));
            let chunk = self.chunks.next().await.unwrap_or_else(closed);
            self.buffer.extend(chunk.map_err(WatchEnded::Broken)?);
        }
    }
}

impl ObjectWatch {
    fn apply(&mut self, kind: Kind, line: &[u8]) -> Result<(), WatchEnded> {
        let invalid = || WatchEnded::Broken(err!("invalid event: {}", excerpt(line)));
        let event: Value = serde_json::from_slice(line).map_err(|_| invalid())?;
        let document = &event["object"];
        let exists = match event["type"].as_str().ok_or_else(invalid)? {
            "ADDED" | "MODIFIED" => true,
            "DELETED" => false,
            "ERROR" if document["code"] == GONE => return Err(self.client.compacted()),
            "ERROR" => {
                return Err(
                    message_of(document).map_or_else(invalid, |it| WatchEnded::Canceled(it.into()))
                );
            }
            _ => return Ok(()),
        };
        let version = version_of(document).ok_or_else(invalid)?;
        let object = Object::parse(document).ok_or_else(invalid)?;
        self.streams[kind as usize].delivered = version;
        let mut cache = self.client.cache.borrow_mut();
        if let Some(id) = self.client.names.id(kind, &object.name)
            && cache.restores() == self.restores
        {
            cache.changed(id, exists.then_some(object), version, boottime());
        }
        Ok(())
    }

    fn unreported_change(&mut self) -> Result<Option<WatchEvent>, WatchEnded> {
        let cache = self.client.cache.borrow();
        let index = cache.index();
        if cache.restores() != self.restores {
            return Err(WatchEnded::WentBack { index });
        }
        if index <= self.reported {
            return Ok(None);
        }
        let keys = self.client.keys();
        let (mut changed, mut moved) = (0, 0);
        for key in keys.iter().filter(|key| !self.keys.contains(key)) {
            let existed = self.keys.iter().any(|old| old.key == key.key);
            let has_moved = self.client.only_position_changed(&mut self.members, key);
            changed += 1;
            moved += usize::from(existed && has_moved);
        }
        // If no key differs, an expired key has been renewed, or a Pod is being deleted.
        let can_wait = changed > 0 && moved == changed && keys.len() == self.keys.len();
        (self.reported, self.keys) = (index, keys);
        Ok(Some(WatchEvent { index, can_wait }))
    }

    fn check_progress(&mut self) -> Result<(), WatchEnded> {
        let cache = self.client.cache.borrow();
        if cache.clock.is_stopped() {
            return Err(WatchEnded::Broken("the API server is unreachable".into()));
        }
        for stream in &mut self.streams {
            if stream.delivered < stream.expected {
                let resource = self.client.names.resource(stream.kind);
                return Err(WatchEnded::Broken(err!(
                    "a change of {resource} was not reported within {LAG_MAX:?}"
                )));
            }
            let versions = cache.objects(stream.kind).map(|object| object.version);
            stream.expected = versions.max().unwrap_or(0);
        }
        self.check_at = boottime() + LAG_MAX;
        Ok(())
    }
}

#[async_trait(?Send)]
impl Watch for ObjectWatch {
    fn created_at(&self) -> ChangeIndex {
        self.created_at
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        loop {
            if let Some(event) = self.unreported_change()? {
                return Ok(event);
            }
            let [state, pods] = &mut self.streams;
            let line = tokio::select! {
                biased;
                line = state.next_line() => Some(line?),
                line = pods.next_line() => Some(line?),
                () = sleep_until(self.check_at) => None,
            };
            match line {
                Some((kind, line)) => self.apply(kind, &line)?,
                None => self.check_progress()?,
            }
        }
    }
}
