//! Switchover and failover: validates the request against the cluster and its members, writes the
//! `failover` key, and waits for the result. Responses use Patroni's wording, followed by the
//! cause.

use super::await_leader::{Awaited, RefusalSource, outcome};
use super::{Access, Now};
use crate::peer_prober::{ask, refused_request};
use futures_util::future::join_all;
use pgherd_clock::boottime;

use super::STATUS_POLL_INTERVAL;
use arc_swap::ArcSwap;
use pgherd_kernel::{
    NoCandidate, Obstacle, Received, Requirements, is_synchronous, may_become_voter, required_slots,
};
use pgherd_messages::cluster_requests::{Reply, RequestFailover};
use pgherd_types::NodeStatus;
use pgherd_types::{
    Cluster, DcsError, DcsWrite, FailoverKey, Member, MemberName, PeerReport, PeerResponse,
    PeerTarget, RefusedRequest, Revision, RevisionGuard, Schedule, Settings, Silence, err,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the leader may take to publish the end of a canceled checkpoint.
const CANCELLATION_TIMEOUT: Duration = Duration::from_secs(10);

const PROBE_TIMEOUT_MS: u64 = 2_000;

/// Both `Ok` and `Err` are responses for the client.
pub(super) async fn perform(access: &Access, request: RequestFailover) -> Result<Reply, Reply> {
    let Now {
        cluster,
        read_at,
        settings,
    } = access.cluster().await?;
    let leader = match request.leader {
        None => probe_leader(access, &cluster).await,
        Some(_) => None,
    };
    let leader_serves = matches!(
        leader,
        Some(PeerResponse::Status(_) | PeerResponse::Unreadable(_))
    );
    let is_last_resort = request.leader.is_none() && !leader_serves;
    if is_last_resort && !request.primary_is_down {
        require_fenced_primary(&request, &cluster, &settings, leader.as_ref())?;
    }
    // Such a candidate joins the quorum when the leader sees the request, so the leader validates it.
    let joins_quorum = request.allow_unfit
        && settings.sync_mode() == pgherd_types::SyncMode::Quorum
        && request
            .candidate
            .as_ref()
            .is_some_and(|it| cluster.prefers_another_host(it));
    if request.scheduled_at.is_none() && !joins_quorum {
        let members = candidates(&request, &cluster, &settings)?;
        let reports = probe(access, &members, request.action).await;
        judge(&request, &cluster, &settings, &reports, is_last_resort)?;
    }
    let key = key_of(&request);
    let awaited = Awaited::from_now(&request, key.clone(), &cluster, read_at);
    if let Err(cause) = access
        .write(DcsWrite::SetFailover {
            request: key,
            guard: RevisionGuard::Unguarded,
        })
        .await
    {
        log::error!(
            "{}: could not write the failover key to {}: {cause}",
            request.action,
            access.store()
        );
        return Err(Reply::new(503, "failed to write failover key into DCS"));
    }
    if request.scheduled_at.is_some() {
        return Ok(Reply::new(202, "Switchover scheduled"));
    }
    let timeout = settings.leader_change_timeout(is_last_resort);
    Ok(outcome(&access.status, awaited.written(boottime()), access, timeout).await)
}

impl RefusalSource for Access {
    async fn refused_request(&self) -> Option<RefusedRequest> {
        let status = self.status.load_full();
        let (cluster, _) = status.cluster.as_ref()?;
        let leader = cluster.leader_member()?;
        if leader.name == status.name {
            return status.refused_request.clone();
        }
        let url = leader.doc.api_url.as_ref()?;
        let asked = refused_request(&self.client, &leader.name, url);
        tokio::time::timeout(Duration::from_millis(PROBE_TIMEOUT_MS), asked)
            .await
            .ok()?
    }
}

/// Cancels a switchover that is scheduled, or whose checkpoint is running.
pub(super) async fn cancel(access: &Access) -> Result<Reply, Reply> {
    let Now { cluster, .. } = access.cluster().await?;
    let Some(key) = cluster.cancelable_request() else {
        return Err(Reply::new(404, "no switchover is scheduled"));
    };
    match access
        .write(DcsWrite::ClearFailover {
            seen: key.mod_revision,
        })
        .await
    {
        Ok(()) if key.schedule.is_some() => Ok(Reply::new(200, "scheduled switchover deleted")),
        Ok(()) => Ok(confirm_cancellation(&access.status, &cluster).await),
        Err(DcsError::Conflict) => Err(Reply::new(
            409,
            "the scheduled switchover was changed concurrently; nothing was deleted",
        )),
        Err(cause) => {
            log::error!(
                "could not clear the failover key in {}: {cause}",
                access.store()
            );
            Err(Reply::new(503, "failed to write failover key into DCS"))
        }
    }
}

/// The checkpoint may have ended just before the request was deleted. The leader's next member key
/// shows whether it still serves.
async fn confirm_cancellation(status: &ArcSwap<NodeStatus>, before: &Cluster) -> Reply {
    let name = before.leader.as_ref().map(|leader| &leader.name);
    let still_serves = || {
        let status = status.load();
        let leader = status.cluster()?.leader_member();
        match leader.filter(|leader| Some(&leader.name) == name && leader.doc.is_running()) {
            Some(leader) => leader.doc.checkpoint.is_none().then_some(true),
            None => Some(false),
        }
    };
    let outcome = async {
        loop {
            match still_serves() {
                Some(serves) => return serves,
                None => tokio::time::sleep(STATUS_POLL_INTERVAL).await,
            }
        }
    };
    match tokio::time::timeout(CANCELLATION_TIMEOUT, outcome).await {
        Ok(true) => Reply::new(200, "switchover canceled"),
        Ok(false) => Reply::new(409, "too late to cancel: the primary is shutting down"),
        Err(_) => Reply::new(
            409,
            "the request was deleted, but the leader still prepares a shutdown; see pgherd explain",
        ),
    }
}

fn key_of(request: &RequestFailover) -> FailoverKey {
    FailoverKey {
        mod_revision: Revision::default(),
        leader: request.leader.clone(),
        candidate: request.candidate.clone(),
        site: request.site.clone(),
        primary_is_down: request.primary_is_down,
        allow_unfit: request.allow_unfit,
        schedule: request.scheduled_at.clone().map(|moment| Schedule::At {
            at: moment.at,
            text: moment.text,
        }),
    }
}

/// The members that could become the leader, or an error if there are none. A switchover must not
/// lose commits, so synchronous mode allows only a synchronous standby. A failover may target any
/// member: the operator accepts the data loss.
fn candidates<'a>(
    request: &RequestFailover,
    cluster: &'a Cluster,
    settings: &Settings,
) -> Result<Vec<&'a Member>, Reply> {
    let switchover = request.action == "switchover";
    let synchronous = |name: &MemberName| {
        let is_named = request.candidate.is_some() || request.site.is_some();
        !switchover
            || is_synchronous(settings, cluster, name)
            || (is_named && may_become_voter(settings, cluster, name))
    };
    let leader = cluster.leader.as_ref().map(|leader| &leader.name);
    if request.leader.is_some() && request.leader.as_ref() != leader {
        return Err(Reply::new(412, "leader name does not match"));
    }
    if let Some(name) = &request.candidate {
        if !synchronous(name) {
            let defects = cluster.new_defects(name).join(", ");
            let hint = format!(
                "another standby is preferred, because the host of {name} has defects ({defects})"
            );
            let text = err!("candidate name does not match with sync_standby");
            return Err(Reply::new(
                412,
                text.with_hints(cluster.prefers_another_host(name).then_some(hint)),
            ));
        }
        let candidate = cluster
            .members
            .get(name)
            .ok_or_else(|| Reply::new(412, "candidate does not exists"))?;
        return Ok(vec![candidate]);
    }
    let current_site = cluster.leader_member().and_then(|it| it.doc.site.as_ref());
    if let Some(site) = request.site.as_ref().filter(|it| Some(*it) == current_site) {
        let text = format!("switchover is not possible: the leader is already in site {site}");
        return Err(Reply::new(412, text));
    }
    let others = cluster
        .members
        .values()
        .filter(|member| Some(&member.name) != leader)
        .filter(|member| request.site.is_none() || request.site == member.doc.site);
    if let Some(site) = request
        .site
        .as_ref()
        .filter(|_| others.clone().count() == 0)
    {
        let text = format!("switchover is not possible: can not find members in site {site}");
        return Err(Reply::new(412, text));
    }
    let able: Vec<_> = others.filter(|member| synchronous(&member.name)).collect();
    let only_synchronous = switchover && cluster.sync.active_in(settings.sync_mode()).is_some();
    let no_candidate = if only_synchronous {
        "can not find sync_standby"
    } else {
        "cluster does not have members except leader"
    };
    let place = request.site.as_ref().map(|site| format!(" in site {site}"));
    let place = place.unwrap_or_default();
    match able.is_empty() {
        true => Err(Reply::new(
            412,
            format!("{} is not possible: {no_candidate}{place}", request.action),
        )),
        false => Ok(able),
    }
}

/// The lock and the member key of a failed leader remain until its lease expires.
async fn probe_leader(access: &Access, cluster: &Cluster) -> Option<PeerResponse> {
    let leader = cluster.leader_member().filter(|it| it.doc.is_running());
    let mut reports = probe(access, leader.as_slice(), "failover").await;
    Some(reports.pop()?.response)
}

/// Refuses a manual failover that the election would hold back for lack of evidence.
fn require_fenced_primary(
    request: &RequestFailover,
    cluster: &Cluster,
    settings: &Settings,
    leader: Option<&PeerResponse>,
) -> Result<(), Reply> {
    let Some(candidate) = &request.candidate else {
        return Ok(());
    };
    let is_unreachable = matches!(leader, Some(PeerResponse::Silent(Silence::Unreachable(_))));
    let paused_leader = cluster.leader_member().filter(|it| it.doc.pause);
    let unfenced = Vec::from_iter(cluster.unfenced_members().iter().map(|it| it.as_str()));
    let cause = if let Some(leader) = paused_leader.filter(|_| is_unreachable) {
        format!(
            "{} is unreachable, and a primary is not fenced in maintenance mode",
            leader.name
        )
    } else if !unfenced.is_empty() {
        format!(
            "{} may still be a primary, because fencing was disabled by maintenance mode or a \
             change of the DCS",
            unfenced.join(", ")
        )
    } else if cluster.may_have_failsafe_primary(settings, candidate) {
        format!(
            "{candidate} is not in the failsafe key, so the former primary may still be running \
             in failsafe mode"
        )
    } else {
        return Ok(());
    };
    let command = FailoverKey::command(candidate, true);
    let text = err!(
        "failover is not possible: {cause}",
        hint = "make sure that it is down, then run {command}"
    );
    Err(Reply::new(412, text))
}

pub(super) async fn probe(access: &Access, members: &[&Member], purpose: &str) -> Vec<PeerReport> {
    let probes = members.iter().map(|member| async {
        let Some(api_url) = member.doc.api_url.clone() else {
            let response = PeerResponse::Silent("its member key has no api_url".into());
            return PeerReport {
                name: member.name.clone(),
                response,
            };
        };
        let peer = PeerTarget {
            name: member.name.clone(),
            api_url,
            timeout_ms: PROBE_TIMEOUT_MS,
        };
        ask(access.client.clone(), peer, purpose).await
    });
    join_all(probes).await
}

/// Applies the leader's eligibility rules to the responses of the candidates.
fn judge(
    request: &RequestFailover,
    cluster: &Cluster,
    settings: &Settings,
    reports: &[PeerReport],
    is_last_resort: bool,
) -> Result<(), Reply> {
    let key = key_of(request);
    let operator_override = request.leader.is_none();
    let requirements = Requirements {
        settings,
        cluster,
        received: match is_last_resort {
            true => Received::Anything,
            false => Received::CloseTo(cluster.status.optime),
        },
        last_resort: is_last_resort.then_some(&key),
        slots: if operator_override {
            BTreeSet::new()
        } else {
            required_slots(settings, cluster)
        },
        operator_override,
    };
    let is_chosen = request.candidate.is_some() || request.site.is_some();
    let cause = match requirements.able(reports, is_chosen) {
        Ok(_) => return Ok(()),
        // The leader waits briefly for a member that has just started.
        Err(NoCandidate::Able(members))
            if members
                .iter()
                .any(|(_, cause)| *cause == Obstacle::PositionUnknown) =>
        {
            return Ok(());
        }
        Err(cause) => cause,
    };
    let lacks_slots = matches!(&cause, NoCandidate::Able(members) if members.iter().any(|(_, cause)| matches!(cause, Obstacle::LacksSlots(_))));
    let hint = "GET /patroni on that member shows the cause; a failover to it is still possible";
    let text = err!(
        "{} is not possible: no good candidates have been found: {cause}",
        request.action
    )
    .with_hints(lacks_slots.then_some(hint));
    log::info!("{text}");
    Err(Reply::new(412, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::patroni_strings;
    use pgherd_types::{
        HistoryRow, Instant, LeaderKey, Lsn, MemberDoc, PeerStatus, StatusKey, SyncKey, SyncMode,
        SyncSeen, Timeline,
    };

    fn cluster(leader: Option<&str>, members: &[&str]) -> Cluster {
        let member = |name: &&str| {
            (
                (*name).into(),
                Member {
                    name: (*name).into(),
                    lease: None,
                    doc: MemberDoc::default(),
                },
            )
        };
        Cluster {
            leader: leader.map(|name| LeaderKey {
                name: name.into(),
                lease: None,
            }),
            members: members.iter().map(member).collect(),
            status: StatusKey {
                optime: Lsn(1_000),
                ..StatusKey::default()
            },
            ..Cluster::default()
        }
    }

    fn in_mode(mode: SyncMode) -> Settings {
        let mut settings = Settings::default();
        settings.sync.mode = mode;
        settings
    }

    fn names(found: Result<Vec<&Member>, Reply>) -> Result<String, Reply> {
        found.map(|members| {
            members
                .iter()
                .map(|m| m.name.as_str())
                .collect::<Vec<_>>()
                .join(" ")
        })
    }

    fn expected_reply(expected: Result<&str, &str>) -> Result<String, Reply> {
        expected
            .map(str::to_owned)
            .map_err(|text| Reply::new(412, text))
    }

    #[test]
    fn preconditions_are_checked_in_order() {
        for (leader, candidate, members, expected) in [
            (Some("a"), None, &["a", "b", "c"][..], Ok("b c")),
            (Some("a"), Some("c"), &["a", "b", "c"], Ok("c")),
            (None, Some("b"), &["a", "b"], Ok("b")),
            (
                Some("b"),
                Some("x"),
                &["a"],
                Err(patroni_strings::LEADER_MISMATCH),
            ),
            (
                Some("a"),
                Some("x"),
                &["a", "b"],
                Err(patroni_strings::UNKNOWN_CANDIDATE),
            ),
            (
                Some("a"),
                None,
                &["a"],
                Err(patroni_strings::NO_OTHER_MEMBERS),
            ),
        ] {
            let request = RequestFailover {
                action: "switchover",
                leader: leader.map(Into::into),
                candidate: candidate.map(Into::into),
                scheduled_at: None,
                site: None,
                primary_is_down: false,
                allow_unfit: false,
            };
            let cluster = cluster(Some("a"), members);
            let found = candidates(&request, &cluster, &Settings::default());
            assert_eq!(names(found), expected_reply(expected));
        }
        let request = RequestFailover {
            action: "switchover",
            leader: Some("a".into()),
            candidate: None,
            scheduled_at: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        };
        let leaderless = candidates(
            &request,
            &cluster(None, &["a", "b"]),
            &in_mode(SyncMode::On),
        )
        .map(|_| ());
        assert_eq!(
            leaderless,
            Err(Reply::new(412, patroni_strings::LEADER_MISMATCH))
        );
    }

    #[test]
    fn a_switchover_in_a_synchronous_mode_is_to_a_synchronous_standby() {
        let not_listed = Err(patroni_strings::SYNC_STANDBY_MISMATCH);
        let no_candidate = Err(patroni_strings::NO_SYNC_STANDBY);
        for (action, candidate, mode, listed, expected) in [
            ("switchover", Some("b"), SyncMode::On, &["B"][..], Ok("b")),
            ("switchover", Some("c"), SyncMode::On, &["b"], not_listed),
            (
                "switchover",
                Some("unknown"),
                SyncMode::On,
                &["b"],
                not_listed,
            ),
            (
                "switchover",
                Some("gone"),
                SyncMode::On,
                &["gone"],
                Err(patroni_strings::UNKNOWN_CANDIDATE),
            ),
            ("switchover", None, SyncMode::On, &["b", "gone"], Ok("b")),
            ("switchover", None, SyncMode::On, &["gone"], no_candidate),
            ("switchover", None, SyncMode::On, &[], no_candidate),
            // The leader is not a switchover candidate.
            ("switchover", None, SyncMode::On, &["a"], no_candidate),
            ("failover", Some("c"), SyncMode::On, &["b"], Ok("c")),
            (
                "switchover",
                Some("c"),
                SyncMode::Quorum,
                &["b"],
                not_listed,
            ),
            ("switchover", None, SyncMode::Quorum, &["b"], Ok("b")),
            ("failover", Some("c"), SyncMode::Quorum, &["b"], Ok("c")),
            ("switchover", Some("c"), SyncMode::Off, &["b"], Ok("c")),
        ] {
            let key = |leader: Option<&str>| {
                let standbys = listed.iter().map(|name| (*name).into()).collect();
                SyncSeen::Valid(SyncKey {
                    leader: leader.map(Into::into),
                    standbys,
                    ..SyncKey::default()
                })
            };
            let leader = (action == "switchover").then(|| "a".into());
            let request = RequestFailover {
                action,
                leader,
                candidate: candidate.map(Into::into),
                scheduled_at: None,
                site: None,
                primary_is_down: false,
                allow_unfit: false,
            };
            let active = Cluster {
                sync: key(Some("a")),
                ..cluster(Some("a"), &["a", "b", "c"])
            };
            let case = format!("{action} {candidate:?} {mode:?} {listed:?}");
            assert_eq!(
                names(candidates(&request, &active, &in_mode(mode))),
                expected_reply(expected),
                "{case}"
            );
            let not_yet = Cluster {
                sync: key(None),
                ..active
            };
            let asynchronous = candidates(&request, &not_yet, &Settings::default());
            assert_eq!(
                names(candidates(&request, &not_yet, &in_mode(mode))),
                names(asynchronous),
                "not active: {case}"
            );
        }
    }

    #[test]
    fn a_request_that_the_leader_would_reject_is_not_written() {
        let good = PeerStatus {
            streams: None,
            recovery_parameters_outdated: false,
            upstream: None,
            is_primary: false,
            position: Lsn(900),
            timeline: Some(Timeline(1)),
            priority: 1,
            safe_slots: None,
            watchdog_failed: false,
            candidacy: Default::default(),
            failsafe_ack_ms: 0,
            observed_at: Instant::default(),
            replayed: Lsn(0),
            replay_paused: false,
        };
        let row = HistoryRow {
            timeline: Timeline(1),
            switch_lsn: Lsn(1),
            reason: String::new(),
            at: None,
            new_leader: None,
        };
        let judged = |leader: Option<&str>, check_timeline, peer_status: &PeerStatus| {
            let settings = Settings {
                maximum_lag_on_failover: 100,
                check_timeline,
                ..Settings::default()
            };
            let cluster = Cluster {
                history: Some(vec![row.clone()]),
                ..cluster(leader, &["b"])
            };
            let request = RequestFailover {
                action: if leader.is_some() {
                    "switchover"
                } else {
                    "failover"
                },
                leader: leader.map(Into::into),
                candidate: Some("b".into()),
                scheduled_at: None,
                site: None,
                primary_is_down: false,
                allow_unfit: false,
            };
            let report = PeerReport {
                name: "b".into(),
                response: PeerResponse::Status(peer_status.clone()),
            };
            judge(
                &request,
                &cluster,
                &settings,
                &[report],
                cluster.leader.is_none(),
            )
        };
        let refused = |cause: &str| {
            let text = format!(
                "switchover is not possible: no good candidates have been found: Member b {cause}"
            );
            Err(Reply::new(412, text))
        };
        assert_eq!(judged(Some("a"), false, &good), Ok(()));
        assert_eq!(
            judged(Some("a"), true, &good),
            refused("is behind the cluster's timeline")
        );
        let lags = PeerStatus {
            position: Lsn(899),
            ..good.clone()
        };
        assert_eq!(
            judged(Some("a"), false, &lags),
            refused("exceeds maximum replication lag")
        );
        assert_eq!(
            judged(None, true, &lags),
            Ok(()),
            "a manual failover without a leader skips the checks"
        );
        let starts = PeerStatus {
            position: Lsn(0),
            ..good
        };
        assert_eq!(
            judged(Some("a"), false, &starts),
            Ok(()),
            "the leader waits for it"
        );
    }
}
