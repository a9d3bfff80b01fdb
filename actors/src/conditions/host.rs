//! Conditions of the host: addresses, local settings, other agents, state files and scripts.

pgherd_conditions::conditions! {
    /// The leader could not add its virtual IP address, so clients cannot connect to that address.
    VIRTUAL_IP_MISSING {
        id: "virtual_ip_missing",
        severity: Critical,
        remedy: "switch over to another member, then check virtual_ip and the agent's capabilities",
        impairs_primary: true,
    }
    /// As the leader, the member could not add or announce its virtual IP address.
    VIRTUAL_IP_UNUSABLE {
        id: "virtual_ip_unusable",
        severity: Warning,
        remedy: "check virtual_ip, the network interface and the agent's capabilities",
        impairs_primary: true,
    }
    /// The member has the leader's virtual IP address although it must not, and cannot remove it.
    VIRTUAL_IP_NOT_REMOVED {
        id: "virtual_ip_not_removed",
        severity: Critical,
        remedy: "remove the address with \"ip address delete\"",
    }
    /// A virtual IP address could not be announced or checked, or a replica address is unusable.
    VIRTUAL_IP_FAILED {
        id: "virtual_ip_failed",
        severity: Warning,
        remedy: "check virtual_ip, the network interface and the agent's capabilities",
    }
    /// A key of the configuration file differs between members, which a failover would expose.
    SETTINGS_DIFFER {
        id: "settings_differ",
        severity: Warning,
        remedy: "set the same value on all members, and reload or restart the agents",
        delay_s: 15,
        impairs_primary: true,
    }
    /// A key of the configuration file that is usually the same on all members differs.
    SETTINGS_UNUSUAL {
        id: "settings_unusual",
        severity: Advice,
        remedy: "unless the difference is intended, set the same value on all members and reload them",
        delay_s: 15,
    }
    /// Another member's REST API rejects this member's credentials, address or certificate, or TLS
    /// between the two members fails.
    PEER_ACCESS_DENIED {
        id: "peer_access_denied",
        severity: Warning,
        remedy: "compare the sections restapi and ctl of both members, and reload them",
        delay_s: 15,
    }
    /// The host name of a member does not resolve on this member.
    HOST_NAME_UNRESOLVED {
        id: "host_name_unresolved",
        severity: Warning,
        remedy: "check DNS, because PostgreSQL needs the name to reconnect",
        delay_s: 90,
    }
    /// The guard process cannot be started or does not respond.
    GUARD_UNAVAILABLE {
        id: "guard_unavailable",
        severity: Warning,
        remedy: "see the agent's log, and the guard's log in the state directory",
        delay_s: 5,
        impairs_primary: true,
        is_logged: false,
    }
    /// The watchdog cannot be disarmed, so it resets the machine if the agent stays stopped.
    WATCHDOG_NOT_DISARMED {
        id: "watchdog_not_disarmed",
        severity: Advice,
        remedy: "load the watchdog driver without nowayout",
        is_logged: false,
    }
    /// The agent cannot write to its state directory.
    STATE_FILE_UNWRITABLE {
        id: "state_file_unwritable",
        severity: Warning,
        remedy: "check disk space and permissions",
    }
    /// The last run of a callback has failed or timed out.
    CALLBACK_FAILED {
        id: "callback_failed",
        severity: Warning,
        remedy: "see the script's output in the agent's log, run the script manually, and clear this condition with pgherd reload",
        is_logged: false,
    }
    /// The last event for a webhook has not been delivered.
    WEBHOOK_FAILED {
        id: "webhook_failed",
        severity: Warning,
        remedy: "check the receiver and events.webhooks; the next delivery or pgherd reload clears this condition",
        delay_s: 20,
    }
}
