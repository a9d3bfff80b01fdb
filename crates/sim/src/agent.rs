//! The coordinator's turn and what it drives: the timer, the fence thread, health checks and peer
//! probes. As in production, a turn steps the kernel and executes the result.

use crate::dcs::Kind;
use crate::early::EarlyQuery;
use crate::mutants::InjectedBug;
use crate::network::End;
use crate::node::{Agent, Op, PeerAccess, Round};
use crate::operations::workload::Moment;
use crate::postgres::{Postgres, Proc};
use crate::world::{Ev, World};
use pgherd_kernel::simulation::{margin_ms, slow_network};
use pgherd_kernel::{
    Command, LeaseView, Observation, ProbePurpose, Quiescent, Ready, Reason, Records, Startup,
    Unmanaged,
};
use pgherd_types::early::{ContactMember, PollMembers, RequestFencingVotes};
use pgherd_types::{
    AddressClaim, DcsError, DcsWrite, FenceOrder, Instant, NodeRequestResult, Now, Operation,
    OperationId, OperationTask, PeerReport, PeerResponse, PeerStatus, PeerTarget, Progress,
    RevisionGuard, RunningServer, Server, Settings, Silence, SlowNetwork, StatusKey, WallTime,
};
use std::mem::discriminant;
use std::sync::Arc;

/// How long the agent prevents a manual start of PostgreSQL after releasing the leader lock.
const START_BLOCKED_MS: u64 = 10_000;
/// Delay between a reconnect request and the standby's connection attempt.
const RECONNECT_DELAY_MS: u64 = 20;

/// Duration of the search for the end of WAL on a former primary. A health check reports the result
/// immediately afterwards.
const WAL_END_SEARCH_MS: u64 = 20;
/// The monitor's interval while PostgreSQL rejects its connection or is unresponsive.
const HEALTH_CHECK_RETRY_MS: u64 = 1_000;

/// A peer's response to a status probe.
#[derive(Debug)]
pub enum ProbeResponse {
    /// The status, and the age of the peer's last health check in milliseconds.
    Status(PeerStatus, u64),
    /// The agent responds, but its server is not running.
    NoPosition,
    /// The response was rejected for this reason.
    Unusable(String),
}

impl World {
    pub fn clocks(&self, n: usize) -> Now {
        Now {
            mono: self.local(n),
            wall: WallTime(1_700_000_000_000 + self.now as i64),
        }
    }

    /// Starts the agent. It adopts or fences PostgreSQL before its first DCS call.
    pub fn agent_start(&mut self, n: usize) {
        let local = self.local(n);
        let node = &mut self.nodes[n];
        if !node.up || node.agent.is_some() || node.down > 0 {
            return;
        }
        node.inc += 1;
        node.paused_until = 0;
        let inc = node.inc;
        let valid = node
            .recorded
            .is_some_and(|grant| local < LeaseView::default().stop_at(&grant));
        if !valid {
            node.recorded = None;
        }
        let promotes = std::mem::take(&mut node.recorded_promotion) && node.pg.alive();
        let keeps_running = node.recorded_pause || node.recorded_unmanaged;
        if !valid && !keeps_running {
            node.address = AddressClaim::Absent;
        }
        if promotes || node.pg.may_be_writable() && !valid && !keeps_running {
            self.trace
                .count("happened:fenced before the first DCS call");
            if promotes {
                self.trace
                    .count("happened:promotion aborted after an agent restart");
            }
            let took = self.kill_time();
            self.pg_kill(n, took);
            self.push(self.now + took + 5, Ev::AgentReady { n, inc });
        } else {
            self.push(self.now + 50, Ev::AgentReady { n, inc });
        }
    }

    /// Starts the control loop once startup fencing is complete.
    pub fn agent_ready(&mut self, n: usize) {
        self.recover_upgrade_record(n);
        let local = self.local(n);
        let random = self.rng.bits();
        let node = &mut self.nodes[n];
        let dies = node.pg.kill_queued;
        let keeps_running = node.recorded_pause || node.recorded_unmanaged;
        if dies || node.recorded.is_none() && node.pg.may_be_writable() && !keeps_running {
            let inc = node.inc;
            // Wait until the server has been fenced.
            return self.push(self.now + 10, Ev::AgentReady { n, inc });
        }
        let startup = Startup {
            me: node.me.clone(),
            settings: Settings {
                pause: false,
                ..self.setup.settings.clone()
            },
            poolers: self.setup.pooler_settings(),
            records: Records {
                leader_grant: node.recorded,
                paused: node.recorded_pause,
                protected: node.recorded_protected,
                continues_without_standby: node.recorded_waiver,
                unmanaged: node.recorded_unmanaged.then_some(Unmanaged::Ever),
                fencing_vote: node.recorded_fencing_vote.clone(),
                failsafe_acks: node.recorded_failsafe_acks.clone(),
                dcs_progress: node.recorded_dcs_progress.clone(),
                known_cluster: (node.recorded_cluster.clone())
                    .filter(|_| self.setup.injected != Some(InjectedBug::ClusterNotRemembered)),
            },
            watchdog_failed: node.watchdog_unusable_until > self.now,
            random,
        };
        self.checks.evidence[n].agent_started(&startup.settings, local);
        let agent = Box::new(Agent::new(startup, local));
        node.agent = Some(agent);
        (node.disturbed_at, node.reachable_since) = (self.now, self.now);
        self.trace
            .line(self.now, || format!("n{}    agent started", n + 1));
        let inc = node.inc;
        self.turn(n, None);
        let every = self.ms(self.setup.settings.loop_wait);
        let phase = self.rng.below(every);
        self.push(self.now + 3, Ev::Observe { n, inc });
        self.push(self.now + phase, Ev::PollTick { n, inc });
        self.push(self.now + 1, Ev::ReadTick { n, inc });
    }

    pub fn turn(&mut self, n: usize, mut fact: Option<Observation>) {
        let now = self.clocks(n);
        if let Some(fact) = &fact {
            self.note_evidence(n, fact);
        }
        self.forget_sync_key(n, fact.as_mut());
        self.forget_published_positions(n, fact.as_mut());
        let settings = self.changed_settings(n, fact.as_ref());
        if let Some(settings) = &settings {
            self.checks.evidence[n].settings_changed(settings);
        }
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        let was_slow = slow_network(agent.kernel.view(), now.mono).cloned();
        let known_fence = agent.kernel.evidence(now.mono).fence;
        let observations = fact.into_iter().chain(settings.map(Observation::Settings));
        let ready = agent.kernel.step(observations, now);
        agent.native_slot_sync = ready.desired.native_slot_sync == Some(true);
        agent.replay_has_priority = ready.desired.replay_has_priority;
        let is_slow = slow_network(agent.kernel.view(), now.mono).cloned();
        let fence_evidence = agent.kernel.evidence(now.mono).fence;
        if let Some((evidence, _)) = fence_evidence.filter(|_| fence_evidence != known_fence) {
            self.trace.count(&format!("fence:{}", evidence.as_str()));
        }
        if was_slow != is_slow {
            self.note_network(n, is_slow);
        }
        self.turns += 1;
        self.digest.add(n, now.mono, &ready);
        let Ready {
            persist,
            fence,
            desired,
            status,
            step_again_at,
            commands,
        } = ready;
        self.persist(n, persist);
        self.nodes[n].fence = fence;
        self.pg_set_suspended(n, desired.suspends_postgres);
        self.nodes[n].claim_address(desired.addresses.primary, now.mono);
        // An injected bug must be detected by the simulator's own checkers.
        if let Some(breach) = status.breach.filter(|_| self.setup.injected.is_none()) {
            self.fail(format!(
                "n{}: kernel invariant {} violated: {}",
                n + 1,
                breach.id,
                breach.what
            ));
        }
        self.note_reason(n, status.reason);
        self.set_standby_flag(n, desired.sync_flag);
        self.publish_awaited_slots(n, desired.synchronized_standby_slots);
        self.update_pooler(n, desired.poolers);
        self.fence_alarm(n);
        if desired.forbids_primary {
            self.prevent_manual_primary(n);
        }
        self.set_alarm(n, step_again_at);
        for command in commands {
            self.execute(n, command);
        }
        self.schedule_termination(n);
        self.probe_dcs(n);
    }

    fn persist(&mut self, n: usize, records: Records) {
        let node = &mut self.nodes[n];
        node.recorded = records.leader_grant;
        node.recorded_pause = records.paused;
        node.recorded_protected = records.protected;
        node.recorded_waiver = records.continues_without_standby;
        node.recorded_unmanaged = records.unmanaged.is_some();
        node.recorded_fencing_vote = records.fencing_vote;
        node.recorded_failsafe_acks = records.failsafe_acks;
        node.recorded_dcs_progress = records.dcs_progress;
        node.recorded_cluster = records.known_cluster;
    }

    /// The reason for the last decision of node `n`, for the message of a violation.
    pub fn describe_decision(&self, n: usize) -> String {
        let reason = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|it| it.reason.as_ref());
        reason.map_or_else(|| "no agent".to_owned(), |it| format!("{it:?}"))
    }

    fn note_network(&mut self, n: usize, slow: Option<SlowNetwork>) {
        self.trace.count("happened:slow network state changed");
        self.trace.line(self.now, || match slow {
            Some(slow) => format!("n{}    {}", n + 1, slow.warning()),
            None => format!("n{}    network is no longer slow", n + 1),
        });
    }

    fn note_reason(&mut self, n: usize, reason: Reason) {
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        if agent.reason.as_ref().map(discriminant) == Some(discriminant(&reason)) {
            return;
        }
        let (id, store) = (reason.id(), &agent.kernel.me().store);
        self.trace.count(&format!("reason:{id}"));
        self.trace.line(self.now, || {
            format!("n{}    {id}: {}", n + 1, reason.message(store))
        });
        agent.reason = Some(reason);
    }

    fn set_alarm(&mut self, n: usize, local: Instant) {
        let at = self.nodes[n].clock.when(local).max(self.now + 1);
        let inc = self.nodes[n].inc;
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        agent.alarm_at = at;
        if at < agent.alarm_queued {
            agent.alarm_queued = at;
            self.push(at, Ev::Alarm { n, inc });
        }
    }

    /// Handles a queued timer event. The deadline may have moved since the event was queued.
    pub fn alarm(&mut self, n: usize) {
        let (now, inc) = (self.now, self.nodes[n].inc);
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        if agent.alarm_queued > now {
            // This event is stale: the timer has been queued again for a later time.
            return;
        }
        if agent.alarm_at > now {
            agent.alarm_queued = agent.alarm_at;
            let at = agent.alarm_at;
            return self.push(at, Ev::Alarm { n, inc });
        }
        agent.alarm_queued = u64::MAX;
        self.turn(n, None);
    }

    fn execute(&mut self, n: usize, command: Command) {
        let (now, inc) = (self.now, self.nodes[n].inc);
        match command {
            Command::RunTask(OperationTask::CheckRestore(id, target)) => {
                self.check_restore(n, id, &target)
            }
            Command::RunTask(OperationTask::Rotation(_)) => {
                unreachable!("the simulator has no secrets")
            }
            Command::RunTask(OperationTask::Upgrade(task)) => self.begin_upgrade_task(n, task),
            Command::RenewLease { prove_leader } => self.call(n, Kind::Renew(prove_leader)),
            Command::MoveLease { prove_leader, ttl } => {
                self.call(n, Kind::Move(prove_leader, self.ms(ttl)))
            }
            Command::ReadLeaderLease(lease) => self.call(n, Kind::ReadLease(lease)),
            Command::AcquireLock { sync, .. } => self.acquire(n, sync),
            Command::ReleaseLock {
                status,
                block_start,
            } => self.release_key(n, status, block_start),
            Command::Write(write) | Command::ConfigureAndRegister(write) => {
                if matches!(write, DcsWrite::ChangeSystem(_)) {
                    self.reach(Moment::SystemChangeSent, Some(n));
                }
                self.call(n, Kind::Write(Arc::new(write)))
            }
            Command::RepairConfig => {
                self.call(n, Kind::Write(Arc::new(DcsWrite::Config("{}".to_owned()))))
            }
            Command::StartOperation {
                id,
                operation,
                fence,
            } => self.start_operation(n, id, operation, fence),
            Command::ExtendFence(until) => self.op_extend(n, until),
            Command::CancelOperation(id) => self.cancel_operation(n, id),
            Command::ObservePostgres => {
                let took = self.rng.range(2, 10);
                self.push(now + took, Ev::Observe { n, inc });
            }
            Command::QueryStandby {
                member,
                sent_at,
                timeout,
                ..
            } => self.query_standby(n, member, sent_at, timeout),
            Command::QuerySites { query, sent_at } => self.query_sites(n, &query, sent_at),
            Command::Checkpoint => self.run_checkpoint(n),
            Command::Reconnect => self.schedule_connect(n, RECONNECT_DELAY_MS),
            Command::AlignSync {
                round,
                apply,
                fence,
            } => self.order_sync(n, round, apply, fence),
            Command::AlignSlots { round, target, .. } => {
                let (took, target) = (self.rng.range(2, 30), Box::new(target));
                self.push(
                    now + took,
                    Ev::Slots {
                        n,
                        inc,
                        round,
                        target,
                    },
                );
            }
            Command::ProbePeers {
                round,
                peers,
                purpose,
            } => {
                if purpose == ProbePurpose::Identity {
                    self.trace.count("happened:standby connections verified");
                }
                self.probe(n, round, &peers);
            }
            Command::RequestFailsafeAcks {
                round,
                members,
                slots,
                timeout,
            } => self.request_failsafe_acks(n, round, &members, slots, timeout),
            Command::ContactMember(ContactMember { member, .. }) => self.contact_member(n, member),
            Command::PollMembers(PollMembers {
                round,
                leader,
                members,
            }) => self.start_early_round(n, round, &members, &EarlyQuery::Reach(leader)),
            Command::RequestFencingVotes(RequestFencingVotes {
                round,
                revision,
                leader,
                voters,
            }) => {
                self.trace.count("happened:fencing votes requested");
                let query = EarlyQuery::FencingVote { revision, leader };
                self.start_early_round(n, round, &voters, &query);
            }
            Command::TakeOver(takeover) => {
                self.note_election_position(n);
                self.call(n, Kind::TakeOver(takeover));
            }
            Command::RevokeVotes { write, .. } => {
                self.trace.count("happened:fencing vote withdrawn");
                self.call(n, Kind::RevokeVote(write));
            }
            Command::Respond(_, NodeRequestResult::Done) => self.trace.count("request:done"),
            Command::Respond(..) => self.trace.count("request:not done"),
            Command::Exit(_) => self.exit_cleanly(n),
        }
    }

    fn start_operation(
        &mut self,
        n: usize,
        id: OperationId,
        operation: Operation,
        fence: Option<Instant>,
    ) {
        let (now, inc) = (self.now, self.nodes[n].inc);
        self.trace
            .detail(now, || format!("n{} start {operation:?}", n + 1));
        self.check_upstream_is_not_deposed(n, &operation);
        let random = self.rng.bits();
        let slow = self.nodes[n].operator_slow;
        let late = if slow > 0 { self.rng.below(slow) } else { 0 };
        let took = self.rng.range(1, 15) + late.min(self.setup.heal_at.saturating_sub(now));
        if let Some(agent) = self.nodes[n].agent.as_mut() {
            agent.kernel.reseed(random);
            agent.op = Some(Op {
                id,
                operation,
                fence,
                begins_at: now + took,
                begun: false,
                cancelled: false,
                awaits_restart: false,
            });
        }
        self.push(now + took, Ev::OpBegin { n, inc, id: id.0 });
    }

    fn cancel_operation(&mut self, n: usize, id: OperationId) {
        let (now, inc) = (self.now, self.nodes[n].inc);
        // The operator actor has one mailbox, so it handles the cancellation after the
        // command.
        let begins_at = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|a| a.op.as_ref())
            .map_or(0, |op| op.begins_at);
        self.push(begins_at.max(now) + 2, Ev::OpCancel { n, inc, id: id.0 });
    }

    fn exit_cleanly(&mut self, n: usize) {
        let now = self.now;
        self.trace
            .line(now, || format!("n{}    agent exited cleanly", n + 1));
        self.trace.count("happened:agent exited cleanly");
        self.note_clean_exit(n);
        self.nodes[n].fence = FenceOrder::Disarmed;
        if !self.nodes[n].recorded_pause {
            // In maintenance mode the record is kept, so that the next agent reuses the
            // lease.
            self.nodes[n].recorded = None;
        }
        self.agent_exit(n);
        // The restart has no effect while a fault keeps the agent down.
        self.push(now + 1000, Ev::AgentStart { n });
    }

    /// Releases the leader lock, unless a manually started server could accept writes.
    fn release_key(&mut self, n: usize, status: Option<StatusKey>, block_start: Option<Quiescent>) {
        if status.as_ref().is_none_or(|it| it.ended_on.is_none()) {
            let local = self.local(n);
            self.checks.evidence[n].term_failed(local);
        }
        if block_start == Some(Quiescent::Stopped) && self.nodes[n].pg.alive() {
            self.trace
                .count("happened:release refused after a manual start");
            let (inc, cause) = (
                self.nodes[n].inc,
                DcsError::Denied("PostgreSQL was started manually".into()),
            );
            self.push(self.now + 2, Ev::Observe { n, inc });
            return self.push(
                self.now + 1,
                Ev::Turn {
                    n,
                    inc,
                    fact: Box::new(Observation::ReleaseRefused(cause)),
                },
            );
        }
        if block_start.is_some() {
            self.prevent_manual_primary(n);
        }
        self.call(n, Kind::Release(status));
    }

    /// Makes a manual start of PostgreSQL fail or come up as a standby.
    fn prevent_manual_primary(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        match node.pg.proc {
            Proc::Stopped if node.start_blocked_until <= self.now => {
                node.start_blocked_until = self.now + START_BLOCKED_MS
            }
            Proc::Archiving => {
                if let Some(data) = node.pg.data.as_mut() {
                    data.held_back = true;
                }
            }
            _ => {}
        }
    }

    /// Requests the leader lock, provided that the `sync` key has not changed since the election.
    fn acquire(&mut self, n: usize, sync: RevisionGuard) {
        self.note_election_position(n);

        let blind = self.setup.injected == Some(InjectedBug::BlindToSyncKey);
        let guard = if blind {
            RevisionGuard::Unguarded
        } else {
            sync
        };
        self.call(n, Kind::Acquire(guard));
    }

    /// Terminates the agent. The guard process continues to enforce the last fence order.
    pub fn agent_exit(&mut self, n: usize) {
        self.interrupt_upgrade_work(n);
        let node = &mut self.nodes[n];
        if let Some(agent) = node.agent.take() {
            // A running clone or initdb dies with the agent, and its staging directory is not
            // swapped in.
            drop(agent);
            node.inc += 1;
        }
        // An operator does not complete a manual restart while the agent is down.
        node.manual_restart = false;
        node.disturbed_at = self.now;
    }

    /// Runs a health check.
    pub fn observe(&mut self, n: usize) {
        let now = self.clocks(n);
        let node = &mut self.nodes[n];
        let stalled = node.pg.stalled_until > self.now || node.pg.logins_hang(self.now);
        let (searches, inc) = (node.pg.lacks_wal_end(), node.inc);
        let mut state = node.pg.observe(now.mono, now.wall, stalled);
        let operation = node.agent.as_ref().and_then(|agent| agent.op.as_ref());
        if operation.is_some_and(|op| op.begun && matches!(op.operation, Operation::Clone { .. })) {
            state.progress = Some(Progress {
                done_bytes: 0,
                total_bytes: None,
                streamed_wal: None,
            });
        }
        if node.pg.refuses_until > self.now
            && !node.pg.is_warm
            && let Server::Running(running) = state.server
        {
            state.server = Postgres::without_login(running);
            self.retry_health_check(n);
        }
        if let Server::Running(running) = &mut state.server {
            running.forked_at = self.forked_at(n);
            if self.setup.follows_standbys() {
                self.find_lost_standbys(n);
                let (names, pg) = (self.names(), &self.nodes[n].pg);
                (running.walsenders, running.sync) = pg.seen_sync(&names, self.now);
                running.slots = pg.seen_slots(&names);
                running.sync.flag = self.seen_sync_flag(n);
                self.report_blocked_standbys(running);
            }
        }
        if self.nodes[n].pg.is_warm
            && let Server::Running(running) = state.server
        {
            state.server = match self.setup.injected {
                Some(InjectedBug::HotStandbyRequired) => Server::Starting,
                _ => Server::WarmStandby(RunningServer {
                    slots: Vec::new(),
                    walsenders: Vec::new(),
                    ..running
                }),
            };
            self.retry_health_check(n);
        }
        state.active_at = self.observe_activity(n, now.mono);
        if searches {
            self.push(self.now + WAL_END_SEARCH_MS, Ev::Observe { n, inc });
        }
        self.turn(n, Some(Observation::Postgres(Arc::new(state))));
    }

    /// The real monitor does not wait for `loop_wait` to retry a failed health check. The time that
    /// S5 allows a leader to notice a foreign WAL receiver depends on that.
    pub fn retry_health_check(&mut self, n: usize) {
        let every = self.ms(self.setup.settings.loop_wait);
        let (now, inc) = (self.now, self.nodes[n].inc);
        let at = now + every.min(HEALTH_CHECK_RETRY_MS);
        if let Some(agent) = self.nodes[n].agent.as_mut()
            && agent.health_check_retry_at <= now
        {
            agent.health_check_retry_at = at;
            self.push(at, Ev::Observe { n, inc });
        }
    }

    // ---- Fencing: the fence thread and the guard process share one clock and one order ----

    /// Schedules a wakeup for the next deadline of the fence order.
    pub fn fence_alarm(&mut self, n: usize) {
        let now = self.now;
        let node = &mut self.nodes[n];
        let clock = node.clock;
        let FenceOrder::Armed {
            stop_at, kill_at, ..
        } = node.fence
        else {
            return;
        };
        let local = clock.at(now);
        let at = if local < stop_at {
            clock.when(stop_at)
        } else if node.fence_stopped != Some(node.fence) {
            now
        } else if local < kill_at {
            clock.when(kill_at)
        } else {
            now + 50
        };
        if at < node.fence_at {
            node.fence_at = at;
            self.push(at, Ev::Fence { n });
        }
    }

    /// Enforces the fence order, even if the agent is frozen or dead.
    pub fn fence(&mut self, n: usize) {
        let local = self.local(n);
        let now = self.now;
        let node = &mut self.nodes[n];
        if node.fence_at > now {
            return;
        }
        node.fence_at = u64::MAX;
        let FenceOrder::Armed {
            stop_at, kill_at, ..
        } = node.fence
        else {
            return;
        };
        let (alive, who) = (
            node.pg.alive(),
            if node.agent.is_some() {
                "fence"
            } else {
                "guard"
            },
        );
        if local >= kill_at {
            node.fence_stopped = Some(node.fence);
            if alive {
                self.trace.count(&format!("happened:{who} killed"));
                self.trace
                    .detail(now, || format!("n{} {who} kills PostgreSQL", n + 1));
                let took = self.kill_time();
                self.pg_kill(n, took);
            }
        } else if local >= stop_at && node.fence_stopped != Some(node.fence) {
            node.fence_stopped = Some(node.fence);
            if alive {
                self.trace.count(&format!("happened:{who} fired"));
                self.trace
                    .line(now, || format!("n{}    {who} stops PostgreSQL", n + 1));
                self.pg_stop_immediately(n);
            }
        }
        if alive || local < stop_at || local < kill_at {
            self.fence_alarm(n);
        }
    }

    /// Draws the duration of a kill: at most half of the fencing margin, less an allowance for
    /// scheduling delay and clock drift.
    pub fn kill_time(&mut self) -> u64 {
        let ttl = self.ttl_shortest();
        let longest = (margin_ms(ttl) / 2).saturating_sub(60 + ttl / 500);
        if self.rng.permille(500) {
            self.rng.range(5, 40)
        } else {
            self.rng.range(5, longest.max(6))
        }
    }

    // ---- Peer probes ----

    fn probe(&mut self, n: usize, round: u64, peers: &[PeerTarget]) {
        let (now, inc) = (self.now, self.nodes[n].inc);
        let unresponsive = |p: &PeerTarget| PeerReport {
            name: p.name.clone(),
            response: PeerResponse::Silent("no response".into()),
        };
        let reports: Vec<PeerReport> = peers.iter().map(unresponsive).collect();
        if let Some(agent) = self.nodes[n].agent.as_mut() {
            agent.rounds.push(Round {
                round,
                awaited: vec![true; peers.len()],
                reports,
            });
        }
        for (slot, target) in peers.iter().enumerate() {
            self.push(
                now + target.timeout_ms,
                Ev::ProbeEnd {
                    n,
                    inc,
                    round,
                    slot,
                },
            );
            let Some(peer) = self
                .nodes
                .iter()
                .position(|node| node.me.name == target.name)
            else {
                continue;
            };
            let until = now + target.timeout_ms;
            if let Some(delay) = self.net.request_delay(&mut self.rng, n, peer) {
                self.push(
                    now + delay,
                    Ev::ProbeRequest {
                        n,
                        inc,
                        round,
                        slot,
                        peer,
                        until,
                    },
                );
            }
        }
    }

    /// Delivers a probe to a peer, which responds with its published status. In most cases the peer
    /// completes a health check first.
    pub fn probe_request(
        &mut self,
        n: usize,
        inc: u32,
        round: u64,
        slot: usize,
        peer: usize,
        until: u64,
    ) {
        let now = self.now;
        if !self.nodes[peer].up {
            return;
        }
        if self.nodes[peer].agent.is_some() && self.nodes[peer].paused_until > now {
            let at = self.nodes[peer].paused_until;
            return self.push(
                at,
                Ev::ProbeRequest {
                    n,
                    inc,
                    round,
                    slot,
                    peer,
                    until,
                },
            );
        }
        if self.nodes[peer].agent.is_some() && self.rng.permille(800) {
            self.observe(peer);
        }
        let response = self.probe_response(peer);
        let delay = self
            .net
            .delay(&mut self.rng, End::Node(peer), End::Node(n))
            .filter(|d| now + d < until);
        if let Some(delay) = delay {
            self.push(
                now + delay,
                Ev::PeerStatus {
                    n,
                    inc,
                    round,
                    slot,
                    response: response.map(Box::new),
                },
            );
        }
    }

    /// Returns the response as the prober receives it, or `None` if the connection is refused.
    fn probe_response(&self, peer: usize) -> Option<ProbeResponse> {
        let responds = |n: usize| self.nodes[n].up && self.nodes[n].agent.is_some();
        match self.nodes[peer].peer_access {
            PeerAccess::Normal => self.published_status(peer),
            PeerAccess::Refused => {
                responds(peer).then(|| ProbeResponse::Unusable("certificate rejected".to_owned()))
            }
            PeerAccess::Misaddressed(other) => responds(other)
                .then(|| ProbeResponse::Unusable(format!("response came from n{}", other + 1))),
        }
    }

    fn published_status(&self, peer: usize) -> Option<ProbeResponse> {
        let agent = self.nodes[peer].agent.as_ref()?;
        let state = agent.kernel.postgres()?;
        if state.serving().is_none() {
            return Some(ProbeResponse::NoPosition);
        }
        let age_ms = self.local(peer).since(state.observed_at).as_millis() as u64;
        let mut status = agent.kernel.peer_status(self.clocks(peer));
        status.safe_slots = status.safe_slots.filter(|_| self.has_logical_slot());
        Some(ProbeResponse::Status(status, age_ms))
    }

    /// Records a response, or a timeout. The round completes when no response is outstanding.
    pub fn peer_status(
        &mut self,
        n: usize,
        round: u64,
        slot: usize,
        response: Option<ProbeResponse>,
    ) {
        let local = self.local(n);
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        let Some(index) = agent.rounds.iter().position(|it| it.round == round) else {
            return;
        };
        let pending_round = &mut agent.rounds[index];
        if !std::mem::take(&mut pending_round.awaited[slot]) {
            return;
        }
        let recorded = &mut pending_round.reports[slot].response;
        match response {
            Some(ProbeResponse::Status(status, age_ms)) => {
                let observed_at = local.minus(std::time::Duration::from_millis(age_ms));
                *recorded = PeerResponse::Status(PeerStatus {
                    observed_at,
                    ..status
                });
            }
            Some(ProbeResponse::NoPosition) => {
                *recorded = PeerResponse::Silent(Silence::NoPosition)
            }
            Some(ProbeResponse::Unusable(cause)) => {
                *recorded = PeerResponse::Unreadable(cause.into())
            }
            None => {}
        }
        if pending_round.awaited.contains(&true) {
            return;
        }
        let done = agent.rounds.swap_remove(index);
        self.turn(
            n,
            Some(Observation::Peers {
                round,
                reports: done.reports,
            }),
        );
    }

    pub fn makes_writable(operation: &Operation) -> bool {
        matches!(
            operation,
            Operation::StartPrimary | Operation::Promote { .. }
        )
    }
}
