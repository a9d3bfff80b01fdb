//! Checks the managed store through its agents. `store_host` checks this machine.

use super::{Diagnosis, Report, clock, store_host};
use futures_util::future::join_all;
use pgherd_managed_store::{Agent, Agents, MemberOptions, RequestError};
use pgherd_messages::store_manager::StoreStatus;
use pgherd_types::{Result, err};

const NOT_CREATED: &str = "the store has not been created yet";

/// The responses of this node's agent, which comes first, and of the listed agents.
pub struct Survey<'a> {
    options: &'a MemberOptions,
    /// An error means that no request could be signed.
    agents: Result<Agents>,
    responses: Vec<(Agent, Result<StoreStatus, RequestError>)>,
    /// This node's agent has run before.
    pub was_started: bool,
}

impl<'a> Survey<'a> {
    pub async fn take(options: &'a MemberOptions) -> Self {
        let access = &options.access;
        let own = access.own.iter().map(|(own, _)| own);
        let others = access.members.iter().filter(|it| it.name != options.name);
        let agents = Agents::open(access, &options.scope);
        let responses = match &agents {
            Ok(agents) => agents.query_all(own.chain(others).cloned().collect()).await,
            Err(_) => Vec::new(),
        };
        let own = responses.first().and_then(|(_, own)| own.as_ref().ok());
        Self {
            options,
            agents,
            was_started: own.is_some() || !matches!(options.directory.try_exists(), Ok(false)),
            responses: Vec::from_iter(
                responses
                    .into_iter()
                    .map(|(agent, response)| (agent, response.map(|it| it.status))),
            ),
        }
    }

    /// Why this node's agent did not respond. A rejection is a problem of the store instead.
    pub fn own_failure(&self) -> Option<&RequestError> {
        let cause = self.responses.first()?.1.as_ref().err()?;
        (!cause.is_rejection()).then_some(cause)
    }

    /// Why an attempt to read the cluster would fail.
    pub fn obstacle(&self) -> Option<&'static str> {
        match self.best() {
            Some((_, status)) if status.quorum => None,
            Some((_, status)) if status.id.is_some() => Some("the store has no quorum"),
            // etcd can run without its agent.
            None if self.was_started => None,
            _ => Some(NOT_CREATED),
        }
    }

    pub async fn check(&self, report: &mut Report) {
        let is_own = |name: &String| *name == self.options.name;
        let mut members = self.own().into_iter().flat_map(|status| &status.members);
        let is_serving = members.any(|member| is_own(&member.name) && member.healthy);
        store_host::check(self.options, is_serving, report).await;
        if self.awaits_first_start() {
            report.skip("store", NOT_CREATED);
        }
        report.add("store", self.problems());
        if let Ok(agents) = &self.agents {
            let others = self.statuses().filter(|(agent, _)| !is_own(&agent.name));
            let skews = others.map(|(agent, _)| clock::check_agent(agents, agent));
            report.add("clock", join_all(skews).await.into_iter().flatten());
        }
    }

    fn statuses(&self) -> impl Iterator<Item = (&Agent, &StoreStatus)> {
        let responses = self.responses.iter();
        responses.filter_map(|(agent, status)| Some((agent, status.as_ref().ok()?)))
    }

    fn own(&self) -> Option<&StoreStatus> {
        self.responses.first()?.1.as_ref().ok()
    }

    /// The first agent that reaches a quorum, or else knows a store, or else responds.
    fn best(&self) -> Option<(&Agent, &StoreStatus)> {
        self.statuses()
            .min_by_key(|(_, status)| (!status.quorum, status.id.is_none()))
    }

    /// While a cluster is being set up, it is normal that other agents are not running.
    fn awaits_first_start(&self) -> bool {
        !self.was_started && self.obstacle() == Some(NOT_CREATED)
    }

    fn problems(&self) -> Vec<Diagnosis> {
        let mut problems = Vec::new();
        if !self.awaits_first_start() {
            let unsigned = self.agents.as_ref().err();
            problems
                .extend(unsigned.map(|it| Diagnosis::from_hinted(it, "correct the ctl section")));
            problems.extend(self.reported());
        }
        for (agent, response) in &self.responses {
            let (Agent { name, address }, Err(cause)) = (agent, response) else {
                continue;
            };
            if cause.is_rejection() {
                let text = err!(
                    "the agent {name} at {address} rejects this node's requests",
                    source = cause
                );
                problems.push(Diagnosis::from_hinted(&text, ""));
            } else if *name != self.options.name && !self.awaits_first_start() {
                problems.push(Diagnosis::new(
                    err!("the agent {name} at {address} does not respond", source = cause),
                    "start pgherd there with the same store section, and allow connections to its REST API",
                ));
            }
        }
        problems
    }

    /// The problems that the best agent and this node's agent report.
    fn reported(&self) -> Vec<Diagnosis> {
        let Some((agent, best)) = self.best() else {
            return Vec::new();
        };
        let has_failure = self.responses.iter().any(|(_, response)| response.is_err());
        let own = self.own().into_iter().flat_map(|own| &own.problems);
        let reported = best
            .problems
            .iter()
            .chain(own.filter(|it| !best.problems.contains(it)));
        let port = self.options.port;
        let problems = reported.filter_map(|problem| {
            match problem.id.as_str() {
            // The failed request is reported with its cause.
            "store_agent_down" if has_failure => None,
            // The usual hint, a recovery, would be harmful.
            "store_no_quorum" if best.quorum => Some(Diagnosis::new(
                format!(
                    "this node cannot reach a quorum of the store, but {} can",
                    agent.name
                ),
                format!(
                    "allow connections between all members to the ports {port} and {}",
                    port + 1
                ),
            )),
            _ => Some(Diagnosis::from_hinted(
                &problem.text,
                "see `pgherd store status`, the agent's log, and etcd.log in the store's directory",
            ).same_as(&problem.id)),
        }
        });
        problems.collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use pgherd_managed_store::{Access, Secret};
    use pgherd_messages::store_manager::StoreProblem;

    /// The options of the first of these members.
    pub fn options(hosts: &[&str]) -> MemberOptions {
        let agent = |(index, host)| Agent {
            name: format!("pg{index}"),
            address: format!("{host}:8008"),
        };
        MemberOptions {
            access: Access {
                members: hosts.iter().enumerate().map(agent).collect(),
                secret: Some(Secret::generate()),
                own: None,
                https: None,
            },
            namespace: "/service".into(),
            scope: "demo".into(),
            name: "pg0".into(),
            directory: "/none".into(),
            data_dir: "/none".into(),
            binary: "etcd".into(),
            host: hosts[0].into(),
            listen_host: None,
            port: 2479,
            ctl: serde_json::Value::Null,
            site: None,
        }
    }

    #[test]
    fn an_isolated_node_is_not_advised_to_recover_the_store() {
        let options = options(&["a", "b"]);
        let status = |quorum, problems| StoreStatus {
            id: Some("1".into()),
            quorum,
            problems,
            ..StoreStatus::default()
        };
        let cause = pgherd_types::err!("no quorum", hint = "recover");
        let no_quorum = StoreProblem::critical("store_no_quorum", cause);
        let remedies = |other: StoreStatus| {
            let statuses = [Ok(status(false, vec![no_quorum.clone()])), Ok(other)];
            let survey = Survey {
                options: &options,
                agents: Agents::open(&options.access, "demo"),
                responses: options.access.listed().into_iter().zip(statuses).collect(),
                was_started: true,
            };
            Vec::from_iter(survey.problems().into_iter().map(|it| it.remedy))
        };
        assert_eq!(
            remedies(status(false, vec![no_quorum.clone()])),
            ["recover"]
        );
        let remedies = remedies(status(true, Vec::new()));
        assert!(
            matches!(&remedies[..], [it] if it.contains("2479 and 2480")),
            "{remedies:?}"
        );
    }
}
