//! Strings that Patroni's tools and users' scripts match. Compatibility requires them to stay
//! unchanged, and tests take them from here.

/// Start of the response to a completed switchover.
pub const SWITCHED_OVER: &str = "Successfully switched over to";
/// Start of the response to a completed failover.
pub const FAILED_OVER: &str = "Successfully failed over to";
/// Start of the table that `patronictl list` prints.
pub const TABLE_TITLE: &str = "+ Cluster: ";
/// Error of `patroni` without a configuration file or variables.
pub const CONFIG_IS_EMPTY: &str = "Config is empty.";
/// Last line of `patronictl edit-config` after a change.
pub const CONFIG_CHANGED: &str = "Configuration changed";
/// Output of `patronictl edit-config` without a change.
pub const CONFIG_NOT_CHANGED: &str = "Not changed";
/// `patronictl version` could not reach a member.
pub const VERSION_FAILED: &str = "failed to get version";
/// Footer of `patronictl list` while a switchover is scheduled.
pub const SWITCHOVER_SCHEDULED_AT: &str = "Switchover scheduled at:";
/// Response to a scheduled switchover.
pub const SWITCHOVER_SCHEDULED: &str = "Switchover scheduled";
/// Response to the cancellation of a scheduled switchover.
pub const SWITCHOVER_DELETED: &str = "scheduled switchover deleted";
/// Output of `patronictl flush` if no switchover is scheduled.
pub const NO_SCHEDULED_SWITCHOVER: &str = "No pending scheduled switchover";
/// Output of `patronictl pause`.
pub const PAUSED: &str = "Success: cluster management is paused";
/// Output of `patronictl resume`.
pub const RESUMED: &str = "Success: cluster management is resumed";
/// Footer of `patronictl list` in maintenance mode.
pub const MAINTENANCE_MODE_ON: &str = "Maintenance mode: on";
/// Response to a request without credentials.
pub const NO_AUTH_HEADER: &str = "no auth header received";
/// Response to a request with wrong credentials.
pub const NOT_AUTHENTICATED: &str = "not authenticated";
/// Response to a client that is not on the allowlist.
pub const ACCESS_DENIED: &str = "Access is denied";
/// Response to `POST /reload`.
pub const RELOAD_SCHEDULED: &str = "reload scheduled";
/// Precedes the new leader's name in every response to a completed switchover or failover.
pub const NEW_LEADER_PREFIX: &str = "ed over to \"";
/// Start of the output of `patronictl restart` for each restarted member.
pub const MEMBER_RESTARTED: &str = "Success: restart on member";
/// Start of the output of `patronictl flush` for a cancelled restart.
pub const RESTART_FLUSHED: &str = "Success: flush";
/// Start of the response to a switchover for which no member is eligible.
pub const NO_GOOD_CANDIDATES: &str =
    "switchover is not possible: no good candidates have been found";
/// Start of the response to a switchover that the leader cancelled.
pub const SWITCHOVER_FAILED: &str = "Switchover failed";
/// Response to a switchover from a member that is not the leader.
pub const LEADER_MISMATCH: &str = "leader name does not match";
/// Response to a switchover or failover to an unknown member.
pub const UNKNOWN_CANDIDATE: &str = "candidate does not exists";
/// Response to a switchover to the current leader.
pub const CANDIDATE_IS_LEADER: &str = "Switchover target and source are the same";
/// Response to a switchover that names no leader.
pub const LEADER_REQUIRED: &str = "Switchover could be performed only from a specific leader";
/// Start of the response to a schedule without a time zone.
pub const TIME_ZONE_REQUIRED: &str = "Timezone information is mandatory";
/// Response to a switchover that is scheduled in the past.
pub const SWITCHOVER_IN_PAST: &str = "Cannot schedule switchover in the past";
/// Response to `DELETE /switchover` when none is scheduled.
pub const NO_SWITCHOVER_SCHEDULED: &str = "no switchover is scheduled";
/// Response to a switchover without a candidate in maintenance mode.
pub const CANDIDATE_REQUIRED_IN_PAUSE: &str =
    "Switchover is possible only to a specific candidate in a paused state";
/// Response to a completed restart.
pub const RESTARTED: &str = "restarted successfully";
/// Precedes the error code in the result row of a failed `patronictl query`.
pub const CTL_SQLSTATE: &str = "ERROR, SQLSTATE:";
/// Result row of `patronictl query --member stranger` when there is no such member.
pub const CTL_NO_CONNECTION_TO_STRANGER: &str = "No connection to member stranger is available";
/// Error of `patronictl query --file --command`.
pub const CTL_FILE_AND_COMMAND: &str =
    "Error: --file and --command are mutually exclusive options\n";
/// Error of `patronictl query` without a query.
pub const CTL_QUERY_REQUIRED: &str = "Error: You need to specify either --command or --file\n";
/// Error of `patronictl query --role --member`.
pub const CTL_ROLE_AND_MEMBER: &str = "Error: --role and --member are mutually exclusive options\n";
/// Response to a restart whose conditions do not hold.
pub const RESTART_CONDITIONS_UNMET: &str = "restart conditions are not satisfied";
/// Response to a scheduled restart.
pub const RESTART_SCHEDULED: &str = "Restart scheduled";
/// Response to a second scheduled restart.
pub const RESTART_ALREADY_SCHEDULED: &str = "Another restart is already scheduled";
/// Response to `DELETE /restart`.
pub const RESTART_DELETED: &str = "scheduled restart deleted";
/// Response to `DELETE /restart` when none is scheduled.
pub const NO_RESTART_SCHEDULED: &str = "no restarts are scheduled";
/// Response to `POST /reinitialize` on the leader.
pub const LEADER_CANNOT_REINITIALIZE: &str = "I am the leader, can not reinitialize";
/// Response to an accepted `POST /reinitialize`.
pub const REINITIALIZE_STARTED: &str = "reinitialize started";
/// Follows the cluster name in the output of `patronictl demote-cluster`.
pub const CTL_CLUSTER_DEMOTED: &str = "cluster is successfully demoted";
/// Follows the cluster name in the output of `patronictl promote-cluster`.
pub const CTL_CLUSTER_PROMOTED: &str = "cluster is successfully promoted";
/// `patronictl switchover` could not reach the leader.
pub const CTL_FALLS_BACK_TO_DCS: &str = "falling back to DCS";
/// Role of the leader of a standby cluster in `patronictl list`.
pub const CTL_STANDBY_LEADER: &str = "Standby Leader";
/// Output of `patronictl promote-cluster` on a primary cluster.
pub const CTL_ALREADY_IN_STATE: &str = "Cluster is already in the required state\n";
/// Response to a failover that names no candidate.
pub const CANDIDATE_REQUIRED: &str = "Failover could be performed only to a specific candidate";
/// Response to a switchover in a cluster of one member.
pub const NO_OTHER_MEMBERS: &str =
    "switchover is not possible: cluster does not have members except leader";
/// Start of the error of a second agent named `b`.
pub const NODE_B_ALREADY_RUNNING: &str = "Can't start; there is already a node named 'b' running";
/// Response to a switchover to an asynchronous member in synchronous mode.
pub const SYNC_STANDBY_MISMATCH: &str = "candidate name does not match with sync_standby";
/// Response to a switchover without a synchronous standby.
pub const NO_SYNC_STANDBY: &str = "switchover is not possible: can not find sync_standby";
/// Response to a switchover or failover that could not be stored.
pub const FAILOVER_KEY_WRITE_FAILED: &str = "failed to write failover key into DCS";
/// Start of the response to a failover that did not happen.
pub const FAILOVER_FAILED: &str = "Failover failed";
/// Part of the response with status 501.
pub const UNSUPPORTED_OPERATION: &str = "Server does not support this operation";
/// Response to a switchover schedule without a time zone.
pub const SWITCHOVER_TIME_ZONE_REQUIRED: &str =
    "Timezone information is mandatory for the scheduled switchover";
/// Response to a restart schedule without a time zone.
pub const RESTART_TIME_ZONE_REQUIRED: &str =
    "Timezone information is mandatory for the scheduled restart";
/// Response to a schedule that is not a timestamp.
pub const INVALID_SCHEDULE: &str =
    "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601";
/// Response to a failover with a schedule.
pub const FAILOVER_NOT_SCHEDULABLE: &str = "Failover can't be scheduled";
/// Response to a scheduled switchover in maintenance mode.
pub const SWITCHOVER_SCHEDULE_IN_PAUSE: &str = "Can't schedule switchover in the paused state";
/// Response to a scheduled restart in maintenance mode.
pub const RESTART_SCHEDULE_IN_PAUSE: &str = "Can't schedule restart in the paused state";
/// Response to a restart that is scheduled in the past.
pub const RESTART_IN_PAST: &str = "Cannot schedule restart in the past";
/// Response to a restart with an unknown role.
pub const INVALID_RESTART_ROLE: &str =
    "PostgreSQL role should be either primary, standby_leader, or replica";
/// Response to a restart with an invalid timeout.
pub const INVALID_RESTART_TIMEOUT: &str = "Timeout should be a positive number of seconds";
/// Response to a failed restart.
pub const RESTART_FAILED: &str = "restart failed";
/// Response to a restart that has not completed yet.
pub const STILL_STARTING: &str = "postgres is still starting";
/// Response to a request during a restart.
pub const RESTART_IN_PROGRESS: &str = "restart already in progress";
/// Response to a request during a reinitialization.
pub const REINITIALIZE_IN_PROGRESS: &str = "reinitialize already in progress";
/// Response to `POST /reinitialize` in a cluster without a leader.
pub const REINITIALIZE_WITHOUT_LEADER: &str = "Cluster has no leader, can not reinitialize";
/// Response to `POST /sigterm`.
pub const SHUTDOWN_SCHEDULED: &str = "shutdown scheduled";
/// Response to `POST /failsafe` on a leader.
pub const RUNNING_AS_LEADER: &str = "Running as a leader";
/// Response to `POST /failsafe` without `failsafe_mode`.
pub const FAILSAFE_DISABLED: &str = "failsafe_mode is not enabled";
/// Start of the error of an agent whose name is in use. The quoted name follows.
pub const NAME_IN_USE: &str = "Can't start; there is already a node named";
