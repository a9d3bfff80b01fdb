//! Cluster members, as described by their member keys.

use crate::{
    BackupReport, CheckpointProgress, CopyProgress, Error, HistoryRow, LeaseId, Lsn, MemberName,
    MemberPoolers, MemberProgress, ReplicationLimits, Role, ScheduledRestart, ServerPhase,
    StandbyLag, StreamedWal, Tags, Timeline, Upstream,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Commands that wait for a checkpoint take a change of the member key for progress.
const CHECKPOINT_PUBLISH_INTERVAL_S: u64 = 5;

/// The status that a member publishes: the value of `members/<name>`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct MemberDoc {
    /// `postgres://host:port/db`.
    pub conn_url: Option<String>,
    /// `http(s)://host:port/patroni`.
    pub api_url: Option<String>,
    /// `postgres://host:port/db` of a connection pooler in front of the server.
    pub proxy_url: Option<String>,
    pub site: Option<String>,
    /// The state of PostgreSQL. Any text is accepted when the key is read.
    pub state: String,
    pub role: Option<Role>,
    /// The Patroni version that the member runs or is compatible with.
    pub version: Option<String>,
    /// The pgherd version; `None` for a Patroni member.
    pub pgherd: Option<String>,
    pub tags: Tags,
    /// Flush position on a primary, the larger of receive and replay on a standby.
    pub xlog_location: Option<Lsn>,
    /// Standby only.
    pub receive_lsn: Option<Lsn>,
    /// Standby only.
    pub replay_lsn: Option<Lsn>,
    /// `streaming` or `in archive recovery`.
    pub replication_state: Option<String>,
    pub timeline: Option<Timeline>,
    /// pgherd extension, on a primary that could not write the `history` key: the newest rows of the
    /// history of `timeline`, with only their timelines and positions.
    pub history: Option<Vec<HistoryRow>>,
    pub pending_restart: bool,
    /// The parameters that require the restart: name, current value, new value.
    pub pending_restart_reason: Vec<(String, String, String)>,
    pub scheduled_restart: Option<ScheduledRestart>,
    /// The node has seen that maintenance mode is on.
    pub pause: bool,
    /// A new primary whose control file still shows the old timeline (`checkpoint_after_promote` is
    /// false). It is not yet a valid source for pg_rewind.
    pub checkpoint_pending: bool,
    /// pgherd extension: the member cannot be rewound before the leader has completed that checkpoint.
    pub awaits_leader_checkpoint: bool,
    /// pgherd extension: the member's checkpointer is too busy to change whether commits wait. The
    /// value changes every few seconds while another member waits for that.
    pub awaits_checkpointer: Option<u64>,
    /// pgherd extension (`pgherd_reason`): a description of the member's current problem.
    pub trouble: Option<Error>,
    /// pgherd extension: why the member cannot currently be promoted, apart from its tags and lag.
    pub ineligible: Option<Error>,
    /// pgherd extension: the member has seen the DCS go back in time, and no leader has repaired
    /// the keys yet. Holds the highest timeline that had been reserved.
    pub dcs_rollback: Option<Timeline>,
    /// pgherd extension: the timeline to which the member was promoted outside pgherd, until the
    /// cluster has passed it.
    pub stray_timeline: Option<Timeline>,
    /// pgherd extension, on a leader in a synchronous mode: the effective
    /// `synchronous_standby_names`.
    pub sync_names: Option<String>,
    /// pgherd extension, on a standby: PostgreSQL has paused replay until it is restarted
    /// ([`crate::RunningServer::replay_held_up`]).
    pub replay_held_up: bool,
    /// pgherd extension: the member casts fencing votes as a standby and honors them as the leader.
    pub early_failover: bool,
    /// pgherd extension: as the leader, the member responds to a challenge with its `heartbeat`.
    pub supports_challenges: bool,
    /// pgherd extension: a value that keeps changing while a voter challenges the leader, in the
    /// keys of both.
    pub heartbeat: Option<u64>,
    /// pgherd extension: the member has given a failsafe acknowledgement, or may have before it
    /// started, and does not take over until that has expired.
    pub failsafe_hold: bool,
    /// pgherd extension: the data directory belongs to another cluster, or may be on another timeline
    /// with the ID of the cluster's.
    pub has_foreign_data: bool,
    /// pgherd extension: the member may act as the leader, although it shows no running primary.
    pub may_be_leader: bool,
    /// pgherd extension: the leader should choose another synchronous standby, if there is one.
    pub yields_sync: bool,
    /// pgherd extension: the member is a standby whose replay is delayed or paused.
    pub delays_replay: bool,
    /// pgherd extension: identifies the failsafe acknowledgement that keeps the member out of
    /// elections.
    pub failsafe_ack: Option<u64>,
    /// pgherd extension, on the leader: the `failsafe_ack` of each member on which it does not rely.
    pub failsafe_releases: BTreeMap<MemberName, u64>,
    /// pgherd extension, in a synchronous mode: the member's server was last seen without any
    /// [`crate::LocalCommits`].
    pub commits_wait: bool,
    /// pgherd extension: after a rollback of the DCS, the member does not use a restored lock.
    pub detects_rollback: bool,
    /// pgherd extension, while the leader lock is free: the members that may be a primary anyway.
    pub unfenced_members: BTreeSet<MemberName>,
    /// pgherd extension: the agent is stopping PostgreSQL in order to exit.
    pub shutting_down: bool,
    /// pgherd extension: the stall of this member that caused the last failover, unless
    /// `early_failover_timeout` would tolerate it now.
    pub stall: Option<crate::Stall>,
    /// pgherd extension: the member's replication slot. The default is [`MemberName::slot_name`].
    pub slot: Option<String>,
    /// pgherd extension: the fingerprints of the certificates that the REST API may present. There
    /// are two during a rotation.
    pub certificates: Vec<String>,
    /// pgherd extension, on a member that has poolers configured and on a leader that requests a
    /// pause.
    pub poolers: Option<MemberPoolers>,
    /// pgherd extension: the virtual IP addresses assigned to the member.
    pub virtual_ips: Vec<IpAddr>,
    /// pgherd extension: the member's conditions, the most severe first.
    pub conditions: Vec<crate::Condition>,
    /// pgherd extension: the local settings that must agree between members, by key.
    pub shared_settings: BTreeMap<String, String>,
    /// pgherd extension: the last check of the host.
    pub host: Option<crate::HostReport>,
    /// pgherd extension, with `failover_consumer_slots`: the consumers' slots that exist on the member.
    pub consumer_slots: Option<Vec<String>>,
    /// pgherd extension: an upper bound on the member's minimum etcd latency, in milliseconds.
    pub etcd_ms: Option<u64>,
    /// pgherd extension, during a clone or rewind.
    pub progress: Option<CopyProgress>,
    /// pgherd extension, during a base backup: the member needs no earlier WAL from its slot.
    pub streamed_wal: Option<StreamedWal>,
    /// pgherd extension, during a long fast shutdown or the checkpoints before it. It changes every
    /// few seconds, and the member abandons either if it stalls.
    pub checkpoint: Option<CheckpointProgress>,
    /// pgherd extension: how far the members that stream from this one are behind it.
    pub standbys: BTreeMap<MemberName, StandbyLag>,
    /// pgherd extension, on the leader: the members whose cascading standbys should stream from the
    /// leader instead, because its WAL does not reach those members.
    pub bypassed_sources: BTreeSet<MemberName>,
    /// pgherd extension: the limits with which PostgreSQL is running.
    pub replication_limits: Option<ReplicationLimits>,
    /// pgherd extension: the agent takes part in cluster operations.
    pub runs_operations: bool,
    /// The agent supports member records and the rotation of secrets.
    pub reads_records: bool,
    /// pgherd extension: the member's acknowledgement for the cluster operation.
    pub operation: Option<MemberProgress>,
    /// pgherd extension, on a member with a `backup` section.
    pub backup: Option<BackupReport>,
}

impl MemberDoc {
    pub fn is_running(&self) -> bool {
        self.state == ServerPhase::Running.as_str()
    }

    /// Whether PostgreSQL is running, or is a [warm standby](crate::Server::WarmStandby).
    pub fn is_operational(&self) -> bool {
        let is_starting = self.state == ServerPhase::Starting.as_str();
        self.is_running() || (is_starting && self.pgherd.is_some() && self.receive_lsn.is_some())
    }

    /// Whether the member accepts no writes, and cannot begin to without the leader lock.
    pub fn is_read_only_or_down(&self) -> bool {
        !self.may_be_leader
            && (matches!(self.role, Some(Role::Replica | Role::StandbyLeader)) || self.is_down())
    }

    /// Whether PostgreSQL has exited, and is not being started.
    pub fn is_down(&self) -> bool {
        let down = [
            ServerPhase::Stopped,
            ServerPhase::StartFailed,
            ServerPhase::Crashed,
        ];
        down.iter().any(|phase| self.state == phase.as_str())
    }

    /// Whether the member has no data and is not cloning any.
    pub fn waits_to_join(&self) -> bool {
        self.role == Some(Role::Uninitialized) && self.is_down()
    }

    /// Whether the member runs an earlier version of Patroni. False if its version is unknown.
    pub fn predates(&self, patroni: (u32, u32, u32)) -> bool {
        let parse = |version: &str| {
            let mut parts = version.split('.').map(|part| part.parse::<u32>().ok());
            let mut next = || parts.next().unwrap_or(Some(0));
            Some((next()?, next()?, next()?))
        };
        self.version
            .as_deref()
            .and_then(parse)
            .is_some_and(|it| it < patroni)
    }

    /// Whether the agent never reports `replication_state`, like the Patroni of Debian 12.
    pub fn omits_replication_state(&self) -> bool {
        self.predates((3, 0, 4))
    }

    pub fn is_streaming(&self) -> bool {
        self.replication_state.as_deref() == Some("streaming")
    }

    /// Whether the tags allow a promotion, and the member reports no obstacle to it.
    pub fn is_eligible(&self) -> bool {
        self.tags.allows_promotion() && self.ineligible.is_none()
    }

    /// Host and port of `conn_url`; the port is 5432 if the URL has none.
    pub fn endpoint(&self) -> Option<(String, u16)> {
        Self::endpoint_of(self.conn_url.as_deref()?)
    }
    /// Host and port of any connection URL.
    pub fn endpoint_of(url: &str) -> Option<(String, u16)> {
        let rest = url
            .strip_prefix("postgres://")
            .or_else(|| url.strip_prefix("postgresql://"))?;
        let authority = rest.split(['/', '?']).next()?.rsplit('@').next()?;
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, port.parse().ok()?),
            _ => (authority, 5432),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        (!host.is_empty()).then(|| (host.to_owned(), port))
    }
    /// What waits for this member's checkpointer, if anything does.
    pub fn checkpointer_wait(&self) -> Option<&'static str> {
        self.awaits_checkpointer.filter(|it| *it > 0)?;
        Some(match self.role {
            Some(Role::Primary) => {
                "the stop of the last synchronous standby waits for a checkpoint"
            }
            _ => "a switchover to this member waits for its restartpoint",
        })
    }
    /// The document without WAL positions, lag, latency and progress, which change constantly and
    /// need not be published promptly. The names of the standbys remain: until a new one is listed,
    /// the leader's next position would make it appear to lag.
    pub fn without_positions(&self) -> Self {
        let standbys = self.standbys.keys().cloned();
        // The first estimate is published promptly, or a short clone would never show any.
        let estimate = self.progress.filter(|it| it.eta_s.is_some());
        Self {
            xlog_location: None,
            receive_lsn: None,
            replay_lsn: None,
            etcd_ms: None,
            streamed_wal: None,
            progress: estimate.map(|it| CopyProgress {
                done_bytes: 0,
                total_bytes: None,
                eta_s: None,
                ..it
            }),
            checkpoint: self.checkpoint.map(|it| CheckpointProgress {
                elapsed_s: it.elapsed_s / CHECKPOINT_PUBLISH_INTERVAL_S,
                written_bytes: 0,
                expected_pause_s: it.expected_pause_s.map(|_| 0),
                ..it
            }),
            standbys: standbys.map(|name| (name, StandbyLag::default())).collect(),
            ..self.clone()
        }
    }
}

/// A member key.
#[derive(Clone, PartialEq, Debug)]
pub struct Member {
    /// The last part of the key.
    pub name: MemberName,
    /// The lease to which the key is attached.
    pub lease: Option<LeaseId>,
    /// The parsed value; all defaults if it was invalid.
    pub doc: MemberDoc,
}

impl Member {
    pub fn verification(&self) -> Option<crate::Verification> {
        self.doc.backup.as_ref()?.verification
    }

    pub fn replicates_from(&self) -> Option<&str> {
        self.doc.tags.replicatefrom.as_deref()
    }

    /// The furthest position in the member key; zero if it has none.
    pub fn position(&self) -> Lsn {
        let doc = &self.doc;
        doc.receive_lsn
            .max(doc.replay_lsn)
            .max(doc.xlog_location)
            .unwrap_or_default()
    }

    /// The name of the member's replication slot.
    pub fn slot_name(&self) -> String {
        self.doc
            .slot
            .clone()
            .unwrap_or_else(|| self.name.slot_name())
    }
    /// The member's server as a replication source.
    pub fn upstream(&self) -> Option<Upstream> {
        let (host, port) = self.doc.endpoint()?;
        Some(Upstream {
            member: self.name.clone(),
            host,
            port,
            has_slot: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_read_from_connection_urls() {
        let of = |url: &str| {
            MemberDoc {
                conn_url: Some(url.into()),
                ..MemberDoc::default()
            }
            .endpoint()
        };
        assert_eq!(
            of("postgres://10.0.0.1:5433/postgres"),
            Some(("10.0.0.1".into(), 5433))
        );
        assert_eq!(
            of("postgresql://db.example/x"),
            Some(("db.example".into(), 5432))
        );
        assert_eq!(
            of("postgres://[::1]:5434/x?y=z"),
            Some(("::1".into(), 5434))
        );
        assert_eq!(of("postgres://[::1]/x"), Some(("::1".into(), 5432)));
        for bad in ["", "http://a:1/", "postgres://", "postgres://a:99999/x"] {
            assert_eq!(of(bad), None, "{bad}");
        }
    }
}
