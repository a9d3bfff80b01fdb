//! Checks the simulator's etcd model against a real etcd. Random calls from two nodes go to both,
//! and after each call the results and the cluster state must match. Revisions and lease IDs are
//! implementation-specific and are not compared.

use crate::common::*;
use pgherd_sim::etcd::{Etcd as Model, Reply, Request};
use pgherd_sim::rng::Rng;
use pgherd_testkit::etcd::Etcd;
use pgherd_types::{
    ChangeIndex, Cluster, DcsError, DcsWrite, FailoverKey, HistoryRow, Initialize, LeaseId, Lsn,
    MemberDoc, Revision, RevisionGuard, SyncName, SyncNames, SyncSeen, SyncWrite, SystemId,
    Timeline,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const CALLS: u64 = 400;
const NAMES: [&str; 2] = ["a", "b"];

/// A lease in the model, its counterpart in etcd, and the node that owns it.
#[derive(Copy, Clone)]
struct Pair {
    model: LeaseId,
    real: LeaseId,
    node: usize,
}

struct Both {
    rng: Rng,
    model: Model,
    real: [Client; 2],
    leases: Vec<Pair>,
    /// The latest reads, from which the conditions of requests are derived.
    seen: (Arc<Cluster>, Cluster),
    happened: BTreeSet<String>,
}

impl Both {
    async fn new(seed: u64, etcd: &Etcd) -> Self {
        let real = NAMES.map(|name| node(name, &[etcd.url()]));
        let read = real[0].read(soon()).await.unwrap().cluster;
        let mut model = Model::default();
        model.cluster.index = read.index;
        let seen = (model.read(), read);
        Self {
            rng: Rng::new(seed),
            model,
            real,
            leases: Vec::new(),
            seen,
            happened: BTreeSet::new(),
        }
    }

    fn of_model(&mut self, node: usize, request: Request) -> Result<(), DcsError> {
        match self.model.serve(node, &NAMES[node].into(), &request, 0) {
            Reply::Yes | Reply::Ttl(_) => Ok(()),
            Reply::No => Err(DcsError::Conflict),
            Reply::Absent => Err(DcsError::KeyMissing),
            Reply::LeaseGone | Reply::NoTtl => Err(DcsError::LeaseExpired),
            reply @ (Reply::Granted(..)
            | Reply::All(_)
            | Reply::TookOver(_)
            | Reply::Remaining(_)) => {
                panic!("{reply:?}")
            }
        }
    }

    async fn grant(&mut self, node: usize) {
        let real = lease_of(&self.real[node]).await;
        let granted = self
            .model
            .serve(node, &NAMES[node].into(), &Request::Grant(60_000), 0);
        let Reply::Granted(model, _) = granted else {
            panic!("{granted:?}")
        };
        self.leases.push(Pair { model, real, node });
    }

    async fn renew(
        &mut self,
        lease: Pair,
        prove: bool,
    ) -> (Result<(), DcsError>, Result<(), DcsError>) {
        let mut model = self.of_model(lease.node, Request::KeepAlive(lease.model));
        if prove && model.is_ok() {
            model = self.of_model(lease.node, Request::CompareLeader(lease.model));
        }
        (
            model,
            self.real[lease.node]
                .renew(lease.real, prove, soon())
                .await
                .map(drop),
        )
    }

    async fn acquire(&mut self, lease: Pair) -> (Result<(), DcsError>, Result<(), DcsError>) {
        let (model, real) = match self.rng.below(3) {
            0 => (RevisionGuard::Unguarded, RevisionGuard::Unguarded),
            1 => (RevisionGuard::At(None), RevisionGuard::At(None)),
            _ => (
                RevisionGuard::At(self.seen.0.sync.revision()),
                RevisionGuard::At(self.seen.1.sync.revision()),
            ),
        };
        // The client treats a key that is already on its lease as acquired.
        let model = match self.model.leader_on(lease.model) {
            true => Ok(()),
            false => self.of_model(lease.node, Request::CreateLeader(lease.model, model)),
        };
        (
            model,
            self.real[lease.node]
                .acquire(lease.real, real, soon())
                .await,
        )
    }

    async fn write(
        &mut self,
        lease: Pair,
    ) -> (DcsWrite, Result<(), DcsError>, Result<(), DcsError>) {
        let (seen_model, seen_real) = (self.seen.0.clone(), self.seen.1.clone());
        let kind = self.rng.below(KINDS);
        let number = self.rng.range(1, 5);
        let model = made(kind, number, lease.node, &seen_model);
        let real = made(kind, number, lease.node, &seen_real);
        let of_model = self.of_model(
            lease.node,
            Request::Write(Some(lease.model), Arc::new(model.clone())),
        );
        (
            model,
            of_model,
            self.real[lease.node]
                .write(Some(lease.real), real, soon())
                .await,
        )
    }

    /// Revokes the lease, which has the same effect on the keys as its expiry.
    async fn end(&mut self, lease: Pair) {
        self.model.revoke(lease.model.as_i64());
        self.real[lease.node].revoke(lease.real, soon()).await;
    }

    fn compared(&self, cluster: &Cluster, of: fn(&Pair) -> LeaseId) -> Cluster {
        let number = |lease: Option<LeaseId>| {
            lease.map(|lease| {
                LeaseId::new(
                    self.leases
                        .iter()
                        .position(|pair| of(pair) == lease)
                        .unwrap_or(99) as i64,
                )
            })
        };
        let mut cluster = Cluster {
            index: ChangeIndex(0),
            ..cluster.clone()
        };
        if let Some(leader) = &mut cluster.leader {
            leader.lease = number(leader.lease);
        }
        if let Some(Initialize::InProgress { lease }) = &mut cluster.initialize {
            *lease = number(*lease);
        }
        cluster
            .members
            .values_mut()
            .for_each(|member| member.lease = number(member.lease));
        if let Some(config) = &mut cluster.config {
            config.mod_revision = Revision::new(0);
        }
        if let Some(failover) = &mut cluster.failover {
            failover.mod_revision = Revision::new(0);
        }
        if let SyncSeen::Valid(sync) = &mut cluster.sync {
            sync.mod_revision = Revision::new(0);
        }
        cluster
    }

    async fn step(&mut self) -> String {
        let (node, begun) = (self.rng.below(2) as usize, boottime());
        let own: Vec<_> = self
            .leases
            .iter()
            .copied()
            .filter(|pair| pair.node == node)
            .collect();
        if own.is_empty() || self.rng.permille(30) {
            self.grant(node).await;
            return "grant".into();
        }
        // Choose one of the two latest leases.
        let latest = own.len() as u64 - 1;
        let lease = own[(latest - self.rng.below(2).min(latest)) as usize];
        let (what, model, real) = match self.rng.below(100) {
            0..3 => {
                self.end(lease).await;
                return "revoke".into();
            }
            3..15 => {
                let prove = self.rng.permille(700);
                let (model, real) = self.renew(lease, prove).await;
                (format!("renew {prove}"), model, real)
            }
            15..30 => {
                let (model, real) = self.acquire(lease).await;
                ("acquire".into(), model, real)
            }
            30..35 => {
                let wanted = self.rng.permille(500).then(|| status(8));
                let model = self.of_model(
                    lease.node,
                    Request::Release(lease.model, wanted.clone().map(Box::new)),
                );
                (
                    "release".into(),
                    model,
                    self.real[lease.node]
                        .release(lease.real, wanted, soon())
                        .await,
                )
            }
            _ => {
                let (write, model, real) = self.write(lease).await;
                (format!("{write:?}"), model, real)
            }
        };
        // If a duplicate request was sent, an existing value is treated as a successful write.
        let delayed = boottime().since(begun) >= HEDGE_DELAY;
        assert!(
            model == real || (delayed && (&model, &real) == (&Err(DcsError::Conflict), &Ok(()))),
            "model and etcd about {what} by {}: {model:?}, {real:?}",
            NAMES[node]
        );
        let kind = what.split([' ', '(', '{']).next().unwrap_or_default();
        self.happened.insert(format!(
            "{kind} {}",
            if real.is_ok() { "done" } else { "refused" }
        ));
        what
    }
}

const KINDS: u64 = 15;

/// A write whose conditions match this cluster state.
fn made(kind: u64, number: u64, node: usize, seen: &Cluster) -> DcsWrite {
    let id = SystemId(7_000_000_000_000_000_000 + number);
    let text = format!("{{\"ttl\":{}}}", 30 + number);
    let failover_at = seen.failover.as_ref().map(|key| key.mod_revision);
    match kind {
        0 => DcsWrite::ClaimInitialize,
        1 => DcsWrite::FinishInitialize(id),
        2 => DcsWrite::DropInitialize,
        3 => DcsWrite::AdoptInitialize(id),
        4 => DcsWrite::Member(Box::new(MemberDoc {
            state: format!("running {number}"),
            ..MemberDoc::default()
        })),
        5 => DcsWrite::Status(status(number)),
        6 => DcsWrite::History(vec![HistoryRow {
            timeline: Timeline(number as u32),
            switch_lsn: Lsn(number),
            reason: "no recovery target specified".into(),
            at: None,
            new_leader: None,
        }]),
        7 => DcsWrite::ReserveTimeline {
            timeline: Timeline(number as u32),
            seen: seen.timeline_reserved,
        },
        9 if seen.config.is_some() || number == 5 => DcsWrite::ReplaceConfig {
            text,
            seen: seen.config.as_ref().map(|key| key.mod_revision),
        },
        8 | 9 => DcsWrite::Config(text),
        10 => {
            let request = FailoverKey {
                candidate: Some(NAMES[node].into()),
                ..FailoverKey::default()
            };
            DcsWrite::SetFailover {
                request,
                guard: if number > 2 {
                    RevisionGuard::At(failover_at)
                } else {
                    RevisionGuard::Unguarded
                },
            }
        }
        11 => DcsWrite::ClearFailover {
            seen: failover_at.unwrap_or(Revision::new(1)),
        },
        12 => {
            let standbys = [SyncName::from(NAMES[1 - node])]
                .into_iter()
                .collect::<SyncNames>();
            let (leader, quorum) = (NAMES[node].into(), number as u32);
            DcsWrite::Sync(SyncWrite {
                leader,
                quorum,
                standbys,
                seen: seen.sync.revision(),
            })
        }
        13 => DcsWrite::DropSync {
            seen: seen.sync.revision().unwrap_or(Revision::new(1)),
        },
        _ => DcsWrite::Failsafe(BTreeMap::from([(
            NAMES[node].into(),
            format!("http://h{number}/patroni"),
        )])),
    }
}

#[actix_rt::test]
async fn the_simulator_model_matches_etcd() {
    let etcd = Etcd::start();
    let mut happened = BTreeSet::new();
    for seed in 0..4 {
        etcd.ctl(&["del", "--prefix", "/service/main/"]);
        let mut both = Both::new(seed, &etcd).await;
        let mut trace = Vec::new();
        for _ in 0..CALLS {
            trace.push(both.step().await);
            let (model, real) = (
                both.model.read(),
                both.real[0].read(soon()).await.unwrap().cluster,
            );
            let compared = (
                both.compared(&model, |pair| pair.model),
                both.compared(&real, |pair| pair.real),
            );
            assert_eq!(
                compared.0,
                compared.1,
                "seed {seed}, after {:?}",
                &trace[trace.len().saturating_sub(8)..]
            );
            // Occasionally keep a stale read, so that conditions fail.
            if both.rng.permille(800) {
                both.seen = (model, real);
            }
        }
        happened.extend(both.happened);
    }
    let kinds: BTreeSet<_> = happened
        .iter()
        .filter_map(|text| text.split(' ').next())
        .collect();
    for kind in kinds {
        for end in ["done", "refused"] {
            let what = format!("{kind} {end}");
            assert!(
                happened.contains(&what),
                "never seen: {what}; seen: {happened:?}"
            );
        }
    }
}
