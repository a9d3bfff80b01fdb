//! `/backup` and `/restore`.

use crate::cluster_operation::{flag, keep, reject_unknown};
use crate::operations::body::bad;
use crate::requests::{SharedRequests, ask, started};
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_api::backup::{RestoreFindings, RestoreStatus};
use pgherd_assessment::operation_progress::timestamp;
use pgherd_messages::backup_keeper::{QueryBackups, RequestBackup};
use pgherd_types::{
    BackupKind, Cluster, Ending, OperationKind, OperationRequest, RecoveryEnd, RestoreTarget,
    Timeline,
};
use serde_json::{Map, Value};
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// pgBackRest waits for the archiver for a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(130);
const TARGETS: [&str; 4] = ["to_time", "to_name", "to_lsn", "to_latest"];
/// PostgreSQL's limit for the name of a restore point.
const NAME_BYTES_MAX: usize = 63;

fn require_section(requests: &SharedRequests) -> Result<(), Response> {
    match started(requests)?.backups {
        Some(_) => Ok(()),
        None => Err(Response::error(
            StatusCode::NOT_FOUND,
            "this member has no backup section",
        )),
    }
}

pub(crate) async fn status(
    requests: &SharedRequests,
    refreshes: bool,
) -> Result<Response, Response> {
    require_section(requests)?;
    let document = ask(
        requests,
        |r| &r.backups,
        QueryBackups { refreshes },
        QUERY_TIMEOUT,
    )
    .await?;
    Ok(Response::json(StatusCode::OK, &document))
}

pub(crate) async fn request(
    fields: &Map<String, Value>,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    reject_unknown(fields, &["kind"])?;
    let request = match fields.get("kind").map(Value::as_str) {
        None | Some(Some("incremental")) => RequestBackup::Take(BackupKind::Incremental),
        Some(Some("full")) => RequestBackup::Take(BackupKind::Full),
        Some(Some("wal")) => RequestBackup::ArchiveWal,
        Some(Some("expire")) => RequestBackup::Expire,
        Some(Some("create_repository")) => RequestBackup::CreateRepository,
        Some(_) => {
            return Err(bad(
                "kind must be full, incremental, wal, expire or create_repository",
            ));
        }
    };
    require_section(requests)?;
    let reply = ask(requests, |r| &r.backup, request, REQUEST_TIMEOUT).await?;
    Ok(match reply.code {
        202 => Response::raw_json(StatusCode::ACCEPTED, reply.text),
        _ => Response::reply(reply),
    })
}

/// `None` unless the last operation is a restore.
pub fn restore_document(cluster: &Cluster) -> Option<RestoreStatus> {
    let operation = cluster.operation.as_ref()?;
    let restore = operation.restore()?;
    let last = restore.ended_correction.as_deref().unwrap_or(restore);
    Some(RestoreStatus {
        id: operation.id,
        phase: restore.phase,
        check: last.check_only,
        leader: restore.leader.clone(),
        kept: restore.kept.clone(),
        findings: last.findings.as_ref().map(|it| RestoreFindings {
            backup: it.point.backup.clone(),
            timeline: it.point.timeline.0,
            lsn: it.point.lsn.to_string(),
            last_kept_at: it.last_kept_at.map(timestamp),
            first_discarded_at: it.first_discarded_at.map(timestamp),
            discarded: it.discarded,
            count_is_partial: it.is_count_partial,
        }),
        errors: last.errors.clone(),
    })
}

pub(crate) fn restore_request(fields: &Map<String, Value>) -> Result<OperationRequest, Response> {
    if let Some(action) = fields.get("action") {
        reject_unknown(fields, &["action"])?;
        return Ok(OperationRequest::End(
            OperationKind::Restore,
            match action.as_str() {
                Some("finish") => Ending::Confirm,
                Some("revert") => Ending::Revert,
                Some("revert_from_repository") => Ending::RevertFromRepository,
                _ => {
                    return Err(bad(
                        "action must be finish, revert or revert_from_repository",
                    ));
                }
            },
        ));
    }
    reject_unknown(
        fields,
        &[&TARGETS[..], &["timeline", "keep", "check"]].concat(),
    )?;
    let timeline = fields.get("timeline").map(|value| {
        let number = value
            .as_u64()
            .and_then(|it| u32::try_from(it).ok())
            .filter(|it| *it > 0);
        number
            .map(Timeline)
            .ok_or_else(|| bad("timeline must be a positive number"))
    });
    Ok(OperationRequest::Restore {
        target: RestoreTarget {
            end: recovery_end(fields)?,
            timeline: timeline.transpose()?,
        },
        keep: keep(fields)?,
        check_only: flag(fields, "check")?,
    })
}

fn recovery_end(fields: &Map<String, Value>) -> Result<RecoveryEnd, Response> {
    let mut given = TARGETS
        .into_iter()
        .filter_map(|key| Some((key, fields.get(key)?.as_str())));
    let (Some((key, text)), None) = (given.next(), given.next()) else {
        return Err(bad(
            "exactly one of to_time, to_name, to_lsn and to_latest is required",
        ));
    };
    let text = text.unwrap_or_default();
    match key {
        "to_time" => (text.parse::<jiff::Timestamp>().ok())
            .map(|it| RecoveryEnd::Time(it.as_microsecond()))
            .ok_or_else(|| {
                bad("to_time must be a timestamp with an offset, such as 2030-01-01T12:00:00Z")
            }),
        "to_latest" if flag(fields, key)? => Ok(RecoveryEnd::Latest),
        "to_latest" => Err(bad("to_latest must be true")),
        "to_lsn" => text
            .parse()
            .map(RecoveryEnd::Lsn)
            .map_err(|_| bad("to_lsn must be a WAL position, such as 0/3000148")),
        _ if (1..=NAME_BYTES_MAX).contains(&text.len()) => Ok(RecoveryEnd::Name(text.to_owned())),
        _ => Err(bad(
            "to_name must be the name of a restore point, of at most 63 bytes",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_exact_request_begins_a_restore() {
        let is_accepted = |body: Value| restore_request(body.as_object().unwrap()).is_ok();
        assert!(is_accepted(
            json!({"to_time": "2030-01-01 12:00:00.5+01", "check": true})
        ));
        for body in [
            json!({}),
            json!({"to_time": "2030-01-01 12:00:00"}),
            json!({"to_name": "a", "to_lsn": "0/1"}),
            json!({"to_name": 1}),
            json!({"to_name": "a", "chek": true}),
            json!({"to_name": "a", "timeline": 0}),
            json!({"to_name": "a", "action": "finish"}),
        ] {
            assert!(!is_accepted(body.clone()), "{body}");
        }
    }
}
