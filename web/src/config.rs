//! `GET /config` and `GET /config-history`. Any string in the dynamic configuration can contain a
//! secret, so some clients get the documents with masked values.

use crate::operations::body;
use crate::response::{Response, never_read};
use actix_web::http::StatusCode;
use pgherd_dynamic_config::history::History;
use pgherd_dynamic_config::redaction::{MASK, Redaction};
use pgherd_types::{NodeStatus, err};
use serde_json::{Map, Value, json};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Secrets {
    Shown,
    Masked,
}

pub(crate) fn current(status: &NodeStatus, secrets: Secrets) -> Response {
    let Some(cluster) = status.cluster() else {
        return never_read(status);
    };
    match (cluster.config.as_ref().filter(|it| it.valid), secrets) {
        (Some(config), Secrets::Shown) => Response::config(&config.text),
        (Some(config), Secrets::Masked) => {
            let mut config = serde_json::from_str(&config.text).unwrap_or_default();
            Redaction::default().configuration("", &mut config);
            Response::patroni_json(StatusCode::OK, &config)
        }
        (None, _) => Response::error(
            StatusCode::BAD_GATEWAY,
            "the cluster has no valid dynamic configuration",
        ),
    }
}

pub(crate) fn history(status: &NodeStatus, secrets: Secrets) -> Response {
    let Some(cluster) = status.cluster() else {
        return never_read(status);
    };
    let (mut versions, redacted) = (History::of(cluster).versions, secrets == Secrets::Masked);
    if redacted {
        let mut redaction = Redaction::default();
        for change in versions.iter_mut().flat_map(|it| &mut it.changes) {
            let key = change.path.last().map_or("", String::as_str);
            redaction.configuration(key, &mut change.old);
            redaction.configuration(key, &mut change.new);
        }
    }
    let document = json!({"versions": versions, "redacted": redacted});
    Response::json(StatusCode::OK, &document)
}

/// A script that reads, modifies and writes the configuration must not replace values with the mask.
pub(crate) fn unmasked(config: Map<String, Value>) -> Result<Map<String, Value>, Response> {
    match config.iter().find(|(_, value)| has_mask(value)) {
        Some((key, _)) => Err(body::bad(err!(
            "{key} contains the placeholder {MASK}; nothing was written",
            hint = "send the password with GET /config to read the real values"
        ))),
        None => Ok(config),
    }
}

fn has_mask(value: &Value) -> bool {
    match value {
        Value::Object(map) => map.values().any(has_mask),
        Value::Array(items) => items.iter().any(has_mask),
        other => other == MASK,
    }
}
