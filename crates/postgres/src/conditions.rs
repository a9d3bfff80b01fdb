//! The conditions of the local PostgreSQL server.

use pgherd_conditions::conditions;

conditions! {
    /// In the last 15 minutes, the postmaster has exited without a shutdown, or has restarted all
    /// processes after one of them crashed. The text has the signal, and names the OOM killer if
    /// the kernel has counted a kill.
    CRASHED {
        id: "postgres_crashed",
        severity: Warning,
        remedy: "see PostgreSQL's log and the kernel log; pgherd reload clears this condition",
    }
    /// `max_connections` is reached, so applications cannot connect. Reported until a tenth of the
    /// connections is free again.
    CONNECTIONS_EXHAUSTED {
        id: "connections_exhausted",
        severity: Warning,
        remedy: "find the clients in pg_stat_activity, and limit their pools or raise max_connections",
        delay_s: 5,
    }
    /// The last checkpoint or restartpoint has failed, or a primary with new transactions has
    /// completed none in three times `checkpoint_timeout`. WAL accumulates, and crash recovery
    /// takes longer.
    CHECKPOINT_FAILING {
        id: "checkpoint_failing",
        severity: Warning,
        remedy: "correct the error in PostgreSQL's log, or check the storage; then run CHECKPOINT",
    }
    /// The primary continues without a synchronous standby, but commits still wait. Only the
    /// checkpointer can release them, and it is in a fast checkpoint or behind its schedule.
    COMMITS_AWAIT_CHECKPOINT {
        id: "commits_await_checkpoint",
        severity: Critical,
        remedy: "start a standby, or wait for the checkpoint to end",
    }
    /// A certificate, CA or revocation list that PostgreSQL has loaded, or that
    /// `postgresql.authentication` names, has expired or expires within 30 days.
    CERTIFICATE_EXPIRING {
        id: "postgres_certificate_expiring",
        severity: Warning,
        remedy: "renew the file; if the condition remains, see PostgreSQL's log for why it could not load the file",
    }
    /// The password of a role in `postgresql.authentication` expires within 30 days.
    PASSWORD_EXPIRING {
        id: "postgres_password_expiring",
        severity: Warning,
        remedy: "extend it on the primary with ALTER ROLE name VALID UNTIL",
        cluster_wide: true,
    }
    /// A standby cluster in `remote_site` is unreachable, receives no WAL, lacks more than 64 MB of
    /// WAL, or rejects the primary's query.
    STANDBY_CLUSTER_FAILING {
        id: "standby_cluster_failing",
        severity: Warning,
        remedy: "run pgherd status at that site; if it no longer exists, remove remote_site with pgherd edit-config",
        delay_s: 20,
        cluster_wide: true,
    }
    /// A server in `remote_site` is a primary of the same database system as this cluster's.
    STANDBY_CLUSTER_PROMOTED {
        id: "standby_cluster_promoted",
        severity: Critical,
        remedy: "find out which site has the latest commits, and run pgherd demote-cluster at the other one",
        cluster_wide: true,
    }
    /// With `prewarm_standbys`, this standby cannot list the primary's buffers or load them. It would
    /// be slow at first after a promotion.
    PREWARM_FAILING {
        id: "prewarm_failing",
        severity: Advice,
        remedy: "install PostgreSQL's contrib modules and let the superuser connect from the standbys, or disable prewarm_standbys",
        delay_s: 30,
    }
    /// PostgreSQL refuses to create, advance or drop a replication slot.
    SLOT_FAILING {
        id: "slot_failing",
        severity: Warning,
        remedy: "correct the error that PostgreSQL reports; the agent retries within 5 minutes",
        delay_s: 15,
    }
    /// The consumer of a logical slot had received WAL that the new primary lacks, or its slot was
    /// lost in a failover. It would skip changes, and may have rows that the cluster has lost.
    CONSUMER_AHEAD {
        id: "consumer_ahead",
        severity: Critical,
        remedy: "resume the consumer as the hint describes, or drop the slot and reinitialize the consumer",
    }
    /// `hot_standby_feedback` is configured as `off`, but logical slots need it on this standby.
    STANDBY_FEEDBACK_FORCED {
        id: "standby_feedback_forced",
        severity: Advice,
        remedy: "set hot_standby_feedback to on, or give this member the tag nofailover, with which it keeps no logical slots",
    }
    /// Without a `backup` section, the configured archiver fails or hangs, so WAL accumulates.
    ARCHIVE_COMMAND_FAILING {
        id: "archive_command_failing",
        severity: Warning,
        remedy: "see PostgreSQL's log, and check archive_command and its destination",
        delay_s: 10,
    }
    /// A configured value is invalid, so PostgreSQL runs with another one. If the parameter changes
    /// results, such as `timezone`, PostgreSQL does not start.
    SETTING_REJECTED {
        id: "postgres_setting_rejected",
        severity: Warning,
        remedy: "correct the value with pgherd edit-config, or in the member's configuration file",
    }
    /// A parameter or connection option is in the wrong section, or unknown to the installed
    /// version of PostgreSQL.
    SETTING_IGNORED {
        id: "postgres_setting_ignored",
        severity: Advice,
        remedy: "correct or remove the setting, unless it is meant for another version of PostgreSQL",
    }
    /// The member's configuration file or `ALTER SYSTEM` overrides a key of the dynamic
    /// configuration.
    SETTING_OVERRIDDEN {
        id: "postgres_setting_overridden",
        severity: Advice,
        remedy: "unless that is intended, remove the key from the member's file or run ALTER SYSTEM RESET there, and run pgherd reload",
    }
    /// A parameter that was set with `ALTER SYSTEM` has another value, or none, in the
    /// `postgresql.auto.conf` of another member.
    ALTER_SYSTEM_DIFFERS {
        id: "alter_system_differs",
        severity: Advice,
        remedy: "set the parameter with pgherd edit-config, and run ALTER SYSTEM RESET",
        delay_s: 5,
    }
    /// A parameter that was set with `ALTER SYSTEM` has no effect, because pgherd manages it.
    ALTER_SYSTEM_IGNORED {
        id: "alter_system_ignored",
        severity: Advice,
        remedy: "set the parameter with pgherd edit-config, and run ALTER SYSTEM RESET",
    }
    /// PostgreSQL rejects the configured `pg_hba` or `pg_ident`, and still uses the previous rules.
    ACCESS_RULES_REJECTED {
        id: "postgres_access_rules_rejected",
        severity: Warning,
        remedy: "correct the entries in postgresql.pg_hba or postgresql.pg_ident",
    }
    /// A configuration file of PostgreSQL has an error, which can prevent the next start.
    FILE_INVALID {
        id: "postgres_file_invalid",
        severity: Warning,
        remedy: "correct the file before PostgreSQL restarts, and run pgherd reload",
        delay_s: 10,
    }
    /// A standby does not run with the recovery parameters that the agent has written.
    RECOVERY_PARAMETERS_NOT_APPLIED {
        id: "recovery_parameters_not_applied",
        severity: Warning,
        remedy: "check the server log, then run pgherd restart",
        delay_s: 30,
    }
    /// The agent cannot write a file that it maintains for PostgreSQL, such as the TLS certificate
    /// or the password file for replication.
    FILE_NOT_WRITTEN {
        id: "postgres_file_not_written",
        severity: Warning,
        remedy: "check the permissions and disk space of the directory, and run pgherd reload",
    }
    /// A standby cannot update `postgresql.pgpass`, which only scripts use.
    PGPASS_NOT_WRITTEN {
        id: "pgpass_not_written",
        severity: Advice,
        remedy: "set postgresql.pgpass to a writable file",
    }
    /// The primary cannot create a role of `postgresql.authentication`, or grant its privileges.
    ROLE_INCOMPLETE {
        id: "postgres_role_incomplete",
        severity: Warning,
        remedy: "create the role manually with the configured password",
        delay_s: 10,
    }
    /// The member's replication or rewind password is wrong or has expired, so the member would not
    /// rejoin after a leader change.
    PASSWORD_INVALID {
        id: "postgres_password_invalid",
        severity: Warning,
        remedy: "correct postgresql.authentication and run pgherd reload, or use ALTER ROLE on the primary",
        delay_s: 10,
    }
    /// This standby's `pg_hba.conf` would not let its present upstream stream after a promotion.
    REPLICATION_NOT_ALLOWED {
        id: "replication_not_allowed",
        severity: Warning,
        remedy: "add a replication entry for the other members to postgresql.pg_hba, or to an unmanaged pg_hba.conf, and run pgherd reload",
        delay_s: 10,
        impairs_primary: true,
    }
    /// The output plugin of a permanent logical slot is not installed or not allowed on this
    /// member.
    OUTPUT_PLUGIN_UNAVAILABLE {
        id: "output_plugin_unavailable",
        severity: Warning,
        remedy: "install the plugin on every member, and list it in the parameter output_plugin_libraries",
        delay_s: 10,
        impairs_primary: true,
    }
    /// The `pre_promote` script is missing or not executable, so every promotion would fail.
    PRE_PROMOTE_UNUSABLE {
        id: "pre_promote_unusable",
        severity: Warning,
        remedy: "make the script executable for the agent's user, or correct postgresql.pre_promote",
        impairs_primary: true,
    }
    /// The script for `on_role_change` is missing or not executable.
    ROLE_CHANGE_SCRIPT_UNUSABLE {
        id: "role_change_script_unusable",
        severity: Warning,
        remedy: "install the script, and make it executable for the agent's user",
        delay_s: 15,
        impairs_primary: true,
    }
    /// The script for another callback, `before_stop` or `after_upgrade` is missing or not executable.
    SCRIPT_UNUSABLE {
        id: "script_unusable",
        severity: Warning,
        remedy: "install the script, and make it executable for the agent's user",
        delay_s: 15,
    }
    /// The configuration needs a program, file, library or locale that this host lacks, so a later
    /// start, clone, recovery or WAL archiving can fail.
    REQUIREMENT_MISSING {
        id: "requirement_missing",
        severity: Warning,
        remedy: "install it so that the agent's user can use it, or correct the setting",
        delay_s: 15,
    }
    /// The `bootstrap` section needs a program or locale that this host lacks. The member already has
    /// a data directory.
    BOOTSTRAP_REQUIREMENT_MISSING {
        id: "bootstrap_requirement_missing",
        severity: Advice,
        remedy: "install it, or correct the bootstrap section, before this member initializes a cluster",
        delay_s: 15,
    }
    /// A database's oldest transaction or multixact ID is over a billion IDs old, although vacuum
    /// should have frozen it.
    WRAPAROUND_APPROACHING {
        id: "wraparound_approaching",
        severity: Warning,
        remedy: "release what holds back vacuum, then run VACUUM in that database",
    }
    /// PostgreSQL refuses writes to prevent a wraparound, or will within 45 million IDs.
    WRAPAROUND_IMMINENT {
        id: "wraparound_imminent",
        severity: Critical,
        remedy: "release what holds back vacuum, then run VACUUM in that database",
    }
    /// A standby cannot load a library, a locale or a dictionary that PostgreSQL or a database uses,
    /// or has another collation version or time zone. If that changes results, the member serves no
    /// reads and is not promoted automatically. Otherwise it is promoted only as a last resort.
    HOST_UNFIT {
        id: "host_unfit",
        severity: Warning,
        remedy: "install the same packages as on the primary; pgherd doctor there has the details",
        impairs_primary: true,
    }
    /// The primary's host has such a defect, so queries fail or indexes can be corrupted.
    PRIMARY_HOST_UNFIT {
        id: "primary_host_unfit",
        severity: Critical,
        remedy: "install the missing package or rebuild the indexes; pgherd doctor there has the details",
    }
    /// The agent cannot find the end of the local WAL, so the member is not a failover candidate.
    WAL_END_UNKNOWN {
        id: "wal_end_unknown",
        severity: Warning,
        remedy: "check that pg_wal is readable; if the WAL is damaged, run pgherd reinit",
        delay_s: 10,
    }
    /// The archive lacks the history files of skipped timeline IDs, so a restore of an older backup
    /// may stop at the gap.
    HISTORY_NOT_ARCHIVED {
        id: "timeline_history_not_archived",
        severity: Warning,
        remedy: "check archive_command and restore_command",
        delay_s: 30,
    }
}
