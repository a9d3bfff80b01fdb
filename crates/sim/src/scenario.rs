//! The setup of a simulation run, drawn from a seed or read from a scenario file.
//!
//! In addition to the common faults, a share of the random runs has each of these features:
//!
//! ```text
//! 50 %  synchronous replication, on or quorum
//! 40 %  non-default values of rarely changed settings, and an unmanaged slot
//! 30 %  the tags replicatefrom, nofailover, nostream and noloadbalance
//! 30 %  logical replication slots with consumers
//! 30 %  members with rejected certificates or wrong addresses
//! 20 %  an operator who restarts PostgreSQL with pg_ctl
//! 20 %  a connection pooler beside each node
//! 20 %  a frozen agent, or an agent and a server that resume at different times
//! 20 %  a failing pre_promote, promotions that crash the server, or an unusable watchdog
//! 20 %  a foreign WAL receiver, a manual primary_conninfo, or a machine shutdown with an
//!       unreplicated segment switch
//! 16 %  servers that reject the agent's connections
//! 12 %  a lease that etcd revokes early
//!  8 %  a leader whose disk is restored from a snapshot
//!  8 %  a standby whose disk is restored, often just before the leader fails
//!  6 %  etcd restored from a backup
//! ```
//!
//! One member is never tagged `nofailover` or `nostream`, and `replicatefrom` never forms a cycle.

use crate::disturbances::CostLimit;
use crate::faults::{self, Fault, FaultTarget, PlannedFault};
use crate::mutants::InjectedBug;
use crate::operations::workload::Workload;
use crate::rng::Rng;
use crate::slow_links::SlowLinks;
use crate::storage::Storage;
use crate::store::Store;
use pgherd_types::{RewindPolicy, Settings, StandbyCluster, SyncMode, Tags};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    pub store: Store,
    pub nodes: usize,
    /// The site of each node; empty in a cluster without sites.
    pub sites: &'static [&'static str],
    /// The nodes whose host lacks a library.
    pub unfit_hosts: Vec<usize>,
    /// The dynamic configuration.
    pub settings: Settings,
    pub faults: Vec<PlannedFault>,
    /// All faults are healed at this time.
    pub heal_at: u64,
    pub end_at: u64,
    /// The run ends once the cluster has settled, even without `random_failures`.
    pub ends_early: bool,
    /// The interval between client commits, in milliseconds.
    pub write_every: u64,
    /// The WAL volume of one commit.
    pub write_bytes: u64,
    /// Enables random background failures, such as a lost response or a failed operation.
    pub random_failures: bool,
    /// The servers support slot synchronization, as PostgreSQL 17 and later do.
    pub native: bool,
    /// Each node has a connection pooler.
    pub poolers: bool,
    /// An injected bug, in the kernel or in the model.
    pub injected: Option<InjectedBug>,
    /// Tags by node, in addition to those that the world draws.
    pub tags: BTreeMap<usize, Tags>,
    /// Only this node may bootstrap the cluster, so a scenario knows its first leader.
    pub first_leader: Option<usize>,
    /// The first primary has a slot that pgherd does not manage.
    pub has_user_slot: bool,
    /// A rolling restart or a major upgrade.
    pub operation: Option<Workload>,
    /// Pods keep being marked for deletion, but no kubelet stops them.
    pub deletes_pods: bool,
    /// A request to take over the leader key spends seconds in the network.
    pub delays_takeovers: bool,
    /// Set in runs with a single fault.
    pub cost_limit: Option<CostLimit>,
    /// The fault at this time hits the primary, and no other member is impaired (L10, L12).
    pub outage_at: Option<u64>,
    /// Without it, checkpoints are short.
    pub storage: Option<Storage>,
    /// Set in runs with limited bandwidth (L15).
    pub slow_links: Option<SlowLinks>,
    /// Set in runs with busy checkpointers (L16).
    pub write_pause_max_ms: Option<u64>,
}

/// `ttl`, `loop_wait`, `retry_timeout` and the length of the fault period, in seconds.
const TIMES: [(u64, u64, u64, u64); 4] = [
    (30, 10, 10, 190),
    (20, 1, 3, 110),
    (3, 1, 1, 50),
    (10, 2, 2, 80),
];

/// The default configuration with these timeouts, in seconds.
pub fn settings(ttl: u64, loop_wait: u64, retry_timeout: u64) -> Settings {
    Settings {
        ttl: Duration::from_secs(ttl),
        loop_wait: Duration::from_secs(loop_wait),
        retry_timeout: Duration::from_secs(retry_timeout),
        // Otherwise every run would have a consumer.
        slots: pgherd_types::SlotSettings {
            adopts_natively: false,
            ..Default::default()
        },
        ..Settings::default()
    }
}

/// The time allowed for all nodes to recover after the faults are healed. It covers `serve_within`
/// and the longest retry backoff.
pub fn recovery_period(settings: &Settings) -> u64 {
    let s = settings;
    (s.ttl + 2 * s.loop_wait + s.retry_timeout).as_millis() as u64 + 50_000
}

impl Setup {
    /// Adds batch jobs and blocked replay. Both begin shortly before other faults, because they are
    /// harmless alone.
    pub fn with_workload(self) -> Self {
        let mut setup = self.sometimes(0x0A11_FE00, 600, 3, &faults::NOT_SERVING);
        let rng = &mut Rng::new(setup.seed ^ 0x0BA7_C400);
        for other in setup.faults.clone() {
            let node = FaultTarget::Node(rng.below(setup.nodes as u64) as usize);
            for (fault, target) in [
                (Fault::BatchJob, FaultTarget::Leader),
                (rng.pick(&faults::BLOCKED_REPLAY), node),
            ] {
                let at = other.at.saturating_sub(rng.below(5_000));
                let lasts = Some(
                    rng.range(3_000, 90_000)
                        .min(setup.heal_at.saturating_sub(at)),
                );
                if rng.permille(400) {
                    setup.faults.push(PlannedFault {
                        at,
                        fault,
                        target,
                        lasts,
                    });
                }
            }
        }
        setup.faults.sort_by_key(|planned| planned.at);
        setup
    }

    /// Draws the setup for a seed from all faults and features, except those of `with_workload`.
    pub fn draw(seed: u64) -> Self {
        Self::with_common_configuration(seed)
            .maybe_varied_settings()
            .maybe_tagged()
            .sometimes(0x0C02_2EC7, 150, 2, &crate::new_connections::DRAWN)
            .sometimes(0x0F2E_E2E0, 200, 3, &faults::FREEZES)
            .sometimes(0x0E11_61B1, 200, 3, &faults::PROMOTIONS)
            .sometimes(0x01EA_5E00, 120, 2, &faults::REVOCATIONS)
            .sometimes(0x0D15_C000, 80, 1, &faults::DISK_RESTORES)
            .maybe_with_restored_standby()
            .sometimes(0x0F02_E160, 200, 3, &faults::REPLICATION)
            .sometimes(0x0510_12EC, 150, 2, &faults::SLOW_RECOVERIES)
            .maybe_with_remote_site()
    }

    /// That site was never set up, so its check must not keep the cluster from a primary.
    fn maybe_with_remote_site(mut self) -> Self {
        self.settings.remote_site = (self.seed % 16 == 7).then(|| StandbyCluster {
            host: Some("far".to_owned()),
            port: 5432,
        });
        self
    }

    /// Like `draw`, but without the rarely used tags and parameters and without the faults that
    /// `draw` adds. Each addition has its own random stream, so that regression seeds keep their
    /// runs.
    pub fn with_common_configuration(seed: u64) -> Self {
        Self::without_refusals(seed)
            .maybe_refusing()
            .maybe_misconfigured()
            .maybe_restored()
            .maybe_manual_restarts()
            .maybe_with_poolers()
            .maybe_early()
    }

    /// Enables early failover in 70 % of the runs. It applies only in a synchronous mode.
    fn maybe_early(mut self) -> Self {
        self.settings.early_failover = Rng::new(self.seed ^ 0x000E_A517).permille(700);
        self
    }

    /// A setup without rejected connections, rejected certificates or wrong addresses.
    pub fn without_refusals(seed: u64) -> Self {
        Self::without_slots(seed).maybe_with_slot()
    }

    /// In a sixth of the runs, servers occasionally reject the agent's connections.
    fn maybe_refusing(self) -> Self {
        self.sometimes(0x0005_3300, 160, 4, &faults::REFUSALS)
    }

    /// In some runs, members have rejected certificates or wrong addresses.
    fn maybe_misconfigured(self) -> Self {
        self.sometimes(0x0031_57A6, 300, 2, &faults::MISCONFIGURATIONS)
    }

    /// In a few runs, etcd is restored from a backup, which suspends several invariants for a time.
    fn maybe_restored(self) -> Self {
        self.sometimes(0x0BAC_0095, 60, 1, &faults::RESTORES)
    }

    /// In some runs, an operator restarts PostgreSQL with `pg_ctl`.
    fn maybe_manual_restarts(self) -> Self {
        self.sometimes(0x00BA_4D00, 200, 3, &faults::MANUAL_RESTARTS)
    }

    /// Adds up to `count_max` faults of these kinds to `permille` in 1000 runs, without affecting
    /// the other runs.
    pub(crate) fn sometimes(
        mut self,
        salt: u64,
        permille: u64,
        count_max: u64,
        kinds: &[Fault],
    ) -> Self {
        let mut rng = Rng::new(self.seed ^ salt);
        if rng.permille(permille) {
            let count = rng.range(1, count_max);
            self.faults
                .extend((0..count).map(|_| any_fault(&mut rng, kinds, self.heal_at)));
            self.faults.sort_by_key(|planned| planned.at);
        }
        self
    }

    /// Like `without_refusals`, but without logical slots.
    pub fn without_slots(seed: u64) -> Self {
        Self::asynchronous(seed).maybe_synchronous()
    }

    /// Adds a logical slot to about a third of the runs, without affecting the other runs. Runs
    /// with a standby cluster have none, because the slot would not survive that phase.
    fn maybe_with_slot(self) -> Self {
        let standby_cluster = self
            .faults
            .iter()
            .any(|planned| planned.fault == Fault::StandbyCluster);
        if Rng::new(self.seed ^ 0x0005_1075).permille(400)
            && self.settings.use_slots
            && !standby_cluster
        {
            let two = Rng::new(self.seed ^ 0x0002_1075).permille(400);
            return if two {
                self.with_slot().with_second_slot()
            } else {
                self.with_slot()
            };
        }
        self
    }

    /// Adds a second logical slot.
    pub fn with_second_slot(mut self) -> Self {
        self.settings
            .slots
            .permanent
            .insert(crate::slots::SLOTS[1].to_owned(), crate::slots::setting());
        self
    }

    /// Adds a logical slot.
    pub fn with_slot(mut self) -> Self {
        self.settings.use_slots = true;
        self.settings
            .slots
            .permanent
            .insert(crate::slots::SLOT.to_owned(), crate::slots::setting());
        self
    }

    /// Like `without_slots`, but without synchronous replication.
    pub fn asynchronous(seed: u64) -> Self {
        Self::focused(seed, &faults::ALL)
    }

    /// A setup with early failover in which the leader, under load, repeatedly becomes unresponsive
    /// for a few seconds.
    pub fn flapping(seed: u64, mode: SyncMode, kinds: &[Fault]) -> Self {
        let mut rng = Rng::new(seed ^ 0x000F_11C2);
        let heal_at = 100_000;
        let fault = |rng: &mut Rng| PlannedFault {
            at: rng.range(12_000, heal_at - 7_000),
            fault: kinds[rng.below(kinds.len() as u64) as usize],
            target: if rng.permille(800) {
                FaultTarget::Leader
            } else {
                FaultTarget::Drawn
            },
            lasts: Some(rng.range(1_000, 6_000)),
        };
        let mut faults: Vec<PlannedFault> = (0..12).map(|_| fault(&mut rng)).collect();
        faults.sort_by_key(|planned| planned.at);
        let mut settings = settings(30, 10, 10);
        settings.early_failover = true;
        settings.sync.mode = mode;
        settings.sync.strict = rng.permille(300);
        settings.rewind.use_pg_rewind = Some(true);
        let nodes = if rng.permille(700) { 3 } else { 5 };
        settings.sync.node_count = if nodes == 5 { 2 } else { 1 };
        Self {
            nodes,
            end_at: heal_at + recovery_period(&settings),
            settings,
            faults,
            heal_at,
            write_every: rng.range(20, 100),
            write_bytes: 200,
            ..Self::focused(seed, kinds)
        }
    }

    /// Like `flapping`, but the faults outlast the lease, so that terms are short and a timeline
    /// may end before any standby has followed it.
    pub fn short_terms(seed: u64) -> Self {
        const KINDS: [Fault; 5] = [
            Fault::EtcdCut,
            Fault::EtcdFreeze,
            Fault::Isolation,
            Fault::PeerCut,
            Fault::PostgresStall,
        ];
        let mut setup = Self::flapping(seed, SyncMode::Quorum, &KINDS);
        let short = settings(5, 1, 2);
        let settings = &mut setup.settings;
        (settings.ttl, settings.loop_wait) = (short.ttl, short.loop_wait);
        settings.retry_timeout = short.retry_timeout;
        for planned in &mut setup.faults {
            planned.at = 12_000 + planned.at / 2;
            planned.lasts = planned.lasts.map(|lasts| 2 * lasts);
        }
        setup.heal_at = 75_000;
        setup
    }

    /// A random setup in which the hosts of one or two nodes lack a library.
    pub fn with_unfit_hosts(seed: u64) -> Self {
        let mut setup = Self::draw(seed);
        setup.unfit_hosts = [seed, seed / 7].map(|it| it as usize % setup.nodes).into();
        setup
    }

    /// A setup with early failover in which leaders resign, amid partitions and other failures.
    pub fn resigning(seed: u64) -> Self {
        const KINDS: [Fault; 10] = [
            Fault::PostmasterCrashAfterLoad,
            Fault::BackendCrashAfterLoad,
            Fault::DiskHang,
            Fault::DiskFull,
            Fault::EtcdCut,
            Fault::PeerCut,
            Fault::LostReplies,
            Fault::AgentRestart,
            Fault::NodeDeath,
            Fault::Switchover,
        ];
        let mut rng = Rng::new(seed ^ 0x02E5_1600);
        let mut setup = Self::focused(seed, &KINDS);
        let settings = &mut setup.settings;
        settings.early_failover = true;
        settings.sync.mode = [SyncMode::On, SyncMode::Quorum][rng.below(2) as usize];
        settings.sync.strict = rng.permille(300);
        settings.disk_stall_timeout = settings.ttl / 3;
        setup
    }

    /// Draws the setup for a seed with faults of these kinds only.
    pub fn focused(seed: u64, kinds: &[Fault]) -> Self {
        let mut rng = Rng::new(seed ^ 0x5EED);
        let (ttl, loop_wait, retry_timeout, fault_period_s) = TIMES[rng.below(4) as usize];
        let mut settings = settings(ttl, loop_wait, retry_timeout);
        // `maybe_early` may enable it.
        settings.early_failover = false;
        settings.dcs_outage_demote_early = rng.permille(150);
        settings.use_slots = rng.permille(800);
        settings.failsafe_mode = rng.permille(300);
        settings.rewind = RewindPolicy {
            use_pg_rewind: rng.permille(500).then_some(true),
            replace_on_failure: rng.permille(300),
            replace_on_divergence: rng.permille(200),
        };
        if rng.permille(150) {
            settings.primary_start_timeout = Some(Duration::ZERO);
        }
        let heal_at = fault_period_s * 1000;
        let count = rng.range(1, 9);
        let mut faults: Vec<PlannedFault> = (0..count)
            .map(|_| any_fault(&mut rng, kinds, heal_at))
            .collect();
        if rng.permille(500) {
            cluster_faults(&mut rng, &mut faults, ttl * 1000, heal_at);
        }
        faults.sort_by_key(|f| f.at);
        let heavy = rng.permille(100);
        Self {
            seed,
            store: Store::Etcd,
            nodes: if rng.permille(800) { 3 } else { 2 },
            sites: &[],
            unfit_hosts: Vec::new(),
            end_at: heal_at + recovery_period(&settings),
            settings,
            faults,
            heal_at,
            write_every: rng.range(200, 900),
            write_bytes: if heavy { 400_000 } else { rng.range(80, 2000) },
            random_failures: true,
            native: false,
            poolers: false,
            injected: None,
            tags: BTreeMap::new(),
            first_leader: None,
            has_user_slot: false,
            operation: None,
            deletes_pods: false,
            delays_takeovers: false,
            cost_limit: None,
            ends_early: false,
            outage_at: None,
            storage: None,
            slow_links: None,
            write_pause_max_ms: None,
        }
    }
}

fn any_fault(rng: &mut Rng, kinds: &[Fault], heal_at: u64) -> PlannedFault {
    let earliest = if rng.permille(100) { 0 } else { 12_000 };
    let fault = kinds[rng.below(kinds.len() as u64) as usize];
    PlannedFault {
        at: rng.range(earliest, heal_at - 1000),
        fault,
        target: FaultTarget::Drawn,
        lasts: None,
    }
}

/// Moves all faults into a window of twice `ttl`, because isolated faults expose few bugs.
fn cluster_faults(rng: &mut Rng, faults: &mut [PlannedFault], ttl_ms: u64, heal_at: u64) {
    let begin = rng.range(
        12_000,
        (heal_at - 1000).saturating_sub(3 * ttl_ms).max(12_001),
    );
    for planned in faults {
        planned.at = begin + rng.below(2 * ttl_ms);
    }
}
