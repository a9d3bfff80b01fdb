//! The conditions that the coordinator raises.

pgherd_conditions::conditions! {
    /// An operation such as a start, clone or rewind has failed more than once, and is being
    /// retried.
    OPERATION_FAILING {
        id: "operation_failing",
        severity: Warning,
        remedy: "see the logs of that member's agent and PostgreSQL",
        is_logged: false,
    }
    /// The agent keeps PostgreSQL stopped or keeps logging a warning as the reason of its decision,
    /// and no other condition explains it.
    MEMBER_STUCK {
        id: "member_stuck",
        severity: Warning,
        remedy: "run pgherd explain",
        delay_s: 15,
        is_logged: false,
    }
    /// WAL replay is paused on a standby leader, or on a standby that may be promoted.
    REPLAY_PAUSED {
        id: "replay_paused",
        severity: Warning,
        remedy: "call pg_wal_replay_resume() on that member",
        delay_s: 15,
    }
    /// WAL replay does not advance on a standby leader, or on a standby that may be promoted. A
    /// failover must first replay the backlog, and terminates the sessions that block it.
    REPLAY_STALLED {
        id: "replay_stalled",
        severity: Warning,
        remedy: "let the conflicting query on that member finish, or terminate it; without a conflict, check its storage and the server log",
    }
    /// The watchdog is required and cannot be used, so the member cannot be the leader.
    WATCHDOG_UNUSABLE {
        id: "watchdog_unusable",
        severity: Warning,
        remedy: "see the agent's log, and check watchdog.device and its permissions",
        is_logged: false,
    }
    /// A standby's copy of a logical slot is invalidated, or would exceed the WAL budget.
    SLOT_COPY_LOST {
        id: "slot_copy_lost",
        severity: Warning,
        remedy: "let the slot's consumer catch up",
        delay_s: 5,
        impairs_primary: true,
        is_logged: false,
    }
    /// A member has an unused logical slot that pgherd does not manage, usually from an earlier
    /// term as the primary.
    SLOT_LEFT_BEHIND {
        id: "slot_left_behind",
        severity: Warning,
        remedy: "check whether its consumer has missed changes, then drop it there with pg_drop_replication_slot()",
        delay_s: 15,
    }
    /// A logical slot lacks `failover = true`, so `manage_synchronized_standby_slots` does not keep
    /// its consumer behind the standbys.
    CONSUMER_NOT_WAITING {
        id: "consumer_not_waiting",
        severity: Advice,
        remedy: "disable the subscription, run ALTER SUBSCRIPTION name SET (failover = true), and enable it; for another consumer, use its failover option",
        delay_s: 5,
    }
    /// Another client streams with the `application_name` of a member, which therefore cannot be a
    /// synchronous standby.
    STANDBY_NAME_SHARED {
        id: "standby_name_shared",
        severity: Warning,
        remedy: "give that client a different application_name",
        delay_s: 5,
    }
    /// Several members have the same address, and only one of them is reachable.
    ADDRESS_SHARED {
        id: "address_shared",
        severity: Warning,
        remedy: "set a unique connect_address on each member",
        cluster_wide: true,
        is_logged: false,
    }
    /// The `config` key is invalid or was removed. Running agents keep the last valid
    /// configuration.
    DYNAMIC_CONFIG_INVALID {
        id: "dynamic_config_invalid",
        severity: Warning,
        remedy: "replace it with pgherd edit-config --replace",
        cluster_wide: true,
    }
    /// The DCS rejects requests until an operator acts, for example because it is full.
    DCS_FAILURE {
        id: "dcs_failure",
        severity: Warning,
        remedy: "run pgherd doctor",
        cluster_wide: true,
        is_logged: false,
    }
}
