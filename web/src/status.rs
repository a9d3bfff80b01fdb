//! Serializes the status document: the body of every health check and of `/patroni`.
//!
//! Serializing the document dominates the cost of a health check, so the text is cached for each
//! published status. Three values are formatted for every request: the age of the last PostgreSQL
//! observation, the remaining lease time, and the time since the last DCS response. Caching whole
//! responses would be wrong, because clients rely on the remaining lease time. Each published
//! status is a new object, so the cache needs no invalidation.

use pgherd_api::python_json;
use pgherd_assessment::documents::status::{static_fields, timing};
use pgherd_assessment::node::server;
use pgherd_types::{Instant, NodeStatus};
use std::cell::RefCell;
use std::sync::Arc;

thread_local! {
    static CACHE: RefCell<Option<Cached>> = const { RefCell::new(None) };
}

/// The cached text of the most recently published status.
struct Cached {
    status: Arc<NodeStatus>,
    /// Whether the observation of PostgreSQL was recent when the text was built.
    seen: bool,
    /// The document up to the time-dependent fields.
    text: String,
}

/// The document as of `now`. Load balancers poll frequently, so only the time-dependent fields are
/// formatted for each request.
pub fn text(status: &Arc<NodeStatus>, now: Instant) -> String {
    CACHE.with_borrow_mut(|cached| {
        let seen = server(status, now).is_some();
        let usable = cached
            .take()
            .filter(|cached| cached.seen == seen && Arc::ptr_eq(&cached.status, status));
        let cached = cached.insert(usable.unwrap_or_else(|| Cached::new(status, now, seen)));
        let mut text = String::with_capacity(cached.text.len() + DYNAMIC_BYTES);
        text.push_str(&cached.text);
        let timing = python_json::line(&timing(status, now));
        let fields = timing.trim_matches(['{', '}']);
        if !fields.is_empty() {
            text.push_str(", ");
            text.push_str(fields);
        }
        text.push_str(CLOSING_BRACES);
        text
    })
}

/// Maximum size of the time-dependent fields, including their names and the closing braces.
const DYNAMIC_BYTES: usize = 128;
/// The `pgherd` object is last in the document, and the time-dependent fields are last in it.
const CLOSING_BRACES: &str = "}}";

impl Cached {
    fn new(status: &Arc<NodeStatus>, now: Instant, seen: bool) -> Self {
        let mut text = python_json::line(&static_fields(status, now));
        text.truncate(text.len().saturating_sub(CLOSING_BRACES.len()));
        Self {
            status: status.clone(),
            seen,
            text,
        }
    }
}

#[cfg(test)]
mod tests;
