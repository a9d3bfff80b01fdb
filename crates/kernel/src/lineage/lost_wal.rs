//! Detects a data directory that has lost WAL, for example because its disk was restored from a
//! snapshot. Member name, lease and timeline are unchanged then. Only positions show it: the one
//! that a primary has published, those that its standbys have received, and the one that the
//! primary has published for each other member ([`super::flushed`]).

use crate::state::lineage::Position;
use crate::{Reason, View};
use pgherd_types::{
    Cluster, ControlData, Instant, Lsn, Member, MemberName, PeerReport, PeerResponse,
    RunningServer, Server, Timeline,
};

/// The smallest size of a WAL page, and a divisor of all others.
const WAL_PAGE_BYTES: u64 = 1024;
/// A crash is assumed to discard at most this much of an incomplete record.
const INCOMPLETE_RECORD_BYTES_MAX: u64 = 1 << 20;

/// The local WAL ends before a position that this node had flushed.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct LostWal {
    pub end: Lsn,
    pub flushed: Lsn,
}

impl LostWal {
    pub fn reason(self) -> Reason {
        Reason::WalLost {
            end: self.end,
            flushed: self.flushed,
        }
    }
}

/// The position that `member` published as the primary, unless it has been promoted to a later
/// timeline since, as after a point-in-time recovery.
fn published_by(cluster: &Cluster, member: &MemberName, timeline: Option<Timeline>) -> Option<Lsn> {
    let (publisher, published_on) = cluster.status.published_by.as_ref()?;
    (publisher == member && timeline? <= *published_on).then_some(cluster.status.optime)
}

/// Checks a running server, whose position is the end of its last complete record.
pub(crate) fn of_member(
    cluster: &Cluster,
    member: &MemberName,
    timeline: Option<Timeline>,
    end: Lsn,
) -> Option<LostWal> {
    let flushed = published_by(cluster, member, timeline).filter(|_| !end.is_zero())?;
    (end < complete_records_end(flushed)).then_some(LostWal { end, flushed })
}

/// Checks a member that was not the last primary. Its position must have been sampled after the
/// `status` key was read.
pub(crate) fn of_standby(
    cluster: &Cluster,
    member: &MemberName,
    timeline: Option<Timeline>,
    end: Lsn,
) -> Option<LostWal> {
    let &(flushed_on, flushed) = cluster.status.flushed.get(member)?;
    (!end.is_zero() && (timeline?, end) < (flushed_on, flushed)).then_some(LostWal { end, flushed })
}

/// A flush ends at a record or at a page boundary, and only the latter can lie inside a record that
/// a crash discards.
pub(super) fn is_record_end(flushed: Lsn) -> bool {
    !flushed.0.is_multiple_of(WAL_PAGE_BYTES)
}

/// Up to where a flushed position is assumed to cover complete records.
pub(super) fn complete_records_end(flushed: Lsn) -> Lsn {
    match is_record_end(flushed) {
        true => flushed,
        false => Lsn(flushed.0.saturating_sub(INCOMPLETE_RECORD_BYTES_MAX)),
    }
}

/// Checks this node's running server. In maintenance mode the operator may replace the data.
pub(crate) fn of_running(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
) -> Option<LostWal> {
    if view.settings.pause || view.system_id_changed(cluster) {
        return None;
    }
    of_member(
        cluster,
        &view.me.name,
        running.timeline,
        running.position()?,
    )
}

impl View {
    /// A promotion that failed after recovery had ended may have stopped below the elected
    /// position. Its new timeline would win the next election, so the WAL must reach that position
    /// first.
    pub(crate) fn note_failed_promotion(&mut self) {
        let control = self.control();
        let timeline = control.map(ControlData::wal_timeline);
        if self.promotion.last_attempt.is_some() && timeline == self.leadership.reservation() {
            let floor = complete_records_end(self.promotion.elected_at_lsn);
            self.lineage
                .lost(timeline.map(|timeline| (timeline, floor)));
        }
    }

    /// Remembers a loss of WAL until this node has passed that position or runs as the primary.
    pub(crate) fn note_lost_wal(&mut self, now: Instant) {
        let Some(cluster) = self.cluster.get() else {
            return;
        };
        if cluster.status.shutdown_timeline().is_none() {
            self.lineage.last_published = cluster.status.optime;
        }
        let flushed = self.own_flushed(cluster);
        let read_at = self.lineage.flushed_read(flushed, now);
        let Some(postgres) = self.postgres.get() else {
            return;
        };
        // An earlier observation may precede the flush. An election always uses a later one.
        let observed_at = self.postgres.when();
        let leaderless_since = self.history.leaderless_since().unwrap_or(read_at);
        let flushed = flushed.filter(|_| observed_at >= Some(read_at.min(leaderless_since)));
        let serving = postgres.serving();
        self.lineage.has_streamed &= !matches!(postgres.server, Server::Stopped | Server::Starting);
        // After the shutdown of the primary, the upstream can only be another standby.
        self.lineage.has_streamed |=
            cluster.status.shutdown_timeline().is_none() && serving.is_some_and(|it| it.streaming);
        let local = match serving {
            Some(running) => running.timeline.zip(running.position()),
            None => postgres
                .control()
                .and_then(|control| Some((control.wal_timeline(), control.wal_extent?))),
        };
        let Some((timeline, end)) = local else {
            return;
        };
        if self.settings.pause || self.system_id_changed(cluster) || self.lineage.primary_verified()
        {
            self.lineage.lost(None);
        } else if let Some(lost) = of_member(cluster, &self.me.name, Some(timeline), end) {
            let published_on = cluster.status.published_by.as_ref().map(|(_, on)| *on);
            self.lineage
                .lost(published_on.map(|timeline| (timeline, lost.flushed)));
        } else if Some((timeline, end)) < flushed {
            self.lineage.lost(flushed);
        } else {
            self.lineage.reached((timeline, end));
        }
    }

    /// The timelines of a standby cluster are those of its source, which may have discarded WAL.
    fn own_flushed(&self, cluster: &Cluster) -> Option<Position> {
        let of = |name: &MemberName| cluster.status.flushed.get(name).copied();
        let former = self.former_name(cluster).and_then(|it| of(it.member()));
        let flushed = of(&self.me.name).max(former);
        flushed.filter(|_| self.settings.standby_cluster.is_none())
    }
}

/// Checks the leader's running server. The position of an elected standby has been accepted by the
/// election or by an operator; this applies to one that has inherited the lock from the last agent.
pub(crate) fn of_leader(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
) -> Option<LostWal> {
    let was_elected = running.in_recovery && !view.promotion.elected_at_lsn.is_zero();
    of_running(view, cluster, running).filter(|_| !was_elected)
}

/// The highest position that this node is known to have flushed as the primary of `timeline`.
pub(crate) fn highest_flushed(
    view: &View,
    cluster: &Cluster,
    timeline: Timeline,
    reports: &[PeerReport],
) -> Lsn {
    let status = &cluster.status;
    // Older releases do not name the publisher.
    let is_own_unnamed = status.published_by.is_none() && cluster.status_is_leaders;
    let published = published_by(cluster, &view.me.name, Some(timeline))
        .or(is_own_unnamed.then_some(status.optime));
    let members = cluster.members.values();
    let in_member_keys = members
        .filter(|member| member.doc.timeline == Some(timeline))
        .map(Member::position);
    let probed = reports.iter().filter_map(|report| match &report.response {
        PeerResponse::Status(status) => {
            (status.timeline == Some(timeline)).then_some(status.position)
        }
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
    });
    let positions = in_member_keys.chain(probed).chain(published);
    positions.max().unwrap_or_default()
}
