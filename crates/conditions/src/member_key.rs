//! The conditions that the member key also has in fields of their own. An agent that predates
//! conditions reads and writes only those fields.

use crate::Kind;
use pgherd_types::{Condition, Program, err};

crate::conditions! {
    /// The member has a problem with its data directory, its server, its replication, a disk, its
    /// network or a write to the DCS.
    MEMBER_WARNING {
        id: "member_warning",
        severity: Warning,
        remedy: "run pgherd doctor on that member, and see its log",
        is_logged: false,
    }
    /// The member cannot control one of its PgBouncers, or cannot point it at the leader.
    PGBOUNCER_FAILING {
        id: "pgbouncer_failing",
        severity: Warning,
        remedy: "check PgBouncer's log and the pgbouncer section",
        is_logged: false,
    }
    /// The member cannot read the backup repository, the stanza has disappeared, or it belongs to
    /// another database system.
    REPOSITORY_FAILING {
        id: "repository_failing",
        severity: Warning,
        remedy: "check the repository's storage and the backup section",
        is_logged: false,
    }
    /// A directory repository has less than 16 MB of free space.
    REPOSITORY_FULL {
        id: "repository_full",
        severity: Warning,
        remedy: "enlarge the volume, or lower backup.retention",
        is_logged: false,
    }
    /// A standby does not see the primary's latest backup, or the archive has a higher timeline
    /// than the primary, which suggests that a copy writes into it. Also reported for a day if all
    /// backups disappear while the agent runs.
    REPOSITORY_DIFFERS {
        id: "repository_differs",
        severity: Warning,
        remedy: "check that all members, and no other cluster, use this repository",
        is_logged: false,
    }
    /// The archiver fails, has been busy with one file for a minute, or runs another command; or a
    /// former primary cannot archive its remaining WAL.
    ARCHIVE_FAILING {
        id: "archive_failing",
        severity: Warning,
        remedy: "see PostgreSQL's log, and check the repository",
        is_logged: false,
    }
    /// A WAL segment is missing. Reported until a later backup exists, and for at least a day.
    ARCHIVE_GAP {
        id: "archive_gap",
        severity: Warning,
        remedy: "check with pgherd backup list that a later backup exists",
        is_logged: false,
    }
    /// The last test of a restore on this member has failed, and none has passed since. The next
    /// scheduled backup is a full one.
    BACKUP_VERIFY_FAILED {
        id: "backup_verify_failed",
        severity: Critical,
        remedy: "run pgherd backup --full, then pgherd backup verify",
        is_logged: false,
    }
    /// The scheduled test of a restore could not begin, lacked disk space, or is overdue, and none has passed since.
    BACKUP_VERIFY_SKIPPED {
        id: "backup_verify_skipped",
        severity: Warning,
        remedy: "correct the cause, then run pgherd backup verify on that member",
        is_logged: false,
    }
    /// The latest backup, or the last one of this member, has pages with an invalid checksum.
    BACKUP_DAMAGED {
        id: Condition::BACKUP_DAMAGED,
        severity: Critical,
        remedy: "reinitialize the damaged member, then run pgherd backup --full",
        is_logged: false,
    }
    /// pgBackRest warns about its configuration, is too old, or has a second repository.
    BACKUP_WARNING {
        id: "backup_warning",
        severity: Warning,
        remedy: "check pgBackRest's version and configuration",
        is_logged: false,
    }
    /// The last backup has failed, or has made no progress for an hour. It is retried after 10 s to
    /// 15 minutes.
    BACKUP_FAILED {
        id: "backup_failed",
        severity: Warning,
        remedy: "see the primary's log, then run pgherd backup",
        is_logged: false,
    }
    /// A backup has been due for ten minutes, and none is running.
    BACKUP_OVERDUE {
        id: "backup_overdue",
        severity: Warning,
        remedy: "run pgherd backup",
        is_logged: false,
    }
    /// No backup is expired until you set `backup.retention`.
    RETENTION_UNSET {
        id: "retention_unset",
        severity: Warning,
        remedy: "run pgherd edit-config -s backup.retention=NUMBER",
        is_logged: false,
    }
    /// Other members have a `backup` section, but this one has none.
    BACKUP_UNCONFIGURED {
        id: "backup_unconfigured",
        severity: Warning,
        remedy: "add the section of the other members, and restart the agent",
        is_logged: false,
    }
    /// The executable or a library of the agent has been replaced since it started.
    RESTART_AGENT {
        id: Program::Agent.restart_id(),
        severity: Advice,
        remedy: "pgherd pause --wait, then restart the agent's service there, then pgherd resume",
    }
    /// The executable or a library of a witness has been replaced since it started.
    RESTART_WITNESS {
        id: Program::Witness.restart_id(),
        severity: Advice,
        remedy: "systemctl restart pgherd-witness there",
    }
    /// The executable or a library of the managed store's etcd has been replaced since it started.
    RESTART_ETCD {
        id: Program::Etcd.restart_id(),
        severity: Advice,
        remedy: "pgherd store restart",
    }
    /// The executable or a library of PostgreSQL has been replaced since it started.
    RESTART_POSTGRES {
        id: Program::Postgres.restart_id(),
        severity: Advice,
        remedy: "pgherd restart CLUSTER --rolling",
    }
}

/// The findings of the backup keeper.
pub static BACKUP_KINDS: [&Kind; 12] = [
    &REPOSITORY_FAILING,
    &REPOSITORY_DIFFERS,
    &ARCHIVE_FAILING,
    &ARCHIVE_GAP,
    &BACKUP_FAILED,
    &BACKUP_OVERDUE,
    &RETENTION_UNSET,
    &BACKUP_WARNING,
    &BACKUP_DAMAGED,
    &REPOSITORY_FULL,
    &BACKUP_VERIFY_FAILED,
    &BACKUP_VERIFY_SKIPPED,
];

pub fn backup_kind(id: &str) -> Option<&'static Kind> {
    BACKUP_KINDS.into_iter().find(|kind| kind.id == id)
}

/// The recommendation to restart a program.
pub fn replaced_binary(program: Program) -> Condition {
    let (kind, name) = match program {
        Program::Postgres => (&RESTART_POSTGRES, "PostgreSQL"),
        Program::Etcd => (&RESTART_ETCD, "etcd"),
        Program::Agent => (&RESTART_AGENT, "pgherd"),
        Program::Witness => (&RESTART_WITNESS, "pgherd"),
    };
    let text = err!("{name} is running a binary or library that has been replaced");
    kind.condition(&text, None)
}
