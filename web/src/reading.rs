//! The read-only endpoints, by first path segment. The server and `/openapi.json` both use this
//! table.

use pgherd_types::OperationKind;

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
    ConfigHistory,
    ConfigOverrides,
    Failsafe,
    Metrics,
    /// Service discovery for Prometheus.
    Targets,
    Explain,
    /// The health of the whole cluster.
    Summary,
    /// The health of the managed store.
    Store,
    Events,
    /// Operations that run in the background.
    Operations,
    ClusterOperation(OperationKind),
    Backup,
    OpenApi,
    Page,
}

/// The paths that are not health checks.
pub fn readings() -> impl Iterator<Item = (&'static str, Reading)> {
    let operations = OperationKind::ALL.map(|it| (it.path(), Reading::ClusterOperation(it)));
    READINGS.iter().copied().chain(operations)
}

const READINGS: &[(&str, Reading)] = &[
    ("liveness", Reading::Liveness),
    ("readiness", Reading::Readiness),
    ("patroni", Reading::Status),
    ("cluster", Reading::Cluster),
    ("history", Reading::History),
    ("config", Reading::Config),
    ("config-history", Reading::ConfigHistory),
    ("config-overrides", Reading::ConfigOverrides),
    ("failsafe", Reading::Failsafe),
    ("metrics", Reading::Metrics),
    ("targets", Reading::Targets),
    ("explain", Reading::Explain),
    ("summary", Reading::Summary),
    ("store", Reading::Store),
    ("events", Reading::Events),
    ("operations", Reading::Operations),
    ("backup", Reading::Backup),
    ("openapi.json", Reading::OpenApi),
    ("ui", Reading::Page),
];

impl Reading {
    pub fn named(segment: &str) -> Self {
        readings()
            .find(|(known, _)| *known == segment)
            .map_or(Self::Health, |(_, reading)| reading)
    }
}

/// `patroni` of `//patroni/x/y`; empty for `/`.
pub fn first_segment(path: &str) -> &str {
    path.trim_start_matches('/')
        .split('/')
        .next()
        .unwrap_or_default()
}
