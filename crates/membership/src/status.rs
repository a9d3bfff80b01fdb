//! The health of the store as one agent sees it: the document of `GET /store`.

use crate::action::Wait;
use crate::compatibility::check_change;
use crate::facts::{Alarm, EtcdMember, Facts, Role, majority};
use crate::planner::other_stores;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use pgherd_types::{Error, Program, RecordedState, err};
use serde::{Deserialize, Serialize};

/// The other members may have a quorum on the far side of a network partition.
fn unknown_cause() -> Error {
    err!(
        "too few members respond",
        hint = "check the network and start a majority of the members; run pgherd store recover \
                only if they are permanently lost"
    )
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreStatus {
    /// `None` until a store has been created.
    pub id: Option<String>,
    pub generation: u64,
    pub quorum: bool,
    /// The name of etcd's leader.
    pub leader: Option<String>,
    /// How many more voters can fail without the loss of the quorum.
    pub failures_tolerated: usize,
    pub members: Vec<MemberStatus>,
    pub problems: Vec<StoreProblem>,
    /// By member, `etcd` and `witness` if their binaries have been replaced since they started.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replaced_binaries: BTreeMap<String, Vec<Program>>,
    /// The agents that do not support member records. Known only to the agent that has queried them.
    #[serde(skip)]
    pub older_agents: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    pub name: String,
    /// etcd's ID of the member; `None` if it is absent.
    pub id: Option<String>,
    pub state: MemberState,
    /// Its etcd responds and, for a voter, is in contact with a quorum.
    pub healthy: bool,
    pub version: Option<String>,
    /// `None` if its agent does not respond.
    pub role: Option<Role>,
    /// `None` if it has no site, or its agent does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    Voter,
    Learner,
    /// Listed in `store.members`, but not a member of the store.
    Absent,
}

impl MemberState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Absent => "absent",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreProblem {
    /// Stable, for programs.
    pub id: String,
    /// No failover is possible, or split-brain is.
    pub critical: bool,
    pub text: Error,
    /// The member concerned, if there is one. Known only to the agent that has found the problem.
    #[serde(skip)]
    pub member: String,
}

impl StoreProblem {
    pub fn warning(id: &str, text: impl Into<Error>) -> Self {
        Self {
            id: id.into(),
            critical: false,
            text: text.into(),
            member: String::new(),
        }
    }

    pub fn of(self, member: &str) -> Self {
        let member = member.into();
        Self { member, ..self }
    }

    pub fn critical(id: &str, text: impl Into<Error>) -> Self {
        Self {
            critical: true,
            ..Self::warning(id, text)
        }
    }
}

impl StoreStatus {
    /// `known` is the last member list that was read from a quorum. `cause` explains a lack of quorum,
    /// with a hint.
    pub fn new(
        facts: &Facts,
        known: &[EtcdMember],
        wait: Option<&Wait>,
        cause: Option<&Error>,
    ) -> Self {
        let view = facts.quorum().filter(|_| facts.record.store.is_some());
        let leader = view.and_then(|view| view.member(view.leader?));
        let mut status = Self {
            id: facts.record.store.map(|store| store.to_string()),
            generation: facts.record.generation,
            quorum: view.is_some(),
            leader: leader.map(|leader| leader.name.clone()),
            members: members(facts, known),
            older_agents: facts
                .peers
                .iter()
                .filter(|(_, it)| !it.reads_records)
                .map(|(name, _)| name.clone())
                .collect(),
            ..Self::default()
        };
        if status.quorum {
            status.failures_tolerated = status
                .healthy_voters()
                .saturating_sub(majority(status.voters()));
        }
        status.problems = status.find_problems(facts, wait, cause);
        status
    }

    /// Members are probed independently, so an election or a network partition can leave fewer
    /// healthy voters than the quorum that another probe has just observed.
    pub fn is_consistent(&self) -> bool {
        !self.quorum || self.healthy_voters() >= majority(self.voters())
    }

    pub fn voters(&self) -> usize {
        self.in_state(MemberState::Voter).count()
    }

    pub fn healthy_voters(&self) -> usize {
        let voters = self.in_state(MemberState::Voter);
        voters.filter(|voter| voter.healthy).count()
    }

    /// One line, such as `3 of 3 voters; survives the loss of 1`.
    pub fn summary(&self) -> String {
        if self.id.is_none() {
            return "not available yet".into();
        }
        if !self.quorum {
            return self.summary_without_quorum();
        }
        let outlook = match self.failures_tolerated {
            0 => "survives no failure".into(),
            failures => format!("survives the loss of {failures}"),
        };
        let (healthy, voters) = (self.healthy_voters(), self.voters());
        format!("{healthy} of {voters} voters; {outlook}")
    }

    /// Without a quorum no voter is healthy, not even one that is running, so none is counted.
    fn summary_without_quorum(&self) -> String {
        let voters = self.voters();
        if voters == 0 {
            return "no quorum".into();
        }
        let text = format!(
            "no quorum, which needs {} of {voters} voters",
            majority(voters)
        );
        let unreachable: Vec<_> = self
            .in_state(MemberState::Voter)
            .filter(|voter| voter.role.is_none() && voter.version.is_none())
            .map(|voter| voter.name.as_str())
            .collect();
        match unreachable.is_empty() {
            true => text,
            false => format!("{text}; unreachable: {}", unreachable.join(", ")),
        }
    }

    fn in_state(&self, state: MemberState) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(move |it| it.state == state)
    }

    fn find_problems(
        &self,
        facts: &Facts,
        wait: Option<&Wait>,
        cause: Option<&Error>,
    ) -> Vec<StoreProblem> {
        let mut problems = Vec::new();
        let others = other_stores(facts);
        if !others.is_empty() {
            let text = Wait::Conflict(others).message();
            problems.push(StoreProblem::critical("store_conflict", text));
        }
        if self.id.is_some() && !self.quorum {
            let moved = moved_voters(facts);
            let cause = moved.or(cause.cloned()).unwrap_or_else(unknown_cause);
            let text = err!(
                "{} cannot reach a quorum of the store, which the leader lock requires",
                facts.me,
                source = cause
            );
            problems.push(StoreProblem::critical("store_no_quorum", text));
        }
        let is_new = |wait: &&Wait| !matches!(wait, Wait::Conflict(_) | Wait::Quorum);
        if let Some(wait) = wait.filter(is_new).filter(|wait| !wait.is_transient()) {
            problems.push(StoreProblem {
                critical: !self.quorum && !matches!(wait, Wait::Leases(_) | Wait::RecoveryBy(_)),
                ..StoreProblem::warning("store_waiting", wait.message())
            });
        }
        let has = |alarm| facts.probes.iter().any(|it| it.alarms.contains(&alarm));
        if has(Alarm::NoSpace) {
            problems.push(StoreProblem::critical(
                "store_full",
                "etcd has reached its quota and rejects writes; pgherd is reclaiming space",
            ));
        }
        if has(Alarm::Corrupt) {
            problems.push(StoreProblem::critical(
                "store_corrupt",
                err!(
                    "etcd has raised a CORRUPT alarm and rejects requests",
                    hint = "see \"Repairing a member\" in the manual of the managed store"
                ),
            ));
        }
        if self.quorum {
            let of_member = |member| member_problem(member, facts);
            problems.extend(self.members.iter().filter_map(of_member));
            // Reported before a reboot or a crash starts that binary.
            let unusable = facts.identity().and(check_change(facts).err());
            let unusable = unusable.filter(|it| Some(it) != wait);
            problems.extend(
                unusable.map(|it| StoreProblem::warning("store_binary_unusable", it.message())),
            );
        }
        problems
    }
}

/// etcd records a new address only while it has a quorum.
fn moved_voters(facts: &Facts) -> Option<Error> {
    let own = facts.identity().map(|it| (it.member, &facts.peer_url));
    let agents = facts.contacts().filter(|(_, it)| it.record == facts.record);
    let addresses = agents
        .filter_map(|(_, it)| Some((it.member?, &it.peer_url)))
        .chain(own);
    let addresses: Vec<_> = addresses.collect();
    let has_moved = |voter: &&EtcdMember| {
        addresses
            .iter()
            .any(|(id, url)| *id == voter.id && **url != voter.peer_url)
    };
    let voters = || facts.known.iter().filter(|it| !it.is_learner);
    let moved: Vec<_> = voters()
        .filter(has_moved)
        .map(|it| it.name.as_str())
        .collect();
    let remaining = voters().count() - moved.len();
    (moved.len() > 1 && remaining < majority(voters().count())).then(|| {
        err!(
            "the addresses of {} have changed at the same time",
            moved.join(", "),
            hint = "change one member at a time, or run pgherd store recover with all agents \
                    running"
        )
    })
}

fn member_problem(member: &MemberStatus, facts: &Facts) -> Option<StoreProblem> {
    let name = &member.name;
    if facts.records.state(name) == RecordedState::Drained && member.role.is_none() {
        return None;
    }
    let record = facts.records.by_name.get(&name.as_str().into());
    let is_invited = record.is_some_and(|it| it.voter == Some(true));
    let (id, text) = if !facts.listed.contains(name) {
        // This node's own list may be the outdated one.
        let mut others = facts.contacts().filter(|(other, _)| *other != name);
        let hint = match others.find(|(_, agent)| agent.listed.contains(name)) {
            Some((other, _)) => format!("{other} lists it, so set the same list on every node"),
            None => format!("run pgherd store remove {}", pgherd_types::shell_word(name)),
        };
        let text = err!(
            "store member {name} is not in store.members",
            hint = "{hint}"
        );
        ("store_member_unlisted", text)
    } else if is_invited && member.state == MemberState::Absent && member.role.is_none() {
        let text = err!(
            "{name} has a join token, but has not joined the store",
            hint = "run pgherd init --join there and start pgherd, or withdraw the token with \
                    pgherd member remove {}",
            pgherd_types::shell_word(name)
        );
        ("store_member_absent", text)
    } else if member.state != MemberState::Voter {
        let hint = match member.role {
            Some(_) => format!("see the log of {name}"),
            None => "start pgherd there, and check the network".into(),
        };
        let text = err!("{name} is not a voter of the store yet", hint = "{hint}");
        ("store_member_absent", text)
    } else if !member.healthy {
        let text = err!(
            "etcd on {name} is unhealthy",
            hint = "check that machine and its log"
        );
        ("store_member_down", text)
    } else if member.role.is_none() {
        let text = err!(
            "etcd on {name} is healthy, but its agent does not respond",
            hint = "start pgherd there with the same store section"
        );
        ("store_agent_down", text)
    } else {
        return None;
    };
    Some(StoreProblem::warning(id, text).of(name))
}

/// The listed members in order, followed by etcd's other members.
fn members(facts: &Facts, known: &[EtcdMember]) -> Vec<MemberStatus> {
    let role = |name: &String| match *name == facts.me {
        true => Some(facts.role),
        false => facts.peers.get(name).map(|peer| peer.role),
    };
    let site = |name: &String| match *name == facts.me {
        true => facts.site.clone(),
        false => facts.peers.get(name)?.site.clone(),
    };
    let of_entry = |entry: &EtcdMember| {
        let (name, probe) = (name_of(facts, entry), facts.probe(entry.id));
        MemberStatus {
            id: Some(entry.id.to_string()),
            state: match entry.is_learner {
                true => MemberState::Learner,
                false => MemberState::Voter,
            },
            healthy: probe.is_some_and(|probe| probe.has_quorum || entry.is_learner),
            version: probe.map(|probe| probe.version.to_string()),
            role: role(&name),
            site: site(&name),
            name,
        }
    };
    let mut members: Vec<_> = known.iter().map(of_entry).collect();
    for name in &facts.listed {
        if !members.iter().any(|member| member.name == *name) {
            members.push(MemberStatus {
                name: name.clone(),
                id: None,
                state: MemberState::Absent,
                healthy: false,
                version: None,
                role: role(name),
                site: site(name),
            });
        }
    }
    let position = |name: &String| facts.listed.iter().position(|listed| listed == name);
    members.sort_by_key(|member| position(&member.name).unwrap_or(usize::MAX));
    members
}

/// etcd does not know the name of a member that has not started yet.
fn name_of(facts: &Facts, entry: &EtcdMember) -> String {
    if !entry.name.is_empty() {
        return entry.name.clone();
    }
    let peers = facts.peers.iter().map(|(name, it)| (name, &it.peer_url));
    let mut agents = peers.chain([(&facts.me, &facts.peer_url)]);
    let agent = agents.find(|(_, url)| **url == entry.peer_url);
    agent.map_or_else(|| entry.id.to_string(), |(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member_of_three, new_node_of_three};

    fn summary_and_problems(facts: &Facts) -> (String, Vec<String>) {
        let status = StoreStatus::new(facts, &member_of_three().probes[0].members, None, None);
        let ids = status.problems.iter().map(|problem| problem.id.clone());
        (status.summary(), ids.collect())
    }

    #[test]
    fn the_tolerated_failures_follow_the_healthy_voters() {
        let mut facts = member_of_three();
        let expected = ("3 of 3 voters; survives the loss of 1".into(), vec![]);
        assert_eq!(summary_and_problems(&facts), expected);
        facts.probes.pop();
        let (summary, problems) = summary_and_problems(&facts);
        assert_eq!(summary, "2 of 3 voters; survives no failure");
        assert_eq!(problems, ["store_member_down"]);
        facts.probes.clear();
        let (summary, problems) = summary_and_problems(&facts);
        assert_eq!(summary, "no quorum, which needs 2 of 3 voters");
        assert_eq!(problems, ["store_no_quorum"]);
        let others: Vec<_> = core::mem::take(&mut facts.peers).into_keys().collect();
        let (summary, _) = summary_and_problems(&facts);
        assert!(summary.ends_with(&format!("; unreachable: {}", others.join(", "))));
    }

    #[test]
    fn a_quorum_with_a_minority_of_healthy_voters_is_inconsistent() {
        let mut facts = member_of_three();
        let known = facts.probes[0].members.clone();
        let mut after_losing_one = || {
            facts.probes.pop();
            StoreStatus::new(&facts, &known, None, None).is_consistent()
        };
        assert!(after_losing_one());
        assert!(!after_losing_one());
        assert!(after_losing_one());
    }

    #[test]
    fn a_lack_of_quorum_is_reported_with_its_cause() {
        let mut facts = member_of_three();
        facts.probes.clear();
        let text = |facts: &Facts, cause| {
            StoreStatus::new(facts, &facts.known, None, cause)
                .problems
                .remove(0)
                .text
        };
        assert!(text(&facts, None).to_string().contains("check the network"));
        let cause = "the disk is full".into();
        assert!(
            text(&facts, Some(&cause))
                .to_string()
                .ends_with(": the disk is full")
        );
        facts
            .peers
            .values_mut()
            .for_each(|it| it.peer_url = "https://new:2480".into());
        assert!(
            text(&facts, None)
                .to_string()
                .contains("the addresses of b, c have changed")
        );
    }

    #[test]
    fn a_replaced_member_is_shown_beside_its_successor() {
        let mut facts = member_of_three();
        facts.listed[2] = "d".into();
        let (_, problems) = summary_and_problems(&facts);
        assert_eq!(problems, ["store_member_absent", "store_member_unlisted"]);
    }

    #[test]
    fn a_node_without_a_store_reports_what_it_waits_for() {
        let wait = Wait::ToFound(vec!["c".into()]);
        let status = StoreStatus::new(&new_node_of_three(), &[], Some(&wait), None);
        assert_eq!((status.id, status.quorum), (None, false));
        let expected = StoreProblem::critical("store_waiting", wait.message());
        assert_eq!(status.problems, [expected]);
    }
}
