//! The read-only endpoints, by first path segment. The server and `/openapi.json` both use this
//! table.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reading {
    /// A health check. Unknown paths count as health checks, too.
    Health,
    Liveness,
    Readiness,
    /// The status document.
    Status,
    /// The members.
    Cluster,
    History,
    Config,
    Failsafe,
    Metrics,
    Explain,
    /// The health of the whole cluster.
    Summary,
    /// The health of the managed store.
    Store,
    Events,
    /// Operations that run in the background.
    Operations,
    Upgrade,
    RollingRestart,
    Backup,
    Restore,
    OpenApi,
    Page,
}

/// The paths that are not health checks.
pub const READINGS: &[(&str, Reading)] = &[
    ("liveness", Reading::Liveness),
    ("readiness", Reading::Readiness),
    ("patroni", Reading::Status),
    ("cluster", Reading::Cluster),
    ("history", Reading::History),
    ("config", Reading::Config),
    ("failsafe", Reading::Failsafe),
    ("metrics", Reading::Metrics),
    ("explain", Reading::Explain),
    ("summary", Reading::Summary),
    ("store", Reading::Store),
    ("events", Reading::Events),
    ("operations", Reading::Operations),
    ("upgrade", Reading::Upgrade),
    ("rolling-restart", Reading::RollingRestart),
    ("backup", Reading::Backup),
    ("restore", Reading::Restore),
    ("openapi.json", Reading::OpenApi),
    ("ui", Reading::Page),
];

impl Reading {
    pub fn named(segment: &str) -> Self {
        READINGS
            .iter()
            .find(|(known, _)| *known == segment)
            .map_or(Self::Health, |(_, reading)| *reading)
    }
}
