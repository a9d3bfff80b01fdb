//! Conditions of the agent process and its configuration file.

pgherd_conditions::conditions! {
    /// The last reload of the configuration file was rejected, so the next start may fail.
    RELOAD_REJECTED {
        id: "reload_rejected",
        severity: Warning,
        remedy: "correct the error that the member's log or pgherd check shows, and reload",
        is_logged: false,
    }
    /// The configuration file has changes that a reload cannot apply.
    AGENT_RESTART_PENDING {
        id: "agent_restart_pending",
        severity: Advice,
        remedy: "restart pgherd, or revert the change and reload",
        is_logged: false,
    }
    /// The certificate of the REST API or the credentials for the DCS could not be renewed. The
    /// previous ones stay in use until they expire.
    CREDENTIALS_NOT_RENEWED {
        id: "credentials_not_renewed",
        severity: Warning,
        remedy: "correct the error in the member's log, and reload",
        is_logged: false,
    }
    /// A certificate or CA that the agent uses for its REST API, for other members or for the DCS
    /// has expired or expires within 30 days.
    CERTIFICATE_EXPIRING {
        id: "certificate_expiring",
        severity: Warning,
        remedy: "renew the file; if the condition remains, run pgherd reload, which reports why the file cannot be loaded",
    }
    /// A rotation has not been completed or confirmed, so some of the old secrets are still valid.
    ROTATION_UNFINISHED {
        id: "rotation_unfinished",
        severity: Advice,
        remedy: "before a confirmation, give the clients the new CA certificate and password",
        is_logged: false,
    }
    /// The agent cannot write its log.
    LOG_UNWRITABLE {
        id: "log_unwritable",
        severity: Warning,
        remedy: "check the disk space in log.dir, or the process that reads the agent's output",
        delay_s: 10,
        is_logged: false,
    }
}
