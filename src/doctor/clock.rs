//! Checks for clock skew between this host and a server of the DCS, or the agents of the managed store.
//!
//! pgherd's decisions do not depend on the wall clock, but certificates, logs and schedules do.

use super::Diagnosis;
use super::dcs_api::DcsApi;
use jiff::Timestamp;
use pgherd_managed_store::{Agent, Agents};
use pgherd_node_config::{Dcs, NodeSettings};

const DIFFERENCE_MAX_S: i64 = 10;

pub async fn check(settings: &NodeSettings) -> Option<Diagnosis> {
    let api = DcsApi::of(&settings.dcs).ok()?;
    let path = match settings.dcs {
        Dcs::Consul(_) => "/v1/status/leader",
        _ => "/version",
    };
    let date = api.get(path).await.ok()?.date?;
    let other = format!("{} at {}", settings.dcs.product(), api.endpoint);
    difference(&other, parse(&date)?, Timestamp::now())
}

pub async fn check_agent(agents: &Agents, agent: &Agent) -> Option<Diagnosis> {
    let date = agents.date(agent).await?;
    difference(&agent.name, parse(&date)?, Timestamp::now())
}

fn parse(date: &str) -> Option<Timestamp> {
    Some(jiff::fmt::rfc2822::parse(date).ok()?.timestamp())
}

fn difference(other: &str, other_time: Timestamp, own_time: Timestamp) -> Option<Diagnosis> {
    let seconds = (own_time.as_second() - other_time.as_second()).abs();
    if seconds <= DIFFERENCE_MAX_S {
        return None;
    }
    let message = format!("the clocks of this host and {other} differ by {seconds} s");
    let remedy = "synchronize the clocks of all servers with chrony or systemd-timesyncd";
    Some(Diagnosis::new(message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_is_reported() {
        let at = |second| Timestamp::from_second(second).unwrap();
        assert_eq!(difference("e", at(1_000_000), at(1_000_004)), None);
        for own_time in [900, 1100] {
            assert!(
                difference("e", at(1000), at(own_time))
                    .unwrap()
                    .message
                    .contains("100 s")
            );
        }
    }
}
