//! Reads the state of etcd: its members, whose addresses become endpoints, and their clocks.
//!
//! With too much clock skew, keys expire earlier than pgherd assumes (see `CLOCK_SKEW_MAX_S`). The
//! host of the etcd leader does not matter here, because a new etcd leader does not extend TTLs.

use super::Etcd2;
use super::lease_state::CLOCK_SKEW_MAX_S;
use super::request::send;
use super::wire::Request;
use crate::etcd::failure::Failure;
use crate::http::endpoint::Endpoint;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{DcsError, DcsResult, DcsSurvey, Error, Instant, err};
use serde::Deserialize;
use std::rc::Rc;
use std::time::Duration;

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
        let troubles = self.clock_problem(deadline).await.into_iter().collect();
        Ok(DcsSurvey {
            members: u32::try_from(members.len()).unwrap_or(u32::MAX),
            troubles,
            ..DcsSurvey::default()
        })
    }

    /// Returns a warning if the clock skew is too large.
    async fn clock_problem(&self, deadline: Instant) -> Option<Error> {
        let endpoints = self.client.transport.endpoints.order(boottime());
        let requests = endpoints.iter().map(|at| self.clock_offset(at, deadline));
        let offsets = futures_util::future::join_all(requests).await;
        let clocks: Vec<ClockOffset> = offsets.into_iter().flatten().collect();
        let difference_ms = smallest_difference_ms(&clocks);
        let limit_ms = i64::try_from(CLOCK_SKEW_MAX_S * 1000).unwrap_or(i64::MAX);
        (difference_ms > limit_ms).then(|| {
            err!(
                "the clocks of etcd's members differ by {} s or more, so the leader key may expire \
                 too early with the v2 API",
                difference_ms / 1000,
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

/// The smallest possible difference between the fastest and the slowest clock.
fn smallest_difference_ms(clocks: &[ClockOffset]) -> i64 {
    let slowest_max_ms = clocks.iter().map(|clock| clock.max_ms).min();
    let fastest_min_ms = clocks.iter().map(|clock| clock.min_ms).max();
    match (slowest_max_ms, fastest_min_ms) {
        (Some(slowest), Some(fastest)) => (fastest - slowest).max(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_is_reported_only_if_it_is_certain() {
        let ahead = |min_ms, max_ms| ClockOffset { min_ms, max_ms };
        assert_eq!(smallest_difference_ms(&[]), 0);
        assert_eq!(
            smallest_difference_ms(&[ahead(-500, 700), ahead(600, 1700)]),
            0
        );
        assert_eq!(
            smallest_difference_ms(&[ahead(-500, 700), ahead(4000, 5200), ahead(0, 900)]),
            3300
        );
    }
}
