//! Draws a run with one cluster operation, and with faults that are tied to its progress.

use crate::faults::{self, Fault, FaultTarget, PlannedFault};
use crate::rng::Rng;
use crate::scenario::{Setup, recovery_period};
use pgherd_types::Ending::{Abort, Confirm, Revert};
use pgherd_types::{
    Keep, Machines, MemberAction, MemberName, OperationKind, OperationRequest, RestartPhase,
    RestorePhase, SyncMode, UpgradePhase, UpgradeStep, UpgradeTask,
};

pub const NEW_VERSION: u32 = 18;
/// The operator replaces this name, because the roles are not known when the run is drawn.
pub const ANY_STANDBY: &str = "any standby";
/// The kernel gives up on a member after ten minutes, and may have to do so twice.
const TIMEOUTS_MS: u64 = 1_300_000;

const FAULTS: [Fault; 13] = [
    Fault::AgentRestart,
    Fault::AgentDeath,
    Fault::AgentFreeze,
    Fault::Shutdown,
    Fault::NodeDeath,
    Fault::Reboot,
    Fault::PostmasterCrash,
    Fault::LostReplies,
    Fault::SlowLink,
    Fault::EtcdCut,
    Fault::EtcdFreeze,
    Fault::PeerCut,
    Fault::Isolation,
];

/// A point in an operation.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Moment {
    /// A step of a rolling restart.
    Step(usize),
    End(RestartPhase),
    Phase(UpgradePhase),
    Restore(RestorePhase),
    /// The phase of a member change.
    Member(&'static str),
    Work(Work),
    /// The commit or the revert is in flight.
    SystemChangeSent,
}

/// A step or task of an upgrade, or the work of a restore.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Work {
    Check,
    Convert,
    Link,
    Switch,
    Finish,
    Discard,
    Recover,
}

impl Work {
    pub fn of_step(step: &UpgradeStep) -> Self {
        match step {
            UpgradeStep::Convert { .. } => Self::Convert,
            UpgradeStep::Link { .. } => Self::Link,
            UpgradeStep::Switch | UpgradeStep::SuspendArchive { .. } => Self::Switch,
        }
    }
    pub fn of_task(task: &UpgradeTask) -> Self {
        match task {
            UpgradeTask::Check { .. } => Self::Check,
            UpgradeTask::Finish { .. } => Self::Finish,
            UpgradeTask::Discard => Self::Discard,
        }
    }
    pub fn runs_on_every_member(self) -> bool {
        !matches!(self, Self::Convert | Self::Link | Self::Recover)
    }
    pub fn duration_max_ms(self) -> u64 {
        match self {
            Self::Check | Self::Finish => 3000,
            Self::Convert | Self::Recover => 5000,
            Self::Link => 2000,
            Self::Switch | Self::Discard => 200,
        }
    }
}

/// The moments of an upgrade up to its end or its confirmation, in order.
const UPGRADE: [Moment; 13] = [
    Moment::Phase(UpgradePhase::Checking),
    Moment::Work(Work::Check),
    Moment::Phase(UpgradePhase::Stopping),
    Moment::Phase(UpgradePhase::Converting),
    Moment::Work(Work::Convert),
    Moment::Phase(UpgradePhase::Linking),
    Moment::Work(Work::Link),
    Moment::SystemChangeSent,
    Moment::Phase(UpgradePhase::Switching),
    Moment::Work(Work::Switch),
    Moment::Phase(UpgradePhase::Finishing),
    Moment::Work(Work::Finish),
    Moment::Phase(UpgradePhase::Unconfirmed),
];
const CONFIRMATION: [Moment; 3] = [
    Moment::Phase(UpgradePhase::Confirming),
    Moment::Phase(UpgradePhase::Done),
    Moment::Work(Work::Discard),
];
const REVERT: [Moment; 3] = [
    Moment::Phase(UpgradePhase::Reverting),
    Moment::SystemChangeSent,
    Moment::Phase(UpgradePhase::Reverted),
];
const ABORT: [Moment; 2] = [
    Moment::Phase(UpgradePhase::Aborted),
    Moment::Work(Work::Discard),
];

/// The counters that show that every moment was hit by a fault, and every outcome was reached.
pub fn must_happen() -> Vec<String> {
    let steps = (0..4).map(Moment::Step);
    let moments = steps.chain(UPGRADE).chain(CONFIRMATION);
    let moments = moments.chain(REVERT).chain(ABORT);
    let ends = [
        RestartPhase::Done,
        RestartPhase::Failed,
        RestartPhase::Aborted,
    ];
    let outcomes = ends.map(Moment::End).into_iter();
    let outcomes = outcomes.chain([Moment::Phase(UpgradePhase::Checked)]);
    moments
        .map(|it| format!("fault at:{it:?}"))
        .chain(outcomes.map(|it| format!("reached:{it:?}")))
        .chain(FAULTS.map(|it| format!("fault:{}", it.name())))
        .chain(["happened:response to a system change lost".to_owned()])
        .chain(["happened:ended upgrade replaced".to_owned()])
        .collect()
}

#[derive(Copy, Clone, Debug)]
pub enum Victim {
    Leader,
    /// One of the standbys that have no special role.
    Standby(usize),
    KeptOrRestarting,
}

/// A fault that begins `delay_ms` after a moment.
#[derive(Copy, Clone, Debug)]
pub struct Trigger {
    pub moment: Moment,
    pub delay_ms: u64,
    pub fault: Fault,
    pub victim: Victim,
    pub lasts_ms: u64,
}

/// An abort, confirmation or revert. It is repeated until it is accepted.
#[derive(Clone, Debug)]
pub struct Ending {
    pub moment: Moment,
    pub delay_ms: u64,
    pub request: OperationRequest,
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub request: OperationRequest,
    /// The request waits for this time, and for a healthy cluster.
    pub earliest_at: u64,
    /// The nodes with a pending restart, and their new `max_connections`.
    pub pending: Vec<(usize, u32)>,
    pub ending: Option<Ending>,
    pub triggers: Vec<Trigger>,
    /// The restore is planned as if no primary were running. One that does is the worst case.
    pub without_primary: bool,
    /// The restore is requested again before its ending.
    pub corrects: bool,
    /// From the request on, only a restarted server can start a WAL receiver, and one standby needs to.
    pub replaces_packages: bool,
}

impl Setup {
    /// Draws a rolling restart or an upgrade. Every eighth run has no faults, and must succeed.
    pub fn with_operation(seed: u64) -> Self {
        let rng = &mut Rng::new(seed ^ 0x09E2_A710);
        let mut setup = Self::focused(seed, &faults::ALL);
        setup.nodes = rng.pick(&[1, 2, 2, 3, 3, 3, 4, 4]);
        setup.poolers = rng.permille(500);
        setup.random_failures = !seed.is_multiple_of(8);
        setup.settings.early_failover = rng.permille(700);
        let sync = &mut setup.settings.sync;
        sync.mode = rng.pick(&[SyncMode::Off, SyncMode::On, SyncMode::Quorum]);
        sync.strict = setup.nodes > 1 && rng.permille(300);
        sync.node_count = rng.pick(&[1, 1, 2]);
        // After a switchover, the old system has a timeline that the new one lacks.
        let switchover = PlannedFault {
            at: 20_000,
            fault: Fault::Switchover,
            target: FaultTarget::Leader,
            lasts: None,
        };
        setup.faults.clear();
        if setup.nodes > 1 && rng.permille(500) {
            setup.faults.push(switchover);
        }
        let (mut workload, moments) = if rng.permille(250) {
            rolling_restart(rng, setup.nodes)
        } else {
            upgrade(rng, &setup)
        };
        workload.earliest_at = switchover.at + 1000;
        let ttl_ms = setup.settings.ttl.as_millis() as u64;
        if setup.random_failures {
            workload.triggers = triggers(rng, &moments, ttl_ms);
        }
        setup.heal_at = 120_000 + 4 * ttl_ms;
        setup.end_at = setup.heal_at + recovery_period(&setup.settings) + TIMEOUTS_MS;
        setup.operation = Some(workload);
        setup
    }

    /// Draws a rolling restart after a package upgrade. It has no other faults, and must succeed.
    pub fn with_replaced_packages(seed: u64) -> Self {
        let mut setup = Self::with_operation(seed);
        (setup.nodes, setup.random_failures) = (setup.nodes.max(2), false);
        let (drawn, _) = rolling_restart(&mut Rng::new(seed ^ 0x5041_434B), setup.nodes);
        setup.operation = Some(Workload {
            request: OperationRequest::RollingRestart {
                pending_only: false,
            },
            earliest_at: 21_000,
            ending: None,
            replaces_packages: true,
            ..drawn
        });
        setup
    }

    /// Draws the drain or removal of a member, which is readmitted afterwards.
    pub fn with_member_change(seed: u64) -> Self {
        let rng = &mut Rng::new(seed ^ 0x4D45_4D42);
        let mut setup = Self::with_operation(seed);
        setup.nodes = setup.nodes.max(3);
        let member = MemberName(format!("n{}", rng.pick(&[1, 2, 3])));
        let request = |action| OperationRequest::Member {
            member: member.clone(),
            action,
            allow_degraded: false,
            machines: Machines::default(),
        };
        let action = if rng.permille(700) {
            MemberAction::Remove
        } else {
            MemberAction::Drain
        };
        let moments = ["running", "done"].map(Moment::Member);
        let readmission = Ending {
            moment: moments[0],
            delay_ms: 20_000,
            request: request(MemberAction::Undrain),
        };
        let mut workload = Workload::new(request(action), Some(readmission));
        workload.earliest_at = 21_000;
        if setup.random_failures {
            workload.triggers = triggers(rng, &moments, setup.settings.ttl.as_millis() as u64);
        }
        setup.operation = Some(workload);
        setup
    }
}

impl Workload {
    pub(super) fn new(request: OperationRequest, ending: Option<Ending>) -> Self {
        Self {
            request,
            earliest_at: 0,
            pending: Vec::new(),
            ending,
            triggers: Vec::new(),
            without_primary: false,
            corrects: false,
            replaces_packages: false,
        }
    }
}

pub(super) fn ending(rng: &mut Rng, request: OperationRequest, moments: &[Moment]) -> Ending {
    Ending {
        moment: rng.pick(moments),
        delay_ms: rng.pick(&[0, 500, 3000]),
        request,
    }
}

/// Returns the workload, and the moments that it passes.
fn rolling_restart(rng: &mut Rng, nodes: usize) -> (Workload, Vec<Moment>) {
    let steps: Vec<Moment> = (0..nodes).map(Moment::Step).collect();
    let pending_only = rng.permille(300);
    let abort = rng.permille(150).then(|| {
        ending(
            rng,
            OperationRequest::End(OperationKind::Restart, Abort),
            &steps,
        )
    });
    let mut workload = Workload::new(OperationRequest::RollingRestart { pending_only }, abort);
    let max_connections = rng.pick(&[50, 200, 200]);
    let pending = (0..nodes).filter(|_| rng.permille(700));
    workload.pending = pending.map(|n| (n, max_connections)).collect();
    (workload, steps)
}

fn upgrade(rng: &mut Rng, setup: &Setup) -> (Workload, Vec<Moment>) {
    use UpgradePhase::{
        Checking, Converting, Finishing, Linking, Stopping, Switching, Unconfirmed,
    };
    // In strict mode, the only standby cannot be spared.
    let can_keep = setup.nodes > if setup.settings.sync.strict { 2 } else { 1 };
    let keep = match rng.below(5) {
        0 => Keep::None,
        1 => Keep::Default,
        _ if can_keep => Keep::Member(ANY_STANDBY.into()),
        _ => Keep::Default,
    };
    let check_only = rng.permille(40);
    let (request, phases, later): (_, &[UpgradePhase], &[Moment]) = match rng.below(10) {
        0 => (None, &[], &CONFIRMATION[1..]),
        1 | 2 => (
            Some(OperationRequest::End(OperationKind::Upgrade, Abort)),
            &[Checking, Stopping, Converting, Linking],
            &ABORT,
        ),
        3..=5 => (
            Some(OperationRequest::End(OperationKind::Upgrade, Confirm)),
            &[Unconfirmed],
            &CONFIRMATION,
        ),
        _ => (
            Some(OperationRequest::End(OperationKind::Upgrade, Revert)),
            &[Switching, Finishing, Unconfirmed, Unconfirmed],
            &REVERT,
        ),
    };
    let phases: Vec<Moment> = phases.iter().copied().map(Moment::Phase).collect();
    let ending = request.map(|request| ending(rng, request, &phases));
    let last = ending.as_ref().map(|it| it.moment);
    let passed = UPGRADE.iter().position(|it| Some(*it) == last);
    let moments = [
        &UPGRADE[..=passed.unwrap_or(UPGRADE.len() - 2)],
        later,
        later,
    ]
    .concat();
    let request = OperationRequest::Upgrade {
        to: NEW_VERSION,
        keep,
        check_only,
        accepted: Default::default(),
    };
    (Workload::new(request, ending), moments)
}

/// One to three faults, in the order of their moments.
pub(super) fn triggers(rng: &mut Rng, moments: &[Moment], ttl_ms: u64) -> Vec<Trigger> {
    let mut position = rng.below(moments.len() as u64) as usize;
    let mut triggers = Vec::new();
    for _ in 0..rng.pick(&[1, 1, 2, 3]) {
        let moment = moments[position];
        let delay_max_ms = match moment {
            Moment::Member(_) => rng.pick(&[20, 200, 2000]),
            Moment::SystemChangeSent => rng.pick(&[0, 4]),
            Moment::Work(work) => work.duration_max_ms() / 2,
            Moment::Step(_) | Moment::End(_) | Moment::Phase(_) | Moment::Restore(_) => {
                rng.pick(&[0, 200, 1500])
            }
        };
        let standby = Victim::Standby(rng.below(2) as usize);
        let lasts_max_ms = rng.pick(&[ttl_ms / 2, 2 * ttl_ms]);
        triggers.push(Trigger {
            moment,
            delay_ms: rng.range(0, delay_max_ms),
            fault: rng.pick(&FAULTS),
            victim: rng.pick(&[
                Victim::Leader,
                Victim::Leader,
                standby,
                Victim::KeptOrRestarting,
            ]),
            lasts_ms: rng.range(lasts_max_ms / 4, lasts_max_ms),
        });
        position = (position + rng.below(3) as usize).min(moments.len() - 1);
    }
    triggers
}
