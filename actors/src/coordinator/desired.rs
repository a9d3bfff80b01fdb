//! Passes changes of the kernel's desired state on to the components that maintain it.

use super::Coordinator;
use crate::mailbox;
use pgherd_kernel::Desired;
use pgherd_messages::pooler_keeper::TendPoolers;
use pgherd_messages::postgres_monitor::MonitorCommand;
use pgherd_messages::postgres_operator::{OperatorCommand, StandbyFeedback};
use pgherd_messages::responder::Responder;
use pgherd_types::{PoolerOrder, Timeline};
use std::collections::BTreeSet;
use std::mem::replace;

/// What was passed on last.
#[derive(Default)]
pub(super) struct Sent {
    forbids_primary: bool,
    replay_has_priority: bool,
    leads_standby_cluster: bool,
    in_store_recovery: bool,
    foreign_timelines_after: Option<Timeline>,
    sync_flag: Option<bool>,
    needs_checkpoint: bool,
    standby_feedback: Option<StandbyFeedback>,
    synchronized_standby_slots: Option<BTreeSet<String>>,
    poolers: PoolerOrder,
}

impl Coordinator {
    pub(super) fn maintain(&mut self, desired: Desired) {
        let Desired {
            addresses,
            suspends_postgres,
            forbids_primary,
            replay_has_priority,
            leads_standby_cluster,
            in_store_recovery,
            foreign_timelines_after: foreign_after,
            sync_flag,
            needs_checkpoint,
            standby_feedback,
            native_slot_sync,
            synchronized_standby_slots,
            poolers,
        } = desired;
        self.fence.suspend_postgres(suspends_postgres);
        self.addresses.order(addresses, self.kernel.settings().ttl);
        let was_forbidden = replace(&mut self.sent.forbids_primary, forbids_primary);
        if forbids_primary && !was_forbidden {
            self.operate(OperatorCommand::CloseDirectory(Responder::ignored()));
        }
        if replace(&mut self.sent.replay_has_priority, replay_has_priority) != replay_has_priority {
            let command = MonitorCommand::PrioritizeReplay(replay_has_priority);
            mailbox::send(&self.links.monitor, command);
        }
        self.await_standby_slots(synchronized_standby_slots);
        if replace(&mut self.sent.leads_standby_cluster, leads_standby_cluster)
            != leads_standby_cluster
        {
            self.operate(OperatorCommand::LeadStandbyCluster(leads_standby_cluster));
        }
        if replace(&mut self.sent.in_store_recovery, in_store_recovery) != in_store_recovery {
            self.operate(OperatorCommand::InStoreRecovery(in_store_recovery));
        }
        if replace(&mut self.sent.foreign_timelines_after, foreign_after) != foreign_after {
            self.operate(OperatorCommand::ForeignTimelinesAfter(foreign_after));
        }
        if replace(&mut self.sent.sync_flag, sync_flag) != sync_flag
            && let Some(is_on) = sync_flag
        {
            self.operate(OperatorCommand::SetSyncFlag(is_on));
        }
        if !replace(&mut self.sent.needs_checkpoint, needs_checkpoint) && needs_checkpoint {
            self.operate(OperatorCommand::CheckpointForRewind);
        }
        if let Some(rows) = standby_feedback {
            let before = self.sent.standby_feedback;
            let copies = native_slot_sync.unwrap_or(before.is_some_and(|it| it.copies));
            let feedback = StandbyFeedback { rows, copies };
            if self.sent.standby_feedback.replace(feedback) != Some(feedback) {
                self.operate(OperatorCommand::SetStandbyFeedback(feedback));
            }
        }
        if self.sent.poolers != poolers {
            mailbox::send(&self.links.poolers, TendPoolers(poolers.clone()));
            self.sent.poolers = poolers;
        }
    }

    /// The configuration files are regenerated at every start, so the parameter is sent again after
    /// a stop.
    fn await_standby_slots(&mut self, slots: Option<BTreeSet<String>>) {
        if self
            .kernel
            .postgres()
            .is_none_or(|it| it.running().is_none())
        {
            self.sent.synchronized_standby_slots = None;
        }
        let Some(slots) =
            slots.filter(|it| Some(it) != self.sent.synchronized_standby_slots.as_ref())
        else {
            return;
        };
        let names = Vec::from_iter(slots.iter().map(String::as_str)).join(", ");
        // PostgreSQL logs the change too, and most clusters have no logical consumer.
        log::debug!("setting synchronized_standby_slots to '{names}'");
        self.sent.synchronized_standby_slots = Some(slots.clone());
        self.operate(OperatorCommand::SetSynchronizedStandbySlots(slots));
    }
}
