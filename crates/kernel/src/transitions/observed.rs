//! Routes each observation to the part of the view that it changes.

use super::leader_change::LeaderHealth;
use crate::early::{self, EarlyFact};
use crate::report::slow_network;
use crate::slots::LeaderPositions;
use crate::state::view::View;
use crate::sync::{Waiver, verification, waiver};
use crate::{Observation, checkpoint};
use alloc::vec::Vec;
use pgherd_types::{Instant, Now, PeerReport, PeerResponse, Reach, SyncApply};

impl View {
    /// The only way in which an observation changes the view.
    pub fn apply(&mut self, fact: Observation, now: Now) {
        let before = self.cluster.get().cloned();
        let leader = before.as_ref().and_then(|cluster| cluster.leader.as_ref());
        let health = leader.map_or_else(LeaderHealth::default, |key| self.health_of(key, now.mono));
        let changes_cluster =
            matches!(fact, Observation::Cluster { .. } | Observation::Settings(_));
        let shows_positions =
            matches!(fact, Observation::Cluster { .. } | Observation::Postgres(_));
        self.take(fact, now.mono);
        if shows_positions {
            self.note_currency(now.mono);
        }
        if let Some(cluster) = self.cluster.get().filter(|_| changes_cluster) {
            self.primary_defects.cluster_read(cluster);
        }
        if changes_cluster || self.known_cluster.is_none() {
            self.remember_cluster(now.mono);
        }
        self.note_leader_change(before.as_deref(), health, now);
        self.check_former_primary(now.mono);
        self.note_lost_wal(now.mono);
        self.note_lone_primary();
        if let Some(cluster) = self.cluster.get() {
            self.unreplicated.check_key(cluster, &self.me.name);
        }
        self.sync.waiver = waiver::next(self, now.mono);
        self.note_site_role(now.mono);
        self.note_restart_turn();
        self.note_operation_progress(now.mono);
        if self.unmanaged.is_some() {
            self.join_cluster();
        }
        self.begin_requested_shutdown(now.mono);
    }

    fn take(&mut self, fact: Observation, now: Instant) {
        match fact {
            Observation::Cluster { cluster, read_at } => {
                self.cluster_read(cluster, read_at, now);
                self.network.dcs_responded(now.since(read_at), now);
                self.network.slow = slow_network::found(self, now);
            }
            Observation::DcsLost { since } => {
                self.dcs_lost_since = Some(self.dcs_lost_since.unwrap_or(since));
                self.leader_lease.dcs_lost();
                // Only the DCS shows that an upstream standby is reinitialized and loses its slots.
                if crate::slots::has_upstream_standby(self) {
                    self.slots.readiness.forget();
                }
            }
            Observation::LeaseRenewed {
                grant,
                leader_proven,
            } => self.lease_renewed(grant, leader_proven, now),
            Observation::LeaseRefused { cause } => self.lease_refused(&cause, now),
            Observation::LeaderLeaseRead {
                lease,
                requested_at,
                remaining,
            } => self.leader_lease.read(lease, requested_at, remaining, now),
            Observation::LeaderAcquired(grant) => self.leader_acquired(grant, now),
            Observation::AcquireRefused(cause) => self.acquire_refused(&cause, now),
            Observation::LeaderReleased => self.leader_released(now),
            Observation::ReleaseRefused(cause) => self.release_refused(&cause, now),
            Observation::Written(write) => self.written(&write, now),
            Observation::WriteRefused(write, cause) => self.write_refused(&write, &cause, now),
            Observation::Postgres(state) => self.postgres_observed(state, now),
            Observation::Promoted(promotion) => self.promoted(promotion),
            Observation::Peers { round, reports } => self.peers_responded(round, reports, now),
            Observation::OperationFinished { id, end } => self.operation_finished(id, end, now),
            Observation::SlotsAligned { round, report } => self.slots_aligned(round, report, now),
            Observation::StandbyQueried {
                member,
                sent_at,
                wal,
            } => {
                self.requests.standby_queried_at = Some(now);
                verification::queried(self, &member, wal, sent_at);
            }
            Observation::SitesQueried { report, sent_at } => {
                self.sites_queried(report, sent_at, now)
            }
            Observation::SyncAligned { round, ok } => {
                if let Some((_, request)) = self.requests.sync.as_mut().filter(|(r, _)| *r == round)
                {
                    request.responded(now, ok);
                    match request.what {
                        SyncApply::ForceWal if ok => self.sync.wal_forced(),
                        SyncApply::Names(_) | SyncApply::UserNames if ok => {
                            self.sync.names_in_force(now)
                        }
                        _ => {}
                    }
                }
            }
            Observation::Settings(settings) => {
                // The change may have repaired or removed a slot that the primary could not create.
                if self.running().is_some_and(|it| !it.in_recovery) {
                    self.slots.failing.clear();
                }
                if self.settings.is_strict() && !settings.is_strict() {
                    self.sync.waiver = Waiver::Absent;
                }
                self.take_settings(settings, now);
            }
            Observation::Tags(tags) => self.take_tags(tags, self.undrained_tags.is_some()),
            Observation::Certificates(fingerprints) => self.me.certificates = fingerprints,
            Observation::Conditions(conditions) => self.me.conditions = conditions,
            Observation::SharedSettings(settings) => self.me.shared_settings = settings,
            Observation::NodeRequested { id, request } => self.requested(id, request, now),
            Observation::FailsafeAcknowledged { to, slots } => {
                self.slots.leader_positions = self.running().map(|running| LeaderPositions {
                    leader: to.clone(),
                    timeline: running.timeline,
                    slots,
                });
                self.failsafe.acknowledge(to, self.settings.ttl, now);
            }
            Observation::FailsafeAcksReceived {
                round,
                requested_at,
                refused,
                positions,
            } => {
                self.slots.member_positions = positions;
                let refused_by = refused.into_iter().map(|(name, _cause)| name).collect();
                self.failsafe_acks_received(round, requested_at, refused_by, now);
            }
            Observation::PoolerSettings(settings) => self.poolers.settings = settings,
            Observation::PoolersPaused(response) => self.poolers.response = Some(response),
            Observation::PoolerProblems(problems) => self.poolers.problems = problems,
            Observation::Checkpoint(report) => self.checkpoints.reported(report, now),
            Observation::Early(EarlyFact::TookOver {
                grant,
                write,
                revision,
            }) => self.took_over(grant, &write, revision, now),
            Observation::Early(EarlyFact::Contacted { member, contact }) => {
                self.member_contacted(member, contact, now)
            }
            Observation::Early(EarlyFact::MembersPolled { responses, .. })
                if self.key_is_ours() =>
            {
                self.contacts.poll_completed(&responses, now)
            }
            Observation::Early(fact) => {
                if let EarlyFact::MembersPolled { responses, .. } = &fact {
                    let responding = responses.iter().filter(|(_, it)| *it != Reach::Unknown);
                    self.leader_change.survivors = responding.map(|(it, _)| it.clone()).collect();
                }
                self.early.apply(fact, now)
            }
            Observation::WatchdogFailed(failed) => self.watchdog_failed = failed,
            Observation::Disks(found) => self.disks_observed(found, now),
            Observation::VirtualIps(addresses) => self.virtual_ips = addresses,
            Observation::HostChecked(report) => self.me.host = Some(report),
            Observation::BackupReported(report) => self.me.backup = Some(report),
            Observation::UpgradeRecorded(record) => self.me.upgrade = record,
            Observation::TaskEnded(end) => self.cluster_operation.task_ended(end, now),
            Observation::ShutdownRequested => match self.shutdown_requested_at {
                Some(_) => self.shutdown = self.shutdown.or(Some(now)),
                None => self.shutdown_requested_at = Some(now),
            },
        }
    }

    /// An isolated primary does not wait for its checkpoints, because it must stop serving soon. That
    /// also happens when the whole cluster is stopped.
    fn begin_requested_shutdown(&mut self, now: Instant) {
        if self.shutdown_requested_at.is_some()
            && (!checkpoint::postpones_shutdown(self, now) || early::isolated_at(self).is_some())
        {
            self.shutdown.get_or_insert(now);
        }
    }

    fn peers_responded(&mut self, round: u64, reports: Vec<PeerReport>, now: Instant) {
        if let Some(request) = self
            .requests
            .verification
            .as_mut()
            .filter(|it| it.what == round)
        {
            request.responded(now, true);
            let probed_at = request.at;
            return verification::responded(self, &reports, probed_at, now);
        }
        let Some(request) = self
            .requests
            .probe
            .as_mut()
            .filter(|request| request.what == round)
        else {
            return;
        };
        request.responded(now, true);
        let requested_at = request.at;
        if !self.key_is_ours() {
            let responding = reports
                .iter()
                .filter(|it| matches!(it.response, PeerResponse::Status(_)));
            self.leader_change.survivors = responding.map(|it| it.name.clone()).collect();
        }
        self.peers.responded(requested_at, reports);
    }
}
