//! The requests of the REST API.

use super::{BackupKeeper, Duty, not_primary, on_thread};
use actix::prelude::*;
use pgherd_api::backup::BackupStatus;
use pgherd_api::cluster_operation::ClusterOperationAccepted;
use pgherd_backup::{archive_now, create_repository, expire_backups, take_over_repository};
use pgherd_clock::boottime;
use pgherd_messages::backup_keeper::{QueryBackups, RequestBackup};
use pgherd_messages::cluster_requests::Reply;
use pgherd_postgres::{OperationControl, Outcome};
use pgherd_types::err;
use serde_json::json;
use std::time::Duration;

/// How long a request waits for a new survey.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);

impl Handler<QueryBackups> for BackupKeeper {
    type Result = ResponseActFuture<Self, BackupStatus>;
    fn handle(&mut self, query: QueryBackups, ctx: &mut Self::Context) -> Self::Result {
        let (asked_at, mut surveyed) = (boottime(), self.surveyed.subscribe());
        self.is_outdated |= query.refreshes;
        self.tick(ctx);
        let waits = query.refreshes && self.duty != Duty::None;
        let refreshed = async move {
            let is_recent = surveyed.wait_for(|began_at| !waits || *began_at >= asked_at);
            let _ = tokio::time::timeout(REFRESH_TIMEOUT, is_recent).await;
        };
        Box::pin(
            refreshed
                .into_actor(self)
                .map(|(), keeper, _| keeper.document()),
        )
    }
}

impl Handler<RequestBackup> for BackupKeeper {
    type Result = ResponseActFuture<Self, Reply>;
    fn handle(&mut self, request: RequestBackup, ctx: &mut Self::Context) -> Self::Result {
        self.tick(ctx);
        let (server, timeline) = (self.server.clone(), self.timeline());
        let reply = match (request, self.expiry()) {
            (RequestBackup::Expire, Err(cause)) => Reply::new(409, cause),
            (RequestBackup::Expire, Ok(expiry)) => {
                return self.reply_after(move |control| {
                    Ok(
                        match expire_backups(&server, expiry, timeline, control)?.as_slice() {
                            [] => err!(
                                "no full backup is beyond the retention",
                                hint = "lower backup.retention with pgherd edit-config"
                            )
                            .to_string(),
                            labels => format!(
                                "expired {}, with the dependent backups and WAL",
                                labels.join(", ")
                            ),
                        },
                    )
                });
            }
            _ if !matches!(self.duty, Duty::Primary(..)) => Reply::new(409, not_primary()),
            (RequestBackup::Take(kind), _) => {
                let id = Some(self.attempts.request(kind));
                self.is_outdated = true;
                self.tick(ctx);
                Reply::new(202, json!(ClusterOperationAccepted { id }).to_string())
            }
            (RequestBackup::ArchiveWal, _) => {
                return self.reply_after(move |control| {
                    archive_now(&server, control).map(|()| "the current WAL is archived".to_owned())
                });
            }
            (RequestBackup::TakeOver, _) => match self.cluster_id.clone().zip(timeline) {
                Some((id, timeline)) => {
                    return self.reply_after(move |control| {
                        take_over_repository(&server, &id, timeline, control)
                            .map(|()| "the repository belongs to this cluster".to_owned())
                    });
                }
                None => Reply::new(
                    409,
                    err!(
                        "the primary is not running, or has not recorded the ID of the cluster yet",
                        hint = "try again in a few seconds"
                    ),
                ),
            },
            (RequestBackup::CreateRepository, _) => {
                return self.reply_after(move |control| {
                    create_repository(&server, control)
                        .map(|()| "the repository is prepared".to_owned())
                });
            }
        };
        Box::pin(fut::ready(reply))
    }
}

impl BackupKeeper {
    /// `work` changes the repository, and returns the text of the reply.
    fn reply_after(
        &self,
        work: impl FnOnce(&OperationControl) -> Outcome<String> + Send + 'static,
    ) -> ResponseActFuture<Self, Reply> {
        Box::pin(on_thread(work).into_actor(self).map(|result, keeper, _| {
            keeper.is_outdated = true;
            result.map_or_else(|cause| Reply::new(503, cause), |text| Reply::new(200, text))
        }))
    }
}
