//! Reads the state of etcd: its members, its leader and its alarms. The members' addresses become
//! endpoints.
//!
//! If the etcd leader runs on the primary's host, a host failure takes down both. The downtime then
//! doubles, because a new etcd leader resets all leases to their full TTL. The primary can
//! therefore move etcd's leadership to another host.
//!
//! With authentication, some versions of etcd allow these requests only to users with the role
//! root. They are optional, so pgherd continues without them.

use super::Etcd3;
use super::version::{advisory, known_fault};
use super::wire::{MembersReply, StatusReply, parse};
use crate::conditions::DCS_FEATURE_UNAVAILABLE;
use crate::etcd::advertised;
use crate::etcd::error::EtcdError;
use crate::etcd::failure::{Failure, with_advice};
use crate::etcd::wire::MemberInfo;
use crate::http::retries::Retries;
use futures_util::future::join_all;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{Backoff, DcsError, DcsResult, DcsSurvey, FailureSeries, Instant, err};
use serde::de::DeserializeOwned;
use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

/// The shortest time between two moves of etcd's leadership. It grows, because the primaries of
/// several clusters may move the leadership back and forth.
const MOVE_BACKOFF: Backoff = Backoff::from_secs(600, 24 * 3600);
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(1);
const TEXTS_MAX: usize = 8;

/// A request that etcd may deny, and the consequence if it does.
struct OptionalRequest {
    path: &'static str,
    consequence: &'static str,
}

const MEMBERS: OptionalRequest = OptionalRequest {
    path: "/cluster/member/list",
    consequence: "pgherd cannot discover etcd's other members, so list all of them in etcd3.hosts",
};
const STATUS: OptionalRequest = OptionalRequest {
    path: "/maintenance/status",
    consequence: "pgherd cannot report etcd's alarms, or that etcd's leader runs on the primary's host",
};
const MOVE: OptionalRequest = OptionalRequest {
    path: "/maintenance/transfer-leadership",
    consequence: "etcd3.move_leader has no effect",
};

impl OptionalRequest {
    fn report(&self, etcd: &Etcd3, denial: Option<&EtcdError>) {
        let text = denial.map(|denial| {
            err!(
                "etcd denied {} ({}): {}",
                self.path,
                denial.message,
                self.consequence,
                hint = "this etcd version requires the root role for this request; upgrade etcd or \
                        grant the role"
            )
        });
        etcd.findings.set(&DCS_FEATURE_UNAVAILABLE, self.path, text);
    }
}

/// The moves of etcd's leadership.
#[derive(Default)]
pub(super) struct LeadershipMoves(Cell<FailureSeries>);

impl LeadershipMoves {
    fn allowed(&self, now: Instant) -> bool {
        self.0.get().retry_at(MOVE_BACKOFF) <= Some(now)
    }
    fn done(&self, now: Instant) {
        let mut moves = self.0.get();
        moves.record(now);
        self.0.set(moves);
    }
}

impl Etcd3 {
    pub(super) async fn survey_etcd(
        &self,
        leading: bool,
        deadline: Instant,
    ) -> DcsResult<DcsSurvey> {
        self.read_survey(leading, deadline)
            .await
            .map_err(DcsError::from)
    }

    async fn read_survey(&self, leading: bool, deadline: Instant) -> Result<DcsSurvey, Failure> {
        self.client.refresh_from_dns(deadline).await;
        let members = self
            .if_permitted::<MembersReply>(&MEMBERS, deadline)
            .await?
            .map(|reply| reply.members);
        if let Some(members) = &members {
            let voters = members.iter().filter(|member| !member.is_learner);
            self.client
                .use_advertised(voters.flat_map(|member| &member.client_urls), deadline)
                .await;
        }
        let members = members.unwrap_or_default();
        let mut survey = DcsSurvey {
            members: u32::try_from(members.len()).unwrap_or(u32::MAX),
            ..DcsSurvey::default()
        };
        let status = self
            .if_permitted::<StatusReply>(&STATUS, deadline)
            .await?
            .unwrap_or_default();
        let errors = status.errors.into_iter().take(TEXTS_MAX);
        // The other errors, such as a missing leader, may be over long before the next survey.
        let alarms = errors.clone().filter(|text| text.contains("alarm:"));
        survey.failures = alarms.map(with_advice).collect();
        survey.refuses_writes = !survey.failures.is_empty();
        let troubles = errors.map(with_advice);
        survey.troubles = troubles.chain(known_fault(&status.version)).collect();
        survey.advisories = advisory(&status.version).into_iter().collect();
        if !leading || members.len() < 2 {
            MOVE.report(self, None);
            return Ok(survey);
        }
        let Some(leader) = members.iter().find(|member| member.id == status.leader) else {
            return Ok(survey);
        };
        survey.leader_here = Some(is_on_this_host(leader, deadline).await);
        let settings = self.client.settings();
        if settings.move_leader
            && survey.leader_here == Some(true)
            && self.moves.allowed(boottime())
        {
            survey.moved_to = self.move_leader(leader, &members, deadline).await;
        } else {
            MOVE.report(self, None);
        }
        Ok(survey)
    }

    /// `None` if etcd does not permit the request to this user.
    async fn if_permitted<T: DeserializeOwned>(
        &self,
        request: &'static OptionalRequest,
        deadline: Instant,
    ) -> Result<Option<T>, Failure> {
        match self.client.call(request.path, "{}", deadline).await {
            Err(Failure::Refused(e)) if e.is_permission_denied() => {
                request.report(self, Some(&e));
                Ok(None)
            }
            result => parse(&result.inspect(|_| request.report(self, None))?).map(Some),
        }
    }

    /// Moves the leadership to the first member on another host that accepts it, in the order of
    /// the configured endpoints, and returns its name. Only etcd's leader accepts this request.
    ///
    /// Unresponsive members come last: a transfer to a dead member blocks writes for an election
    /// timeout, and uses up the deadline.
    async fn move_leader(
        &self,
        leader: &MemberInfo,
        members: &[MemberInfo],
        deadline: Instant,
    ) -> Option<String> {
        let leader_endpoint = leader
            .client_urls
            .iter()
            .find_map(|url| advertised(url))
            .map(Rc::new)?;
        let can_lead = |member: &&MemberInfo| {
            member.id != leader.id && !member.is_learner && !member.client_urls.is_empty()
        };
        let settings = self.client.settings();
        let rank = |member: &&MemberInfo| {
            let urls: Vec<_> = member
                .client_urls
                .iter()
                .filter_map(|url| advertised(url))
                .collect();
            let position = settings.endpoints.iter().position(|it| urls.contains(it));
            position.unwrap_or(usize::MAX)
        };
        let probe = async |member| (member, self.responds(member, deadline).await);
        let mut candidates = join_all(members.iter().filter(can_lead).map(probe)).await;
        candidates.sort_by_key(|(member, responds)| (!responds, rank(member)));
        for (member, _) in candidates {
            if is_on_this_host(member, deadline).await {
                continue;
            }
            let body = serde_json::json!({"targetID": member.id.to_string()}).to_string();
            // The response is empty. Only a later status request shows whether the transfer
            // succeeded.
            let result = self
                .client
                .call_at(&leader_endpoint, MOVE.path, &body, deadline)
                .await;
            if let Err(Failure::Refused(e)) = &result
                && e.is_permission_denied()
            {
                MOVE.report(self, Some(e));
                return None;
            }
            if let Err(Failure::Refused(e)) = result {
                if e.is_not_leader() {
                    // The leadership has moved since the survey.
                    MOVE.report(self, None);
                    return None;
                }
                let text = err!(
                    "could not move etcd's leadership from {} to {}: {}",
                    leader.name,
                    member.name,
                    e.message,
                    hint = "see `etcdctl endpoint status --cluster`"
                );
                self.findings
                    .set(&DCS_FEATURE_UNAVAILABLE, MOVE.path, Some(text));
            } else if self.becomes_leader(member, deadline).await {
                log::info!(
                    "etcd's leadership was moved from {}, which is on this host, to {}",
                    leader.name,
                    member.name
                );
                MOVE.report(self, None);
                self.moves.done(boottime());
                return Some(member.name.clone());
            }
        }
        None
    }

    async fn responds(&self, member: &MemberInfo, deadline: Instant) -> bool {
        let Some(endpoint) = member.client_urls.iter().find_map(|url| advertised(url)) else {
            return false;
        };
        let deadline = deadline.min(boottime() + CANDIDATE_TIMEOUT);
        let endpoint = Rc::new(endpoint);
        let result = self.client.call_at(&endpoint, STATUS.path, "{}", deadline);
        matches!(result.await, Ok(_) | Err(Failure::Refused(_)))
    }

    async fn becomes_leader(&self, member: &MemberInfo, deadline: Instant) -> bool {
        let mut retries = Retries::default();
        loop {
            let status = self
                .client
                .call("/maintenance/status", "{}", deadline)
                .await
                .and_then(|reply| parse(&reply));
            if status.is_ok_and(|status: StatusReply| status.leader == member.id) {
                return true;
            }
            if !retries.wait_within(deadline).await {
                return false;
            }
        }
    }
}

async fn is_on_this_host(member: &MemberInfo, deadline: Instant) -> bool {
    for endpoint in member.client_urls.iter().filter_map(|url| advertised(url)) {
        let host = endpoint.host().trim_matches(['[', ']']).to_owned();
        let lookup = tokio::net::lookup_host((host, 9));
        let Ok(Ok(mut addresses)) = tokio::time::timeout(left_until(deadline), lookup).await else {
            continue;
        };
        if addresses.any(|address| is_own_address(address.ip())) {
            return true;
        }
    }
    false
}

/// Connecting a UDP socket sends nothing, but selects the source address. For an address of this
/// host, the source is the same address.
fn is_own_address(address: IpAddr) -> bool {
    let any = match address {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let source = UdpSocket::bind(SocketAddr::new(any, 0)).and_then(|socket| {
        socket.connect(SocketAddr::new(address, 9))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_recognized() {
        assert!(is_own_address(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(
            !is_own_address("192.0.2.1".parse().unwrap()),
            "a documentation address is never local"
        );
    }

    #[test]
    fn leadership_transfers_back_off() {
        let (moves, start) = (LeadershipMoves::default(), Instant::from_millis(1000));
        assert!(moves.allowed(start));
        moves.done(start);
        assert!(!moves.allowed(start + Duration::from_secs(599)));
        let second = start + Duration::from_secs(600);
        assert!(moves.allowed(second));
        moves.done(second);
        assert!(!moves.allowed(second + Duration::from_secs(1199)));
        assert!(moves.allowed(second + Duration::from_secs(1200)));
    }
}
