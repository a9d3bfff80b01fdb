//! Every condition that prevents a promotion, whatever the positions of the other members are. The
//! list of these conditions in `docs/concepts/failover.md` is generated from this table.

use super::conditions::*;
use super::facts::Facts;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::Instant;

/// The first row that applies gives the reason.
#[rustfmt::skip] // one row per condition
const TABLE: &[Row] = {
    use {Effect::*, Override::*};
    &[
        //  condition          effect  manual votes published, summary
        row(tags,              Bars,   No,   true,  false, "is not allowed to promote by its tags"),
        row(unknown_system,    Bars,   No,   true,  false, "cannot verify its system identifier"),
        row(watchdog,          Bars,   No,   true,  true,  "is not watchdog capable"),
        row(before_restore,    Bars,   No,   false, true,  "has data from before the restore"),
        row(rejects_agent,     Bars,   No,   true,  true,  "cannot query its PostgreSQL"),
        row(vetoed,            Bars,   No,   true,  true,  "was refused by pre_promote"),
        row(unregistered,      Bars,   No,   false, false, "is not in the failsafe key"),
        row(unfenced_members,  Delays, No,   true,  false, "has no evidence that the former primary is down"),
        row(failsafe_ack,      Delays, No,   true,  false, "may have given a failsafe acknowledgement"),
        row(unfenced_primary,  Delays, No,   true,  false, "waits for the fencing of the former primary"),
        row(failed_promotion,  Bars,   Once, true,  true,  "has just failed as the primary"),
        row(suspended_archive, Bars,   Once, true,  false, "has not replayed the WAL archive"),
        row(not_synchronous,   Bars,   Yes,  true,  false, "is not a synchronous standby"),
        row(lost_wal,          Bars,   Yes,  false, true,  "has lost WAL"),
        row(foreign_timeline,  Bars,   Yes,  false, false, "was promoted outside pgherd"),
        row(lag,               Bars,   Yes,  true,  false, "exceeds maximum replication lag"),
        row(before_shutdown,   Bars,   Yes,  true,  false, "lacks the last WAL of the former primary"),
        row(old_timeline,      Bars,   Yes,  true,  false, "is behind the cluster's timeline"),
        row(before_recovery,   Bars,   Yes,  false, false, "is behind the cluster's timeline"),
        row(other_results,     Bars,   Yes,  true,  false, "would compute other results than the primary"),
        row(lock_refused,      Warns,  Yes,  true,  true,  "cannot acquire the leader lock"),
        row(unfit_disk,        Warns,  Yes,  true,  true,  "has a disk problem"),
    ]
};

pub struct Row {
    condition: Rule,
    effect: Effect,
    pub manual: Override,
    /// The member's WAL position still proves that another member has every commit.
    votes: bool,
    /// The member key reports the reason, so that the leader chooses another synchronous standby and
    /// an operator sees it in time.
    is_published: bool,
    /// Follows the member's name in messages.
    pub summary: &'static str,
}

type Rule = fn(&Facts) -> Option<Verdict>;

#[derive(Copy, Clone, PartialEq, Eq)]
enum Effect {
    /// The member is not a candidate, and no other member waits for it.
    Bars,
    /// The condition ends soon, so members with less WAL wait.
    Delays,
    /// The member remains a candidate.
    Warns,
}

/// Whether a manual failover to the member overrides a condition.
#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Override {
    No,
    /// The request remains until a promotion succeeds, so only its first attempt is exempt.
    Once,
    /// The operator has accepted the data loss.
    Yes,
}

const fn row(
    condition: Rule,
    effect: Effect,
    manual: Override,
    votes: bool,
    is_published: bool,
    summary: &'static str,
) -> Row {
    Row {
        condition,
        effect,
        manual,
        votes,
        is_published,
        summary,
    }
}

impl Facts<'_> {
    /// The first selected row that applies and is not overridden.
    pub fn find(&self, select: impl Fn(&Row) -> bool) -> Option<(&'static Row, Verdict)> {
        let mut rows = TABLE
            .iter()
            .filter(|row| select(row) && !self.overrides(row.manual));
        rows.find_map(|row| Some((row, (row.condition)(self)?)))
    }

    /// Why the member must not acquire the leader lock, according to the rows of one kind.
    pub fn obstacle(&self, manual: Override) -> Option<Verdict> {
        let (_, verdict) = self.find(|row| row.manual == manual && row.effect != Effect::Warns)?;
        Some(verdict)
    }

    /// Why the member is not a candidate.
    pub fn bar(&self) -> Option<Reason> {
        let (_, verdict) = self.find(|row| row.effect == Effect::Bars)?;
        Some(verdict.reason)
    }

    pub fn is_barred(&self) -> bool {
        self.bar().is_some()
    }

    pub fn votes(&self) -> bool {
        self.find(|row| !row.votes).is_none()
    }

    /// Whether the member is the candidate of a manual failover.
    pub fn is_forced(&self) -> bool {
        self.request
            .is_some_and(|key| key.leader.is_none() && key.candidate.as_ref() == Some(self.name))
    }

    fn overrides(&self, manual: Override) -> bool {
        let is_first_attempt = |(view, _): (&View, Instant)| {
            let requested_at = view.history.request_seen_at();
            requested_at.is_some_and(|at| !view.promotion.has_failed_since(at))
        };
        match manual {
            Override::No => false,
            Override::Once => self.is_forced() && self.local.is_some_and(is_first_attempt),
            Override::Yes => self.is_forced(),
        }
    }
}

/// What this node's member key reports.
pub fn published(view: &View, now: Instant) -> Option<Reason> {
    let cluster = view.cluster.get().filter(|_| !view.leads(now))?;
    let (_, verdict) = Facts::local(view, cluster, None, now).find(|row| row.is_published)?;
    Some(verdict.reason)
}
