//! Reads the state of etcd: its members, whose addresses become endpoints, and their clocks.
//!
//! The member that receives a write computes the expiry time from its own clock, and etcd's leader
//! removes the key when its own clock reaches that time. A key can therefore expire early by the
//! difference between any two clocks, so that difference is added to every TTL. The host of the etcd
//! leader does not matter here, because a new etcd leader does not extend TTLs.

use super::Etcd2;
use super::request::send;
use super::wire::Request;
use crate::etcd::failure::Failure;
use crate::http::endpoint::Endpoint;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{DcsError, DcsResult, DcsSurvey, Error, Instant, err};
use serde::Deserialize;
use std::rc::Rc;
use std::time::Duration;

/// Members report whole seconds, so a skew of less than 2 s can go unnoticed. This allowance and the
/// margin of the fence cover 1 s each.
pub(super) const SKEW_ALLOWANCE_MIN_S: u64 = 1;
/// How long one member may take to report its time.
const CLOCK_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct Members {
    members: Vec<Member>,
}

#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
struct Member {
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// The offset of a member's clock from ours. It is a range because of the request latency.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClockOffset {
    min_ms: i64,
    max_ms: i64,
}

impl Etcd2 {
    pub(super) async fn survey_etcd(&self, deadline: Instant) -> DcsResult<DcsSurvey> {
        self.client.refresh_from_dns(deadline).await;
        let reply = send(&self.client, &Request::get("/v2/members"), deadline).await?;
        let invalid = |e| {
            DcsError::from(Failure::outcome_unknown(format!(
                "etcd returned an invalid member list: {e}"
            )))
        };
        let Members { members } = serde_json::from_slice(&reply.body.body).map_err(invalid)?;
        self.client
            .use_advertised(
                members.iter().flat_map(|member| &member.client_urls),
                deadline,
            )
            .await;
        let troubles = self.allow_for_skew(deadline).await.into_iter().collect();
        Ok(DcsSurvey {
            members: u32::try_from(members.len()).unwrap_or(u32::MAX),
            troubles,
            ..DcsSurvey::default()
        })
    }

    /// Adapts the TTL of the keys to the clock skew, and returns a warning if that is large.
    async fn allow_for_skew(&self, deadline: Instant) -> Option<Error> {
        let endpoints = self.client.transport.endpoints.order(boottime());
        let requests = endpoints.iter().map(|at| self.clock_offset(at, deadline));
        let offsets = futures_util::future::join_all(requests).await;
        let clocks: Vec<ClockOffset> = offsets.into_iter().flatten().collect();
        let skew = Skew::between(&clocks);
        // The member that has not responded may be the one with the wrong clock.
        let floor_s = match clocks.len() < endpoints.len() {
            true => self.skew_allowance_s.get(),
            false => SKEW_ALLOWANCE_MIN_S,
        };
        let allowance_s = skew.allowance_s().max(floor_s);
        self.skew_allowance_s.set(allowance_s);
        (skew.min_ms > SKEW_ALLOWANCE_MIN_S * 1000).then(|| {
            err!(
                "the clocks of etcd's members differ by {} s or more, so the keys of the v2 API \
                 get {allowance_s} s of additional TTL, which delays a failover",
                skew.min_ms / 1000,
                hint = "synchronize the clocks with NTP, or use etcd3"
            )
        })
    }

    /// The response contains the time in whole seconds.
    async fn clock_offset(&self, at: &Rc<Endpoint>, deadline: Instant) -> Option<ClockOffset> {
        let http = self.client.transport.pools.borrow().http.clone();
        let requested_at = jiff::Timestamp::now().as_millisecond();
        let sending = http.get(format!("{at}/version")).send();
        let response = tokio::time::timeout(left_until(deadline).min(CLOCK_QUERY_TIMEOUT), sending)
            .await
            .ok()?
            .ok()?;
        let responded_at = jiff::Timestamp::now().as_millisecond();
        let date = response.headers().get("Date")?.to_str().ok()?;
        let reported_ms = jiff::fmt::rfc2822::DateTimeParser::new()
            .parse_timestamp(date)
            .ok()?
            .as_millisecond();
        Some(ClockOffset {
            min_ms: reported_ms - responded_at,
            max_ms: reported_ms + 999 - requested_at,
        })
    }
}

/// The range of the difference between the fastest and the slowest clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Skew {
    min_ms: u64,
    max_ms: u64,
}

impl Skew {
    fn between(clocks: &[ClockOffset]) -> Self {
        let largest = |difference: fn(&ClockOffset, &ClockOffset) -> i64| {
            let pairs = clocks
                .iter()
                .flat_map(|a| clocks.iter().map(move |b| (a, b)));
            let ms = pairs.map(|(fast, slow)| difference(fast, slow)).max();
            ms.map_or(0, |ms| ms.max(0).unsigned_abs())
        };
        Self {
            min_ms: largest(|fast, slow| fast.min_ms - slow.max_ms),
            max_ms: largest(|fast, slow| fast.max_ms - slow.min_ms),
        }
    }

    /// Clocks that may be equal add nothing, so that the width of the range delays no failover.
    fn allowance_s(self) -> u64 {
        match self.min_ms {
            0 => 0,
            _ => self.max_ms.div_ceil(1000),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certain_skew_gets_an_allowance_for_its_largest_possible_value() {
        let ahead = |min_ms, max_ms| ClockOffset { min_ms, max_ms };
        assert_eq!(Skew::between(&[]), Skew::default());
        let uncertain = Skew::between(&[ahead(-500, 700), ahead(600, 1700)]);
        assert_eq!((uncertain.min_ms, uncertain.allowance_s()), (0, 0));
        let certain = Skew::between(&[ahead(-500, 700), ahead(4000, 5200), ahead(0, 900)]);
        assert_eq!((certain.min_ms, certain.allowance_s()), (3300, 6));
    }
}
