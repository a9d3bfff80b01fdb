//! Executes operator commands. Each is checked against facts that were collected after it arrived.

use super::Running;
use super::round::Round;
use crate::etcd::admin::is_postponed;
use crate::message::Command;
use pgherd_membership::{Action, StoreStatus, check_recovery, check_removal, check_restart};
use pgherd_types::Result;
use std::time::Duration;
use tokio::sync::oneshot;

/// etcd rejects a removal for 5 s after any member has connected.
const POSTPONED_ATTEMPTS: u32 = 10;
/// A member fails its health check for a moment when it restarts or etcd changes its leader.
const HEALTH_CHECKS_MAX: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Running {
    pub(super) async fn command(
        &mut self,
        command: Command,
        responder: oneshot::Sender<Result<()>>,
    ) {
        self.state.etcd.forget_binary_version();
        let is_recovery = matches!(command, Command::Recover(_));
        for attempt in 1.. {
            if !is_recovery {
                self.unresponsive.forget();
            }
            let mut round = self.observe().await;
            // The operator has been told that the command failed.
            if responder.is_closed() {
                return;
            }
            if is_recovery || attempt >= HEALTH_CHECKS_MAX || self.is_healthy(&round) {
                let result = self.try_command(&command, &mut round).await;
                if attempt >= POSTPONED_ATTEMPTS || !result.as_ref().is_err_and(is_postponed) {
                    self.publish(&round, Some(&Action::Idle), None).await;
                    let _ = responder.send(result);
                    return;
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn is_healthy(&self, round: &Round) -> bool {
        let mut members = self.state.saved.members.iter();
        members.all(|member| round.facts.is_healthy(member.id))
    }

    async fn try_command(&mut self, command: &Command, round: &mut Round) -> Result<()> {
        match command {
            Command::Keys(_) | Command::RecoverFrom(_) | Command::NewKey | Command::Deliver(_) => {}
            Command::CheckRestart => {
                if round.facts.local().is_some_and(|it| it.has_quorum) {
                    check_restart(&round.facts)?;
                }
            }
            Command::Restart => {
                check_restart(&round.facts)?;
                log::info!("restarting etcd as requested");
                self.stop_etcd(round).await?;
                // The requester waits until this member is healthy again.
                round.facts.probes.retain(|probe| !probe.is_local);
            }
            Command::Remove(target) => {
                let id = check_removal(&round.facts, target)?;
                self.remove(id, round).await?;
                self.state.saved.members.retain(|member| member.id != id);
            }
            Command::Recover(keys) => {
                check_recovery(&round.facts)?;
                let ttl = keys.settings().ttl;
                log::warn!(
                    "recovering the store as requested; a new store will be created after {} s, \
                     when the leases of the old one have expired",
                    ttl.as_secs()
                );
                self.state.planner.recover(&round.facts, ttl);
                self.state.recovered_keys = keys.clone();
            }
        }
        Ok(())
    }

    /// In maintenance mode the leader lock stays in place, and so does the store that holds it.
    pub(super) async fn shut_down(&mut self, is_paused: Option<bool>) {
        if !self.state.etcd.is_running() {
            return;
        }
        // Observing can take seconds, and an agent that is restarted must renew its lease soon.
        let round = match is_paused {
            Some(true) => None,
            _ => Some(self.observe().await),
        };
        let is_paused = is_paused.unwrap_or_else(|| self.state.keys.settings().pause);
        let Some(round) = round.filter(|_| !is_paused) else {
            return log::info!("maintenance mode is on, so etcd is left running");
        };
        let status = StoreStatus::new(&round.facts, &self.state.saved.members, None, None);
        let is_needed = round.facts.local().is_some_and(|local| local.has_quorum);
        if is_needed && status.failures_tolerated == 0 && status.voters() > 1 {
            log::warn!("the store loses its quorum, because too few of its members remain");
        }
        if let Err(cause) = self.stop_etcd(&round).await {
            log::warn!("could not stop etcd: {cause}");
        }
    }
}
