//! `PATCH /config` and `PUT /config`: read, modify and write the dynamic configuration with a
//! compare-and-swap.

use super::merge::merged;
use super::{Access, Now, STATUS_POLL_INTERVAL, history};
use pgherd_dynamic_config::history::History;
use pgherd_dynamic_config::{DynamicConfig, new_errors, null_slot_warnings, read};
use pgherd_messages::cluster_requests::{ConfigEdit, Reply, RequestConfig};
use pgherd_postgres::{PostgresOptions, lockouts, validate_changed_parameters};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Cluster, ConfigKey, DcsError, DcsWrite, Error, Result, Revision, err};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of merge attempts when writes conflict.
const TRIES: usize = 5;
/// How long the response waits for this node to read the new configuration.
const SEEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Below the request size limit of the DCS.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// Both `Ok` and `Err` are responses for the client.
pub(super) async fn perform(
    access: &Access,
    binaries: Option<Arc<PostgresOptions>>,
    RequestConfig {
        edit: request,
        author,
    }: RequestConfig,
) -> Result<Reply, Reply> {
    let mut tries = 0;
    loop {
        tries += 1;
        let Now { cluster, .. } = access.cluster().await?;
        let key = cluster.config.as_ref();
        if let (1, ConfigEdit::Patch(patch)) = (tries, &request) {
            let before = key.and_then(object).unwrap_or_default();
            null_slot_warnings(&before, patch)
                .iter()
                .for_each(|warning| log::warn!("configuration changed on request: {warning}"));
        }
        let seen = key.map(|key| key.mod_revision);
        let Some(text) = changed(key, &History::of(&cluster), &request)? else {
            return Ok(Reply::new(200, unchanged_text(key, &request)));
        };
        reject_new_errors(key, &text, &cluster)?;
        reject_invalid_parameters(key, &text, binaries.clone()).await?;
        reject_lockout(cluster.clone(), text.clone(), binaries.clone()).await?;
        history::record(access, &cluster, None).await;
        match access
            .write(DcsWrite::ReplaceConfig {
                text: text.clone(),
                seen,
            })
            .await
        {
            Ok(()) => {
                warn_about(&text, &cluster);
                history::record_own(access, &text, &author).await;
                await_change(access, seen).await;
                return Ok(Reply::new(200, text));
            }
            // A patch can be merged again. A replacement would overwrite the concurrent change, so
            // the client must decide.
            Err(DcsError::Conflict) if tries < TRIES && matches!(request, ConfigEdit::Patch(_)) => {
            }
            Err(DcsError::Conflict) => {
                let text = err!(
                    "the configuration was changed concurrently; nothing was written",
                    hint = "read it again and retry"
                );
                return Err(Reply::new(409, text));
            }
            Err(cause) => {
                log::error!(
                    "could not write the dynamic configuration to {}: {cause}",
                    access.store()
                );
                let code = if matches!(request, ConfigEdit::Patch(_)) {
                    503
                } else {
                    502
                };
                return Err(Reply::new(
                    code,
                    err!("could not write the configuration", source = cause),
                ));
            }
        }
    }
}

/// The new text, or `None` if no value changes.
fn changed(
    key: Option<&ConfigKey>,
    history: &History,
    request: &ConfigEdit,
) -> Result<Option<String>, Reply> {
    let present = key.and_then(object);
    let wanted = match (request, &present) {
        (ConfigEdit::Replace(wanted), _) => wanted.clone(),
        (ConfigEdit::Revert(version), Some(present)) => history
            .reverted(*version, present)
            .map_err(|cause| Reply::new(409, cause))?,
        (ConfigEdit::Patch(patch), Some(present)) => merged(present, patch),
        (ConfigEdit::Patch(_) | ConfigEdit::Revert(_), None) => {
            return Err(Reply::new(
                503,
                err!(
                    "the cluster has no valid dynamic configuration to change",
                    hint = "replace it with PUT /config or pgherd edit-config --replace"
                ),
            ));
        }
    };
    if present.as_ref() == Some(&wanted) {
        return Ok(None);
    }
    let text = Value::Object(wanted).to_string();
    if text.len() > TEXT_BYTES_MAX {
        return Err(Reply::new(
            413,
            format!("the configuration would be larger than {TEXT_BYTES_MAX} bytes"),
        ));
    }
    Ok(Some(text))
}

fn unchanged_text(key: Option<&ConfigKey>, request: &ConfigEdit) -> String {
    match request {
        ConfigEdit::Replace(wanted) => Value::Object(wanted.clone()).to_string(),
        ConfigEdit::Patch(_) | ConfigEdit::Revert(_) => {
            key.map_or_else(|| "{}".to_owned(), |key| key.text.clone())
        }
    }
}

fn object(key: &ConfigKey) -> Option<Map<String, Value>> {
    match serde_json::from_str(&key.text) {
        Ok(Value::Object(object)) if key.valid => Some(object),
        _ => None,
    }
}

/// Rejects newly introduced errors. Existing errors do not block other changes.
fn reject_new_errors(key: Option<&ConfigKey>, text: &str, cluster: &Cluster) -> Result<(), Reply> {
    let before = key.map_or("{}", |key| &key.text);
    reject(&new_errors(before, text, cluster.all_members_run_pgherd()))
}

/// Rejects changed PostgreSQL parameters with invalid values. If `postgres` cannot be run, the
/// change is accepted, because each member also omits invalid parameters when it applies them.
async fn reject_invalid_parameters(
    key: Option<&ConfigKey>,
    text: &str,
    binaries: Option<Arc<PostgresOptions>>,
) -> Result<(), Reply> {
    let before = key.map_or("{}", |key| &key.text).to_owned();
    let after = text.to_owned();
    let validate = move || validate_changed_parameters(binaries.as_deref(), &before, &after);
    let report = spawn_blocking(validate)
        .await
        .map_err(|e| Reply::new(503, format!("could not validate the parameters: {e}")))?;
    reject(&report.errors)?;
    if let Some(cause) = &report.not_validated {
        log::warn!("the parameters of a configuration change were not validated: {cause}");
    }
    for warning in &report.warnings {
        log::warn!("configuration changed on request: {warning}");
    }
    Ok(())
}

async fn reject_lockout(
    cluster: Arc<Cluster>,
    text: String,
    options: Option<Arc<PostgresOptions>>,
) -> Result<(), Reply> {
    let check = move || {
        lockouts(
            options.as_deref(),
            &cluster,
            cluster.config.as_ref().map_or("{}", |it| &it.text),
            &text,
        )
    };
    reject(&spawn_blocking(check).await.unwrap_or_default())
}

fn reject(errors: &[Error]) -> Result<(), Reply> {
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Reply::new(
            400,
            Error::join(errors).context("nothing was written"),
        )),
    }
}

/// Logs warnings about the new configuration, such as unknown keys.
fn warn_about(text: &str, cluster: &Cluster) {
    if let Ok(checked) = read(
        text,
        &DynamicConfig::default(),
        cluster.all_members_run_pgherd(),
    ) {
        checked
            .warnings
            .iter()
            .for_each(|warning| log::warn!("configuration written on request: {warning}"));
    }
}

/// Waits up to `SEEN_TIMEOUT` for this node to read a newer revision of the key.
async fn await_change(access: &Access, seen: Option<Revision>) {
    let unchanged = || {
        let status = access.status.load();
        let key = status.cluster().and_then(|it| it.config.as_ref());
        !key.is_some_and(|key| key.mod_revision.is_written_after(seen))
    };
    let change = async {
        while unchanged() {
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(SEEN_TIMEOUT, change).await;
}

#[cfg(test)]
mod tests {

    use super::*;

    fn changed(key: Option<&ConfigKey>, edit: &ConfigEdit) -> Result<Option<String>, Reply> {
        super::changed(key, &History::default(), edit)
    }

    use serde_json::json;

    fn key(text: &str, valid: bool) -> ConfigKey {
        ConfigKey {
            mod_revision: Revision::new(5),
            text: text.into(),
            valid,
        }
    }

    fn map(value: &Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn only_effective_changes_are_written() {
        let present = key(r#"{"ttl": 30, "a": {"b": 1}}"#, true);
        let patch = |value: Value| changed(Some(&present), &ConfigEdit::Patch(map(&value)));
        let put = |value: Value| changed(Some(&present), &ConfigEdit::Replace(map(&value)));
        assert_eq!(patch(json!({"ttl": 30})), Ok(None));
        assert_eq!(
            patch(json!({"ttl": "30"})),
            Ok(Some(r#"{"ttl":"30","a":{"b":1}}"#.to_owned()))
        );
        assert_eq!(
            patch(json!({"x": null, "a": {"b": 1, "c": null}})),
            Ok(None)
        );
        assert_eq!(
            patch(json!({"a": null})),
            Ok(Some(r#"{"ttl":30}"#.to_owned()))
        );
        assert_eq!(
            put(json!({"a": {"b": 1}, "ttl": 30})),
            Ok(None),
            "key order is irrelevant"
        );
        assert_eq!(
            put(json!({"ttl": null})),
            Ok(Some(r#"{"ttl":null}"#.to_owned()))
        );
        let request = ConfigEdit::Patch(map(&json!({"ttl": 30})));
        assert_eq!(
            unchanged_text(Some(&present), &request),
            present.text,
            "as it is stored"
        );
    }

    #[test]
    fn new_invalid_values_are_rejected_and_existing_ones_are_tolerated() {
        let cluster = Cluster::default();
        let refused = |before: &str, text: &str| {
            reject_new_errors(Some(&key(before, true)), text, &cluster)
                .err()
                .map(|reply| (reply.code, reply.text))
        };
        for (text, keys) in [
            (r#"{"ttl":"soon"}"#, &["ttl"][..]),
            (r#"{"postgresql":[1]}"#, &["postgresql"]),
            (
                r#"{"pause":"maybe","synchronous_mode":7}"#,
                &["pause", "synchronous_mode"],
            ),
        ] {
            let (code, error) = refused("{}", text).expect(text);
            assert_eq!(code, 400, "{error}");
            assert!(keys.iter().all(|key| error.contains(key)), "{error}");
        }
        assert_eq!(
            refused(r#"{"ttl":"soon"}"#, r#"{"ttl":"soon","loop_wait":5}"#),
            None
        );
        assert_eq!(
            refused(
                "{}",
                r#"{"ttl":"30","loop_wait":"5s","mine":{"x":1},"postgresql":null}"#
            ),
            None
        );
        let with = |count: usize| {
            let parameters: Map<String, Value> = (0..count)
                .map(|n| (format!("app.p{n}"), json!("x")))
                .collect();
            refused(
                "{}",
                &json!({"postgresql": {"parameters": parameters}}).to_string(),
            )
        };
        assert_eq!(with(1000), None);
        assert!(with(20_000).is_some_and(|(code, text)| code == 400 && text.contains("1000")));
    }

    #[test]
    fn an_invalid_document_can_be_replaced_but_not_patched() {
        let value = map(&json!({"ttl": 20}));
        for absent in [None, Some(key("[]", false)), Some(key("{", false))] {
            let patched = changed(absent.as_ref(), &ConfigEdit::Patch(value.clone()));
            assert_eq!(patched.unwrap_err().code, 503);
            let put = changed(absent.as_ref(), &ConfigEdit::Replace(value.clone()));
            assert_eq!(put, Ok(Some(r#"{"ttl":20}"#.to_owned())));
        }
        let large = map(&json!({"x": "x".repeat(TEXT_BYTES_MAX)}));
        assert_eq!(
            changed(None, &ConfigEdit::Replace(large)).unwrap_err().code,
            413
        );
    }
}
