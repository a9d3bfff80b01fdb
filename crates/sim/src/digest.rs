//! A fingerprint of every decision in a run. A refactoring of the kernel must leave it unchanged.
//!
//! It covers who decided what, when and for which reason id. Message texts and the names of Rust
//! types are left out, so that rewording and renaming do not affect it.

use crate::operations::workload::Work;
use pgherd_kernel::{Command, Ready};
use pgherd_types::early::{ContactMember, PollMembers, RequestFencingVotes};
use pgherd_types::{
    DcsWrite, FenceOrder, Instant, NodeRequestResult, Operation, OperationTask, PeerTarget,
    StatusKey, StopMode, SyncWrite, Upstream,
};

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// A variant of FNV-1a over 64-bit words. The standard library's hashers may change between
/// releases.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Digest(pub u64);

impl Default for Digest {
    fn default() -> Self {
        Self(FNV_OFFSET_BASIS)
    }
}

impl Digest {
    /// Adds one step of node `n`.
    pub fn add(&mut self, n: usize, now: Instant, ready: &Ready) {
        self.number(n as u64);
        self.time(now);
        self.text(ready.status.reason.id());
        self.time(ready.step_again_at);
        self.flag(ready.status.commits_wait);
        ready.commands.iter().for_each(|it| self.command(it));
        if let FenceOrder::Armed {
            stop_at, kill_at, ..
        } = ready.fence
        {
            self.time(stop_at);
            self.time(kill_at);
        }
    }

    fn command(&mut self, command: &Command) {
        match command {
            Command::RunTask(OperationTask::CheckRestore(..)) => self.text("check restore"),
            Command::RunTask(OperationTask::Rotation(_)) => self.text("rotation"),
            Command::RunTask(OperationTask::Upgrade(task)) => {
                self.number(Work::of_task(task) as u64)
            }
            Command::RenewLease { prove_leader } => {
                self.text("renew");
                self.flag(*prove_leader);
            }
            Command::MoveLease { prove_leader, .. } => {
                self.text("move");
                self.flag(*prove_leader);
            }
            Command::ReadLeaderLease(_) => self.text("read lease"),
            Command::AcquireLock { .. } => self.text("acquire"),
            Command::ReleaseLock { status, .. } => {
                self.text("release");
                status.iter().for_each(|status| self.status(status));
            }
            Command::Write(write) | Command::ConfigureAndRegister(write) => self.write(write),
            Command::RepairConfig => self.text("repair"),
            Command::StartOperation {
                id,
                operation,
                fence,
            } => {
                self.number(id.0);
                self.operation(operation);
                fence.iter().for_each(|until| self.time(*until));
            }
            // The deadline is that of the fence order.
            Command::ExtendFence(_) => {}
            Command::CancelOperation(id) => {
                self.text("cancel");
                self.number(id.0);
            }
            Command::ObservePostgres => self.text("observe"),
            Command::QueryStandby { member, .. } => self.text(member.as_str()),
            Command::QuerySites { .. } => self.text("query sites"),
            Command::Checkpoint => self.text("checkpoint"),
            Command::Reconnect => self.text("reconnect"),
            Command::AlignSync { round, .. } => {
                self.text("sync");
                self.number(*round);
            }
            Command::AlignSlots { round, target, .. } => {
                self.number(*round);
                self.number(target.changes.len() as u64);
            }
            Command::ProbePeers { round, peers, .. }
            | Command::PollMembers(PollMembers {
                round,
                members: peers,
                ..
            }) => self.probe(*round, peers),
            Command::RequestFailsafeAcks { round, members, .. } => {
                self.number(*round);
                members.keys().for_each(|name| self.text(name.as_str()));
            }
            Command::ContactMember(ContactMember { member, .. }) => self.text(member.as_str()),
            Command::RequestFencingVotes(RequestFencingVotes { round, voters, .. }) => {
                self.text("votes");
                self.probe(*round, voters);
            }
            Command::TakeOver(takeover) => {
                self.text("take over");
                self.sync(&takeover.sync);
            }
            Command::RevokeVotes { write, .. } => self.sync(write),
            Command::Respond(_, result) => self.flag(*result == NodeRequestResult::Done),
            Command::Exit(_) => self.text("exit"),
        }
    }

    fn operation(&mut self, operation: &Operation) {
        self.text(operation.name());
        match operation {
            Operation::PointInTime(step) => self.text(&format!("{step:?}")),
            Operation::Upgrade(step) => self.number(Work::of_step(step) as u64),
            Operation::Clone { from, replace, .. } => {
                self.upstream(from);
                self.flag(*replace);
            }
            Operation::Rewind { from }
            | Operation::CompareWal { from, .. }
            | Operation::CopySlots { from, .. }
            | Operation::CheckSlotCopy { from, .. } => self.upstream(from),
            Operation::StartReplica { upstream } | Operation::Follow { upstream } => {
                upstream.iter().for_each(|from| self.upstream(from));
            }
            Operation::Promote {
                timeline, min_lsn, ..
            } => {
                self.number(timeline.0.into());
                self.number(min_lsn.0);
            }
            Operation::Stop { mode } => self.flag(*mode == StopMode::Fast),
            Operation::Bootstrap
            | Operation::Restore
            | Operation::StartPrimary
            | Operation::PrePromote => {}
        }
    }

    fn write(&mut self, write: &DcsWrite) {
        self.text(write.key());
        match write {
            DcsWrite::Member(doc) => {
                self.text(&doc.state);
                self.text(doc.role.map_or("", |role| role.as_str()));
                self.number(doc.xlog_location.unwrap_or_default().0);
                self.number(doc.timeline.map_or(0, |timeline| timeline.0.into()));
                self.flag(doc.trouble.is_some());
                self.flag(doc.ineligible.is_some());
                self.flag(doc.pending_restart);
                self.flag(doc.poolers.is_some());
            }
            DcsWrite::Status(status) => self.status(status),
            DcsWrite::Sync(write) => self.sync(write),
            DcsWrite::History(rows) => self.number(rows.len() as u64),
            DcsWrite::ReserveTimeline { timeline, .. } => self.number(timeline.0.into()),
            _ => {}
        }
    }

    fn status(&mut self, status: &StatusKey) {
        self.number(status.optime.0);
    }

    fn sync(&mut self, write: &SyncWrite) {
        self.text(write.leader.as_str());
        self.number(write.quorum.into());
        write
            .standbys
            .iter()
            .for_each(|name| self.text(name.as_str()));
    }

    fn probe(&mut self, round: u64, peers: &[PeerTarget]) {
        self.number(round);
        for peer in peers {
            self.text(peer.name.as_str());
            self.number(peer.timeout_ms);
        }
    }

    fn upstream(&mut self, upstream: &Upstream) {
        self.text(upstream.member.as_str());
    }

    fn time(&mut self, at: Instant) {
        self.number(at.as_millis());
    }

    fn flag(&mut self, flag: bool) {
        self.number(flag.into());
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        text.bytes().for_each(|byte| self.number(byte.into()));
    }

    /// The rotation carries the high bits of a word into later multiplications.
    fn number(&mut self, number: u64) {
        self.0 = (self.0.rotate_left(5) ^ number).wrapping_mul(FNV_PRIME);
    }
}
