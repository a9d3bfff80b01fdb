//! `/backup`: lists and takes backups.

use crate::cluster_operation::fields::reject_unknown;
use crate::operations::body::bad;
use crate::requests::{SharedRequests, ask, started};
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_messages::backup_keeper::{QueryBackups, RequestBackup};
use pgherd_types::BackupKind;
use serde_json::{Map, Value};
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// pgBackRest waits for the archiver for a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(130);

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
        Some(Some("take_over")) => RequestBackup::TakeOver,
        Some(_) => {
            return Err(bad(
                "kind must be full, incremental, wal, expire, create_repository or take_over",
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
