//! Pauses PgBouncer during a switchover, a planned restart of the primary, and the shutdown of its
//! agent, so that clients wait instead of receiving errors.
//!
//! 1. PostgreSQL runs its [checkpoints](crate::checkpoint) while clients are still active.
//! 2. The leader publishes `pgherd_poolers.pause` in its member key, with a request number and a
//!    heartbeat counter that increases every second.
//! 3. Every member, including the leader, pauses the poolers in its own configuration and reports
//!    the result in its member key.
//! 4. PostgreSQL is stopped when all members have reported, or after `pause_timeout`. The leader
//!    waits at most 1 s for an unresponsive pooler and 1.5 s for an unresponsive member.
//! 5. When the next primary accepts writes, each agent writes its `databases_file` and resumes its
//!    poolers. A pooler may read a file that another member writes, so it is resumed only when its
//!    console shows the new leader, or after 1 s.
//!
//! PgBouncer stays paused indefinitely, even after the connection that paused it has closed. A
//! pause is therefore a lease: a member resumes its poolers when it has seen no new heartbeat for
//! [`PAUSE_TTL`], without having to determine whether the leader is dead, frozen or partitioned. A
//! `PAUSE` that timed out can arrive after the `RESUME`, so in that case `RESUME` is sent twice.
//!
//! In case the agent itself dies, it starts `pgherd resume-poolers` before it pauses anything. That
//! process receives the console addresses, the passwords and the deadline over a pipe, and exits
//! when the pause ends. The guard process cannot do this job because it has no network code and a
//! fixed protocol, and the other members do not know this node's poolers.

mod memory;
pub mod pause;
mod route;

pub use memory::{Change, PoolerMemory, Received};
pub use route::{route, serving};

use crate::View;
use crate::report::member::phase;
use crate::state::update::ViewUpdate;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, Error, Instant, Member, MemberPoolers, OnPauseTimeout, PauseId, PauseReport,
    PauseRequest, PauseResponse, PoolerOrder, ServerPhase, err, millis,
};

/// Poolers stay paused for this long after the last heartbeat of the requesting leader.
pub const PAUSE_TTL: Duration = Duration::from_secs(3);
const PAUSE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A pause that is first seen with a higher heartbeat counter began without this node, and may be
/// left over from a failed leader.
const BEATS_MISSED_MAX: u64 = 1;
/// How long the leader waits for a member's first report. The member itself waits one second for an
/// unresponsive pooler.
const POOLER_REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// No pause exceeds `pause_timeout` by more than this. PgBouncer itself disconnects clients that
/// have waited for 120 s.
const PAUSE_OVERRUN_MAX: Duration = Duration::from_secs(60);

/// The desired state of this node's own poolers.
pub fn order(view: &View, now: Instant) -> PoolerOrder {
    if view.poolers.settings.count == 0 {
        return PoolerOrder::default();
    }
    PoolerOrder {
        lost: route(view, now).and_then(|route| route.lost),
        target: serving(view, now),
        pause: in_force(view, now),
    }
}

/// The pause that applies to this node's poolers, and when it expires without another heartbeat.
fn in_force(view: &View, now: Instant) -> Option<(PauseId, Instant)> {
    let heard = view.poolers.heard.as_ref()?;
    let until = heard.at + PAUSE_TTL;
    let is_ours = heard.pause.by == view.me.name;
    let is_withdrawn =
        is_ours && current(view, now).is_none_or(|change| change.number != heard.pause.number);
    let has_successor = serving(view, now).is_some_and(|target| target.member != heard.pause.by);
    (now < until && !is_withdrawn && !has_successor).then(|| (heard.pause.clone(), until))
}

/// The pause request in the cluster state just read. A heartbeat is dated from the start of the
/// read, so a delayed response does not extend the pause. The first read does not show the age of a
/// heartbeat, so only the next heartbeat counts.
pub fn heard(view: &View, cluster: &Cluster, read_at: Instant) -> Option<Received> {
    let before = view.poolers.heard.as_ref();
    let leader = cluster.leader.as_ref().map(|leader| &leader.name);
    let request = |member: &Member| {
        let PauseRequest { number, beat } = member.doc.poolers.as_ref()?.pause?;
        let by = member.name.clone();
        Some((PauseId { by, number }, beat))
    };
    let requests = cluster.members.values().filter_map(request);
    // The member key of a failed leader may still contain a request.
    let (pause, beat) = requests.max_by_key(|(pause, _)| {
        let is_known = before.is_some_and(|before| before.pause == *pause);
        (Some(&pause.by) == leader, is_known)
    })?;
    match before.filter(|before| before.pause == pause) {
        Some(before) if before.beat == beat => Some(before.clone()),
        None if beat > BEATS_MISSED_MAX => None,
        _ => {
            let is_first_reading = view.cluster.get().is_none();
            let at = if is_first_reading {
                read_at.minus(PAUSE_TTL)
            } else {
                read_at
            };
            Some(Received { pause, beat, at })
        }
    }
}

/// When the local pause or this node's pause request next expires.
pub fn ends_at(view: &View, now: Instant) -> Option<Instant> {
    let paused = in_force(view, now).map(|(_, until)| until);
    let asked = current(view, now).map(|change| change.needed_at + PAUSE_TTL);
    [paused, asked]
        .into_iter()
        .flatten()
        .filter(|at| *at > now)
        .min()
}

/// The change for which this node still requests a pause.
pub fn current(view: &View, now: Instant) -> Option<&Change> {
    view.poolers
        .change
        .as_ref()
        .filter(|change| !is_over(view, change, now))
}

/// Once the shutdown has begun, the pause lasts until the next leader, or this node, accepts
/// connections.
fn is_over(view: &View, change: &Change, now: Instant) -> bool {
    let needed = if change.stops {
        serving(view, now).is_none()
    } else {
        now < change.needed_at + PAUSE_TTL
    };
    !needed || now >= change.since + pause_limit(view)
}

/// The longest pause that this node requests.
pub(crate) fn pause_limit(view: &View) -> Duration {
    view.poolers.settings.pause_timeout + PAUSE_OVERRUN_MAX
}

/// The new or extended change, for a decision that needs a pause.
pub fn needed(view: &View, now: Instant) -> Change {
    let begun = current(view, now).cloned().unwrap_or_else(|| Change {
        // Based on the clock, so that a restarted agent continues with higher numbers.
        number: now.as_millis().max(view.poolers.last_number + 1),
        since: now,
        needed_at: now,
        stops: false,
    });
    Change {
        needed_at: now,
        ..begun
    }
}

/// The pooler state to publish in the member key after this decision, and when it next changes.
pub fn published(
    view: &View,
    update: Option<&ViewUpdate>,
    now: Instant,
) -> (Option<MemberPoolers>, Option<Instant>) {
    let change = match update {
        Some(ViewUpdate::PausesPoolers) => Some(needed(view, now)),
        Some(ViewUpdate::RefusesRequest(_) | ViewUpdate::RestartCalledOff(_)) => {
            current(view, now).filter(|change| change.stops).cloned()
        }
        _ => current(view, now).cloned(),
    };
    let beats =
        |change: &Change| millis(now.since(change.since)) / millis(PAUSE_HEARTBEAT_INTERVAL);
    let pause = change.as_ref().map(|change| PauseRequest {
        number: change.number,
        beat: beats(change),
    });
    let next_beat_at = change.as_ref().map(|change| {
        change.since + Duration::from_millis((beats(change) + 1) * millis(PAUSE_HEARTBEAT_INTERVAL))
    });
    let is_for_other_leader = |response: &&PauseResponse| response.pause.by != view.me.name;
    // The member key outlives the agent, and the leader would wait for its report.
    let has_left = view.shutdown.is_some() && phase(view) == ServerPhase::Stopped;
    let count = if has_left {
        0
    } else {
        view.poolers.settings.count
    };
    let poolers = MemberPoolers {
        count,
        pause,
        response: view
            .poolers
            .response
            .as_ref()
            .filter(is_for_other_leader)
            .cloned(),
        problems: if count > 0 {
            view.poolers.problems.clone()
        } else {
            Vec::new()
        },
    };
    let has_content = count > 0 || pause.is_some();
    (has_content.then_some(poolers), next_beat_at)
}

/// The progress of a pause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Progress {
    /// Every pooler that could be paused is paused.
    Paused,
    /// Waiting for these members or transactions, at most until this time.
    Awaiting(String, Instant),
    /// These transactions have outlasted `pause_timeout`.
    TimedOut(String),
}

/// Whether any member has poolers configured.
pub fn exist(view: &View) -> bool {
    view.poolers.settings.count > 0 || others(view).next().is_some()
}

/// The other members that have poolers configured.
fn others(view: &View) -> impl Iterator<Item = &Member> {
    let members = view.members();
    members.filter(move |member| {
        let has_poolers = member.doc.poolers.as_ref().is_some_and(|it| it.count > 0);
        member.name != view.me.name && has_poolers
    })
}

/// The report on this pause from each member that has poolers configured.
fn reports<'v>(view: &'v View, change: &Change) -> Vec<(&'v str, Option<&'v PauseReport>)> {
    let is_response = |response: &&PauseResponse| {
        response.pause.by == view.me.name && response.pause.number == change.number
    };
    let own = view.poolers.response.as_ref().filter(is_response);
    let own = (view.poolers.settings.count > 0)
        .then(|| (view.me.name.as_str(), own.map(|response| &response.report)));
    let others = others(view).map(|member| {
        let poolers = member.doc.poolers.as_ref();
        let response = poolers
            .and_then(|it| it.response.as_ref())
            .filter(is_response);
        (
            member.name.as_str(),
            response.map(|response| &response.report),
        )
    });
    own.into_iter().chain(others).collect()
}

pub fn progress(view: &View, change: &Change, now: Instant) -> Progress {
    let (mut busy, mut unreported) = (Vec::new(), Vec::new());
    for (member, report) in reports(view, change) {
        match report {
            Some(report) if report.complete => {}
            Some(report) => busy.extend(report.busy.iter().map(|pooler| (pooler, member))),
            None => unreported.push(member),
        }
    }
    let busy = with_members(busy);
    let settings = &view.poolers.settings;
    let pause_deadline = change.since + settings.pause_timeout;
    // This node's own report is only late, and may show a transaction that must not be terminated.
    let awaits_own = settings.on_pause_timeout == OnPauseTimeout::Cancel
        && unreported.contains(&view.me.name.as_str());
    let report_deadline = match awaits_own {
        true => pause_deadline + POOLER_REPORT_TIMEOUT,
        false => change.since + POOLER_REPORT_TIMEOUT,
    };
    let transactions = || format!("running transactions at {}", busy.join(", "));
    match (
        busy.is_empty(),
        unreported.is_empty() || now >= report_deadline,
    ) {
        (true, true) => Progress::Paused,
        (true, false) => Progress::Awaiting(unreported.join(", "), report_deadline),
        (false, _) if now >= pause_deadline => Progress::TimedOut(transactions()),
        (false, _) => Progress::Awaiting(transactions(), pause_deadline),
    }
}

/// The poolers that could not be paused, and those with transactions that the shutdown will abort.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PauseFailures {
    pub failed: Vec<String>,
    pub busy: Vec<String>,
    /// The problems that members report with their poolers, each after the member's name.
    pub problems: Vec<Error>,
}

pub fn shortcomings(view: &View, change: &Change) -> PauseFailures {
    let (mut failed, mut busy, mut unreported) = (Vec::new(), Vec::new(), Vec::new());
    for (member, report) in reports(view, change) {
        match report {
            Some(report) => {
                failed.extend(report.failed.iter().map(|pooler| (pooler, member)));
                busy.extend(report.busy.iter().map(|pooler| (pooler, member)));
            }
            None => unreported.push(format!("the poolers of member {member}")),
        }
    }
    let others = others(view).filter_map(|it| Some((&it.name, &it.doc.poolers.as_ref()?.problems)));
    let problems = [(&view.me.name, &view.poolers.problems)]
        .into_iter()
        .chain(others)
        .flat_map(|(member, problems)| {
            problems.iter().map(move |it| err!("{member}", source = it))
        });
    PauseFailures {
        failed: [with_members(failed), unreported].concat(),
        busy: with_members(busy),
        problems: problems.collect(),
    }
}

/// Names each pooler once, with the members that reported it. An address such as 127.0.0.1 means a
/// different pooler on each member.
fn with_members(reported: Vec<(&String, &str)>) -> Vec<String> {
    let mut poolers: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for (pooler, member) in reported {
        poolers.entry(pooler).or_default().push(member);
    }
    let name = |(pooler, members): (&String, Vec<&str>)| {
        let noun = if members.len() == 1 {
            "member"
        } else {
            "members"
        };
        format!("{pooler} ({noun} {})", members.join(", "))
    };
    poolers.into_iter().map(name).collect()
}
