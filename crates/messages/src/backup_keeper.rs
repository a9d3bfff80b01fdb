//! Requests to the backup keeper.

use crate::cluster_requests::Reply;
use actix::Message;
use pgherd_api::backup::BackupStatus;
use pgherd_types::BackupKind;

#[derive(Message)]
#[rtype(result = "BackupStatus")]
pub struct QueryBackups {
    /// Wait briefly for a new reading of the repository.
    pub refreshes: bool,
}

/// Only the primary accepts it.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "Reply")]
pub enum RequestBackup {
    /// The reply is a JSON object with the ID of the attempt.
    Take(BackupKind),
    /// The reply follows once all WAL up to the request is archived.
    ArchiveWal,
    /// Any member accepts this while no primary is running.
    Expire,
    /// Creates the stanza although it has existed before.
    CreateRepository,
    /// Makes this cluster the owner of the stanza.
    TakeOver,
}

/// The agent is about to exit. The reply follows once the copy of a restore test is removed, or after
/// a few seconds.
#[derive(Message)]
#[rtype(result = "()")]
pub struct FinishBackups;
