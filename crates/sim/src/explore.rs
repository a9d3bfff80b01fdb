//! Runs many seeds and aggregates the results.

use crate::checkers::exemptions::{Baseline, Exemption};
use crate::scenario::Setup;
use crate::store::Store;
use crate::trace::Trace;
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};

/// The aggregated results of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// The counters, summed over all runs.
    pub counts: BTreeMap<String, u64>,
    /// The seeds of the runs that used each exemption.
    pub exemptions: BTreeMap<Exemption, BTreeSet<u64>>,
    /// Each failed seed and its violation.
    pub failures: Vec<(u64, String)>,
    pub runs: u64,
    pub events: u64,
    /// Coordinator turns.
    pub turns: u64,
    /// The sum of the digests of all runs, which does not depend on their order.
    pub digest: u64,
    /// Acknowledged commits.
    pub commits: u64,
    /// The longest time from healing all faults to an available primary, in milliseconds.
    pub healed_after_max: u64,
    /// The longest time without a leader although a member was eligible, in milliseconds.
    pub leaderless_max: u64,
    /// The most by which a recovery exceeded `ttl + 2 x loop_wait`, in milliseconds. May be
    /// negative.
    pub healed_late_max: Option<i64>,
}

pub fn run(setup: Setup, verbose: bool) -> World {
    let mut world = World::new(
        setup,
        Trace {
            verbose,
            ..Trace::default()
        },
    );
    world.run();
    world
}

impl Summary {
    pub fn add(&mut self, seed: u64, world: World) {
        self.runs += 1;
        self.events += world.events;
        self.turns += world.turns;
        self.digest = self.digest.wrapping_add(world.digest.0);
        self.commits += world.ledger.commits;
        self.leaderless_max = self.leaderless_max.max(world.checks.leaderless_max);
        if let Some(after) = world.checks.healed_after {
            let bound = world.ttl_longest() + world.ms(2 * world.setup.settings.loop_wait);
            self.healed_after_max = self.healed_after_max.max(after);
            self.healed_late_max = self.healed_late_max.max(Some(after as i64 - bound as i64));
        }
        for (what, n) in world.trace.counts {
            *self.counts.entry(what).or_default() += n;
        }
        for exemption in world.checks.exemptions {
            self.exemptions.entry(exemption).or_default().insert(seed);
        }
        if let Some(failure) = world.failure {
            self.failures.push((seed, failure));
        }
    }

    /// Those of the counters that are zero.
    pub fn missing(&self, counters: impl IntoIterator<Item = String>) -> Vec<String> {
        let is_zero = |what: &String| self.counts.get(what).is_none_or(|n| *n == 0);
        counters.into_iter().filter(is_zero).collect()
    }

    /// Describes each exemption that more runs have used than its limit allows.
    pub fn overused_exemptions(&self, baseline: Baseline) -> Vec<String> {
        let describe = |(exemption, seeds): (&Exemption, &BTreeSet<u64>)| {
            let (used, runs) = (seeds.len() as u64, self.runs);
            let limit = exemption.limit(baseline, runs);
            let first: Vec<_> = seeds.iter().take(5).collect();
            (used > limit).then(|| {
                format!("{exemption:?} in {used} of {runs} runs (limit {limit}), seeds {first:?}")
            })
        };
        self.exemptions.iter().filter_map(describe).collect()
    }

    fn merge(&mut self, other: Self) {
        self.runs += other.runs;
        self.events += other.events;
        self.turns += other.turns;
        self.digest = self.digest.wrapping_add(other.digest);
        self.commits += other.commits;
        self.healed_after_max = self.healed_after_max.max(other.healed_after_max);
        self.healed_late_max = self.healed_late_max.max(other.healed_late_max);
        self.leaderless_max = self.leaderless_max.max(other.leaderless_max);
        for (what, n) in other.counts {
            *self.counts.entry(what).or_default() += n;
        }
        for (exemption, seeds) in other.exemptions {
            self.exemptions.entry(exemption).or_default().extend(seeds);
        }
        self.failures.extend(other.failures);
    }
}

/// Runs the seeds, and stops after `failures_max` failures.
pub fn explore(
    seeds: std::ops::Range<u64>,
    failures_max: usize,
    setup: impl Fn(u64) -> Setup,
) -> Summary {
    let mut summary = Summary::default();
    for seed in seeds {
        summary.add(seed, run(setup(seed), false));
        if summary.failures.len() >= failures_max {
            break;
        }
    }
    summary
}

/// Runs the seeds on all cores. The summary does not depend on the number of cores.
pub fn explore_on_all_cores(
    seeds: std::ops::Range<u64>,
    failures_max: usize,
    setup: impl Fn(u64) -> Setup + Sync,
) -> Summary {
    let cores = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    let share = |core: u64| {
        let mut summary = Summary::default();
        for seed in seeds.clone().filter(|seed| seed % cores == core) {
            summary.add(seed, run(setup(seed), false));
            if summary.failures.len() >= failures_max {
                break;
            }
        }
        summary
    };
    let share = &share;
    let mut all = Summary::default();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..cores)
            .map(|core| scope.spawn(move || share(core)))
            .collect();
        for worker in workers {
            match worker.join() {
                Ok(summary) => all.merge(summary),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
    });
    all.failures.sort();
    all
}

/// The counters that must be nonzero after many runs, in addition to one for each fault. Passing
/// runs prove nothing about a path that they never exercised.
const MUST_HAPPEN: &[&str] = &[
    "fault:reply lost after effect",
    "fence:all_members_stopped",
    "fence:connections_refused",
    "fence:deadline_passed",
    "fence:fencing_votes",
    "fence:handover",
    "fence:holder_stopped",
    "fence:last_primary_stopped",
    "fence:lease_expired",
    "fence:no_standby_leader",
    "fence:own_timeline",
    "happened:PostgreSQL resumed",
    "happened:PostgreSQL suspended",
    "happened:WAL forced",
    "happened:WAL restored from the archive",
    "happened:a commit waited",
    "happened:acquire refused",
    "happened:agent exited cleanly",
    "happened:cascading replication",
    "happened:clone",
    "happened:commit acknowledged by a foreign receiver",
    "happened:configuration reloaded late",
    "happened:consumer resumed after a promotion",
    "happened:disk restored from a snapshot",
    "happened:diverged permanently",
    "happened:early failover refused",
    "happened:early failover",
    "happened:failsafe acknowledged by all members",
    "happened:failsafe acknowledgement missing",
    "happened:fence fired",
    "happened:fence killed",
    "happened:fenced before the first DCS call",
    "happened:fencing vote withdrawn",
    "happened:foreign receiver connected",
    "happened:guard fired",
    "happened:invalid sync key deleted by an operator",
    "happened:keepalive of a lost lease",
    "happened:keys moved to another lease",
    "happened:late command dropped",
    "happened:leader key released while archiving",
    "happened:leader key released",
    "happened:lease expired",
    "happened:logical slot advanced on a standby",
    "happened:logical slot copied",
    "happened:logical slot created",
    "happened:manual start failed",
    "happened:manual start",
    "happened:manually started server adopted",
    "happened:one restart for several slots",
    "happened:operation cancelled",
    "happened:pause seen",
    "happened:promotion aborted after an agent restart",
    "happened:promotion crashed",
    "happened:promotion in mode on",
    "happened:promotion in mode quorum",
    "happened:promotion",
    "happened:remote failover",
    "happened:remote promotion",
    "happened:resume seen",
    "happened:rewind by default",
    "happened:rewind to the remote primary",
    "happened:rewind",
    "happened:segment switch at a shutdown",
    "happened:standby connections verified",
    "happened:standby reached consistency by streaming",
    "happened:sync key removed",
    "happened:sync key written",
    "happened:synchronous mode changed at run time",
    "happened:synchronous standby added",
    "happened:synchronous standby removed",
    "happened:synchronous_standby_names set",
    "happened:unconfirmed commits lost",
    "happened:unknown slot dropped",
    "happened:unknown timeline kept",
    "operation:bootstrap failed",
    "operation:pre_promote failed",
    "operation:promote cancelled",
    "operation:promote failed",
    "operation:running pg_rewind from failed",
    "operation:starting primary failed",
    "reason:AcquireRefused",
    "reason:AwaitingFence",
    "reason:AwaitingOtherSlots",
    "reason:AwaitingSyncRelease",
    "reason:CandidateGoesFirst",
    "reason:CopyingSlots",
    "reason:CutOff",
    "reason:DemotedEarly",
    "reason:DemotingToStandbyCluster",
    "reason:Diverged",
    "reason:DivergenceUnknown",
    "reason:FailsafeActive",
    "reason:FailsafePromised",
    "reason:FencedLeaseRanOut",
    "reason:FencedLockLost",
    "reason:FencedWithoutLock",
    "reason:GivesWay",
    "reason:GivingUpKey",
    "reason:HandingOver",
    "reason:HandoverGivenUp",
    "reason:LagTooLarge",
    "reason:LeaderHoldsWithoutDcs",
    "reason:ManualRequestCleared",
    "reason:MayHavePromised",
    "reason:NotAllowedToPromote",
    "reason:NotSynchronous",
    "reason:OrphanedBackends",
    "reason:Paused",
    "reason:PeerAhead",
    "reason:PeerHasSlots",
    "reason:PeersUnreadable",
    "reason:PreparingSynchronous",
    "reason:PrimaryStillAlive",
    "reason:PromotedToStandbyLeader",
    "reason:PromotionBackoff",
    "reason:PromotionRefusedLately",
    "reason:QuorumNotReached",
    "reason:Reinitializing",
    "reason:ReleasedBecauseStopped",
    "reason:ReplacingDiverged",
    "reason:Restarting",
    "reason:SourceReplaced",
    "reason:StandbyLeaderWithLock",
    "reason:StandingStill",
    "reason:StartFailedReleasing",
    "reason:StartingAsStandbyLeader",
    "reason:StoppedToFailOver",
    "reason:TakingVanishedKeyAgain",
    "reason:BehindShutdown",
    "reason:TimelineBehind",
    "reason:UnresponsiveMakesRoom",
    "reason:VerifyingWal",
    "reason:WalLost",
    "reason:WalStillArrives",
    "reason:WatchdogUnusable",
    "request:done",
    "request:not done",
];

/// Returns the required counters that are zero.
pub fn never_happened(summary: &Summary, store: Store) -> Vec<String> {
    let (faults, events) = match store {
        Store::Etcd => (crate::faults::Fault::drawn().collect(), MUST_HAPPEN),
        _ => (store.faults().to_vec(), store.must_happen()),
    };
    let faults = faults.iter().map(|fault| format!("fault:{}", fault.name()));
    summary.missing(faults.chain(events.iter().map(|what| (*what).to_owned())))
}
