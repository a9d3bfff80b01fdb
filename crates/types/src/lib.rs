//! The data types shared by all pgherd crates. This crate makes no decisions, reads no clock and
//! performs no I/O.
//!
//! - Basic values: `instant`, `lsn`, `timeline`, `host_port`, `error`, `suggestion`,
//!   `progress_timer`, `backoff`, `shell_word`.
//! - The DCS: `cluster`, `settings`, `lease`, `observed_lease`, `revision`, `writes`, `store`,
//!   `dcs_survey`, `cluster_id`.
//! - Members: `member`, `member_name`, `kept_name`, `role`, `tags`, `site`, `member_record`,
//!   `known_cluster`.
//! - What a member publishes: `node_status`, `condition`, `counts`, `lag`, `progress`,
//!   `checkpoint`, `backup`, `disk`, `host`, `network`, `program`.
//! - The local server: `postgres`, `operation`, `upstream`, `slot`.
//! - Synchronous replication: `sync`, `sync_names`, `local_commits`.
//! - Leader changes: `manual`, `reinitialization`, `peer`, `address`, `early`, `losses`,
//!   `failover`.
//! - Cluster operations: `cluster_operation`, `member_change`, `restore`, `rolling_restart`,
//!   `rotation`, `upgrade`.
//! - Standby clusters: `standby_cluster`, `standby_cluster_report`, `site_record`.
//! - Routing clients: `callback`, `pooler`, `virtual_ip`.

pub mod address;
mod backoff;
pub mod backup;
pub mod callback;
mod checkpoint;
pub mod cluster;
mod cluster_id;
pub mod cluster_operation;
pub mod condition;
mod counts;
pub mod dcs_survey;
pub mod disk;
pub mod early;
pub mod error;
pub mod failover;
pub mod host;
mod host_port;
pub mod instant;
pub mod kept_name;
mod known_cluster;
pub mod lag;
pub mod lease;
pub mod local_commits;
pub mod losses;
pub mod lsn;
pub mod manual;
pub mod member;
pub mod member_change;
pub mod member_name;
pub mod member_record;
pub mod network;
pub mod node_status;
pub mod observed_lease;
pub mod operation;
pub mod peer;
pub mod pooler;
pub mod postgres;
mod program;
pub mod progress;
mod progress_timer;
mod reinitialization;
pub mod restore;
pub mod revision;
pub mod role;
pub mod rolling_restart;
pub mod rotation;
pub mod settings;
mod shell_word;
pub mod site;
pub mod site_record;
pub mod slot;
pub mod standby_cluster;
pub mod standby_cluster_report;
pub mod store;
mod suggestion;
pub mod sync;
pub mod sync_names;
pub mod tags;
pub mod timeline;
pub mod upgrade;
pub mod upstream;
pub mod virtual_ip;
pub mod writes;

pub use address::{MEMBER_HEADER, addressee, authority, is_addressee};
pub use backoff::{Backoff, FailureSeries};
pub use backup::{BackupKind, BackupReport, LatestBackup, PassedVerification, Verification};
pub use callback::CallbackAction;
pub use checkpoint::CheckpointProgress;
pub use cluster::{Cluster, ConfigKey, Initialize, LeaderKey, LockEnd, StatusKey, StoreRecovery};
pub use cluster_id::ClusterId;
pub use cluster_operation::{
    ClusterOperation, Ending, Keep, Lineage, Machines, MemberProgress, MembersWork, OperationKind,
    OperationRequest, OperationState, OperationTask, Plan, Planned, Revert, Stage, TaskEnd,
};
pub use condition::{Condition, Severity};
pub use counts::{Counts, Times};
pub use dcs_survey::DcsSurvey;
pub use disk::{Disk, DiskError, DiskSpace, DiskTrouble, DiskUse, Inodes};
pub use early::{Contact, EarlyReport, FencingVote, RESIGNATION_HEADER, Reach, Resignation};
pub use error::{Error, Result, ResultExt};
pub use failover::{FAILOVERS_MAX, FailoverCause, FailoverSummary, LeaderLoss, Stall, WalLoss};
pub use host::{AlteredValue, HostReport};
pub use host_port::HostPort;
pub use instant::{Instant, Now, WallTime, millis};
pub use known_cluster::KnownCluster;
pub use lag::{Lag, StandbyLag};
pub use lease::{FenceDue, FenceOrder, LeaseGrant, LeaseId};
pub use local_commits::LocalCommits;
pub use losses::Losses;
pub use lsn::{Lsn, WalPadding};
pub use manual::{
    FailoverKey, HandoverKind, NodeRequest, NodeRequestResult, RequestId, RestartFilter,
    RestartRequest, Schedule, ScheduledRestart,
};
pub use member::{Member, MemberDoc};
pub use member_change::{MemberAction, MemberChange};
pub use member_name::MemberName;
pub use member_record::{MemberRecord, MemberRecords, RecordedState};
pub use network::SlowNetwork;
pub use node_status::{NodeStatus, RefusedRequest};
pub use observed_lease::ObservedLease;
pub use operation::{CloneMethods, Operation, OperationEnd, OperationId, StopMode, WalComparison};
pub use peer::{Candidacy, PeerReport, PeerResponse, PeerStatus, PeerTarget, ServerWal, Silence};
pub use pooler::{
    MemberPoolers, OnPauseTimeout, PauseId, PauseReport, PauseRequest, PauseResponse, PoolerOrder,
    PoolerSettings, PoolerTarget,
};
pub use postgres::{
    CacheWarmth, ControlData, DataDirectory, PostgresState, Promotion, ReplicationLimits,
    RunningServer, Server, ServerPhase, StartTrouble, SyncFlag, SyncReport, SystemId, WalSender,
};
pub use program::Program;
pub use progress::{CopyKind, CopyProgress, Progress, StreamedWal};
pub use progress_timer::ProgressTimer;
pub use reinitialization::{LeaderTerm, Reinitialization, ReinitializationResult};
pub use restore::{
    Bound, RecoveryEnd, Restore, RestoreFindings, RestorePhase, RestorePoint, RestoreQuery,
    RestoreStep, RestoreTarget, RestoredTimeline,
};
pub use revision::{ChangeIndex, Revision};
pub use role::Role;
pub use rolling_restart::{RestartPhase, RestartStep, RollingRestart};
pub use rotation::{PhaseResult, Rotation, RotationAttempt, RotationPhase};
pub use settings::{LocalPolicy, RewindPolicy, Settings};
pub use shell_word::shell_word;
pub use site::CrossSite;
pub use slot::{
    ConsumerSlot, Decoding, LeaderSlots, PermanentSlot, SeenSlot, SlotChange, SlotComparison,
    SlotFault, SlotKind, SlotMatcher, SlotNote, SlotReport, SlotSettings, SlotTarget, WalRetention,
    Xid,
};
pub use standby_cluster::{StandbyCluster, are_same_hosts};
pub use standby_cluster_report::{StandbyClusterReport, StandbyClusterState};
pub use store::StoreDescription;
pub use suggestion::suggestion;
pub use sync::{
    StandbyNames, SyncApply, SyncKey, SyncKind, SyncMode, SyncName, SyncNames, SyncSeen,
    SyncSettings,
};
pub use tags::Tags;
pub use timeline::{HistoryRow, Timeline, TimelineCause, TimelineOrigin};
pub use upgrade::{
    AcceptedLosses, Converted, ShutdownCheckpoint, Upgrade, UpgradePhase, UpgradeRecord,
    UpgradeStep, UpgradeTask, WaitedFor,
};
pub use upstream::Upstream;
pub use virtual_ip::{AddressClaim, AddressClaims, AddressRole, VirtualIp};
pub use writes::{DcsError, DcsResult, DcsWrite, RevisionGuard, SyncWrite, SystemChange, TakeOver};

/// The Patroni version with which this agent is wire-compatible. It is published in the member key
/// and in REST responses, because tools compare it.
pub const COMPATIBLE_VERSION: &str = "4.1.4";
/// pgherd's own version.
pub const PRODUCT_VERSION: &str = env!("CARGO_PKG_VERSION");
