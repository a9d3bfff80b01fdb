//! The conditions of a PostgreSQL server that a command can also find over SQL, for a member whose
//! agent does not report them.

crate::conditions! {
    /// A parameter that affects applications differs from the leader's, or the member's certificate
    /// lacks one of the leader's names.
    SERVER_DIFFERS {
        id: "server_differs",
        severity: Warning,
        remedy: "set the parameter with pgherd edit-config, and remove it from local files and ALTER SYSTEM",
        delay_s: 15,
        impairs_primary: true,
    }
    /// A replication slot is invalidated, so its consumer cannot resume.
    SLOT_INVALIDATED {
        id: "slot_invalidated",
        severity: Critical,
        remedy: "drop the slot with pg_drop_replication_slot(), and reinitialize its consumer",
        is_logged: false,
    }
    /// A replication slot differs from its configuration, cannot exist on this server, awaits a
    /// restart, or retains much WAL.
    SLOT_WARNING {
        id: "slot_warning",
        severity: Warning,
        remedy: "check the slot and its entry in slots",
        delay_s: 5,
        is_logged: false,
    }
    /// A standby's copy of a logical slot could not be used after a failover.
    SLOT_UNSAFE {
        id: "slot_unsafe",
        severity: Warning,
        remedy: "check that the slot's consumer is running and confirms its progress",
        delay_s: 600,
        impairs_primary: true,
        is_logged: false,
    }
    /// A logical slot on the primary does not fail over, so its consumer would miss changes
    /// after a leader change.
    SLOT_NOT_REPLICATED {
        id: "slot_not_replicated",
        severity: Advice,
        remedy: "run pgherd edit-config -s failover_consumer_slots=true, or list it in ignore_slots",
        is_logged: false,
    }
}
