//! The conditions of the actors that manage PostgreSQL.

use pgherd_conditions::{Kind, conditions};
use pgherd_types::Error;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

conditions! {
    /// The agent cannot write PostgreSQL's configuration files, so changes do not take effect.
    CONFIG_NOT_APPLIED {
        id: "postgres_config_not_applied",
        severity: Warning,
        remedy: "check the permissions and disk space of the configuration and state directories",
        delay_s: 10,
    }
    /// The agent cannot create, advance or drop any replication slot.
    SLOTS_NOT_UPDATED {
        id: "slots_not_updated",
        severity: Warning,
        remedy: "check PostgreSQL's log, and the permissions and disk space of the state directory",
    }
    /// Without a `backup` section, the agent cannot preserve or archive WAL that this member wrote as
    /// the primary. A recovery from the archive would stop at the gap.
    WAL_NOT_ARCHIVED {
        id: "wal_not_archived",
        severity: Warning,
        remedy: "repair archive_command",
        delay_s: 5,
    }
    /// The agent cannot set `synchronous_standby_names`, so commits may wait for the wrong standbys.
    SYNC_NOT_APPLIED {
        id: "sync_not_applied",
        severity: Warning,
        remedy: "check PostgreSQL's log, and that its configuration files are writable",
    }
}

/// Single orders fail when PostgreSQL stops or changes its role.
const FAILURE_GRACE: Duration = Duration::from_secs(10);
/// The kernel repeats a failed order sooner than this, unless the order has become obsolete.
const FAILURE_EXPIRY: Duration = Duration::from_secs(30);

/// Keeps a condition raised while the kernel repeats an order that keeps failing.
pub(crate) struct FailingOrders {
    kind: &'static Kind,
    /// The time of the first failure, and the task that clears the condition after the last one.
    failing: Option<(Instant, JoinHandle<()>)>,
}

impl FailingOrders {
    pub fn new(kind: &'static Kind) -> Self {
        Self {
            kind,
            failing: None,
        }
    }

    /// Call this after each order.
    pub fn record(&mut self, failure: Option<Error>) {
        let (kind, mut since) = (self.kind, Instant::now());
        if let Some((first, expiry)) = self.failing.take()
            && !expiry.is_finished()
        {
            expiry.abort();
            since = first;
        }
        match failure {
            None => return kind.clear(),
            Some(text) if since.elapsed() >= FAILURE_GRACE => kind.raise(text),
            Some(text) => log::info!("{text}"),
        }
        let expiry = tokio::spawn(async move {
            sleep(FAILURE_EXPIRY).await;
            kind.clear();
        });
        self.failing = Some((since, expiry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_repeated_failures_are_a_condition_until_the_orders_end() {
        let is_active = || {
            pgherd_conditions::active()
                .iter()
                .any(|it| it.id == SYNC_NOT_APPLIED.id)
        };
        let mut orders = FailingOrders::new(&SYNC_NOT_APPLIED);
        for _ in 0..2 {
            orders.record(Some("failed".into()));
            sleep(FAILURE_GRACE).await;
            assert!(!is_active());
            orders.record(Some("failed".into()));
            assert!(is_active());
            sleep(FAILURE_EXPIRY * 2).await;
            assert!(!is_active());
        }
    }
}
