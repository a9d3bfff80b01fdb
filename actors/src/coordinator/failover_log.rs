//! Logs the loss of the leader, the promotion and the failover summary, and stores the summary in
//! the DCS.
//!
//! The write is not a kernel command, because no decision depends on it or waits for it.

use super::Coordinator;
use actix::prelude::*;
use log::Level;
use pgherd_kernel::Reason;
use pgherd_messages::dcs_watcher::DcsCommand;
use pgherd_types::{
    DcsWrite, FAILOVERS_MAX, FailoverSummary, Instant, LeaderLoss, NodeStatus, Timeline, WalLoss,
};

#[derive(Default)]
pub(super) struct FailoverLog {
    /// The timeline of the last promotion that was started but has not been seen to succeed.
    promoting: Option<Timeline>,
    /// The last attempt to store a summary, and the time before which there is no other one.
    attempt: Option<(FailoverSummary, Instant)>,
}

impl FailoverLog {
    pub fn published(&mut self, reason: &Reason, last: &NodeStatus, status: &NodeStatus) {
        for (level, text) in self.lines(reason, last, status) {
            log::log!(level, "{text}");
        }
    }

    fn lines(
        &mut self,
        reason: &Reason,
        last: &NodeStatus,
        status: &NodeStatus,
    ) -> Vec<(Level, String)> {
        let mut lines = Vec::new();
        if last.leader_loss != status.leader_loss {
            lines.extend(status.leader_loss.as_ref().map(loss_line));
        }
        if let Reason::PromotedByLock { timeline } = reason {
            self.promoting = Some(*timeline);
        }
        let server = status.serving();
        let primary_on = server
            .filter(|it| !it.in_recovery)
            .and_then(|it| it.timeline);
        if let Some(timeline) = self.promoting.take_if(|it| primary_on == Some(*it)) {
            // Patroni's wording, which monitoring tools match.
            let text = "promoted self to leader by acquiring session lock";
            lines.push((Level::Info, format!("{text}, to timeline {timeline}")));
        }
        lines.extend(status.failovers_since(last).map(|summary| {
            let is_routine = summary.cause.is_planned() && summary.wal_loss != WalLoss::Certain;
            let level = if is_routine { Level::Info } else { Level::Warn };
            (level, summary.to_string())
        }));
        lines
    }
}

fn loss_line(
    LeaderLoss {
        leader,
        cause,
        stall,
        ..
    }: &LeaderLoss,
) -> (Level, String) {
    let text = cause.text();
    if cause.is_planned() {
        let line = format!("{leader} has released the leader lock: {text}");
        (Level::Info, line)
    } else {
        let stall = stall
            .map(|it| format!("; {}", it.warning()))
            .unwrap_or_default();
        (
            Level::Warn,
            format!("the leader {leader} was lost: {text}{stall}"),
        )
    }
}

impl Coordinator {
    /// Repeats the write until a read shows the summary, or this node is no longer the leader.
    pub(super) fn store_failover_summary(&mut self, now: Instant, ctx: &mut Context<Self>) {
        let status = self.status.load();
        let Some(summary) = status.unstored_failover() else {
            return;
        };
        let attempt = self.failover_log.attempt.as_ref();
        let is_recent = attempt.is_some_and(|(last, until)| last == summary && now < *until);
        if is_recent || status.dcs_lost_since.is_some() {
            return;
        }
        let deadline = self.deadline(now);
        let again_at = deadline + status.settings.loop_wait;
        self.failover_log.attempt = Some((summary.clone(), again_at));
        let mut summaries: Vec<_> = status.failovers().cloned().collect();
        summaries.drain(..summaries.len().saturating_sub(FAILOVERS_MAX));
        let request = move |call| DcsCommand::WriteKey(DcsWrite::FailoverHistory(summaries), call);
        self.ask(request, deadline, ctx, |coordinator, result, _| {
            if let Err(cause) = result {
                let store = &coordinator.kernel.me().store;
                log::warn!("could not store the failover summary in {store}: {cause}; retrying");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{
        DataDirectory, FailoverCause, PostgresState, RunningServer, Server, WallTime,
    };
    use std::sync::Arc;

    #[test]
    fn only_an_unplanned_loss_is_a_warning() {
        let level = |cause| {
            let leader = "a".into();
            let noticed_at = Instant::default();
            loss_line(&LeaderLoss {
                leader,
                cause,
                noticed_at,
                stall: None,
            })
            .0
        };
        assert_eq!(level(FailoverCause::Switchover), Level::Info);
        assert_eq!(level(FailoverCause::LeaseExpired), Level::Warn);
    }

    #[test]
    fn a_promotion_is_logged_once_it_has_succeeded() {
        let status = |in_recovery, timeline| NodeStatus {
            postgres: Some(Arc::new(PostgresState {
                observed_at: Instant::default(),
                wall: WallTime(0),
                data: DataDirectory::Empty,
                server: Server::Running(RunningServer {
                    in_recovery,
                    timeline: Some(Timeline(timeline)),
                    ..RunningServer::default()
                }),
                progress: None,
                start_trouble: None,
                responsive_sources: Default::default(),
                wal_padding: None,
                crashed_with_local_commits: false,
                active_at: None,
            })),
            ..NodeStatus::default()
        };
        let (standby, primary) = (status(true, 1), status(false, 2));
        let timeline = Timeline(2);
        let (promote, other) = (Reason::PromotedByLock { timeline }, Reason::NothingKnown);
        let mut log = FailoverLog::default();
        assert_eq!(log.lines(&promote, &standby, &standby), []);
        assert_eq!(log.lines(&other, &standby, &standby), []);
        let line = "promoted self to leader by acquiring session lock, to timeline 2";
        assert_eq!(
            log.lines(&other, &standby, &primary),
            [(Level::Info, line.to_owned())]
        );
        assert_eq!(log.lines(&other, &primary, &primary), []);
    }
}
