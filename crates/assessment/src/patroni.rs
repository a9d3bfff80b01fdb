//! The assessment of a cluster that Patroni runs, by a command that is not a member.
//!
//! Patroni publishes less than pgherd does. The member keys are therefore completed from the
//! members' responses and from SQL, and then judged by the same summary as an agent's view.
//!
//! - `completion` adds these facts, and `slots` applies Patroni's rules for replication slots.
//! - `forecast` estimates the failover time after a migration.

mod completion;
mod forecast;
mod slots;
#[cfg(test)]
mod tests;

pub use forecast::Forecast;

use crate::prediction;
use crate::summary::{Departures, Inputs, summary};
use pgherd_api::explain::{Explanation, LeaseWait};
use pgherd_api::probe::{Probe, Survey};
use pgherd_api::status::Status;
use pgherd_api::summary::{Answer, Summary};
use pgherd_kernel::{Me, Node, Observation, Startup};
use pgherd_types::{
    Cluster, Condition, Error, HostReport, Losses, Member, MemberName, NodeStatus, Now,
    RunningServer, Settings, StoreDescription, err,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What SQL shows of the server of a Patroni member.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    pub server: RunningServer,
    pub host: HostReport,
    /// The defects of the host, and a failing archiver.
    pub conditions: Vec<Condition>,
}

/// What a command has read.
#[derive(Clone, Debug)]
pub struct Observations {
    /// The name of the observing host, for messages.
    pub observer: String,
    pub scope: String,
    pub store: StoreDescription,
    pub cluster: Cluster,
    pub settings: Settings,
    /// The leader must have responded before the standbys, or a busy cluster would appear to lag.
    pub survey: Survey,
    pub inspections: BTreeMap<MemberName, Inspection>,
    pub now: Now,
}

/// The members that run Patroni.
pub fn members(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster
        .members
        .values()
        .filter(|it| it.doc.pgherd.is_none())
}

impl Observations {
    /// The summary as long as Patroni runs the cluster.
    pub fn summary(&self) -> Summary {
        let completed = completion::complete(self);
        let mut election = completed.election(false);
        election.lease = Some(LeaseWait {
            must_expire: Some(true),
            cause: Some("Patroni has no early failover".into()),
            ..LeaseWait::default()
        });
        let mut summary = completed.judge(&election);
        // Any member's catalogs show the roles and databases whose commits do not wait.
        if summary.data_loss.answer == Answer::No && self.inspections.is_empty() {
            let verdict = &mut summary.data_loss;
            verdict.answer = Answer::Unknown;
            verdict.text = err!(
                "{}, but synchronous_commit could not be checked",
                verdict.text
            );
        }
        summary
    }

    /// The member's status document, if it has responded.
    pub fn response(&self, name: &MemberName) -> Option<&Status> {
        match self.survey.get(name)? {
            Probe::Responded(document) => Some(document),
            Probe::Unreachable(_) | Probe::Invalid(_) => None,
        }
    }

    /// The kernel's election after a loss of the leader. Its rules are those of Patroni, apart from
    /// [`Self::bar`] and the choice among eligible members.
    fn election(&self, has_takeover: bool) -> Explanation {
        let startup = Startup {
            me: Me {
                early_failover: has_takeover,
                store: self.store.clone(),
                ..Me::default()
            },
            settings: self.settings.clone(),
            ..Startup::default()
        };
        let mut kernel = Node::new(startup, self.now.mono);
        let read = Observation::Cluster {
            cluster: Arc::new(self.cluster.clone()),
            read_at: self.now.mono,
        };
        // The observer is not a member, so its own decision is irrelevant.
        let _ = kernel.step([read], self.now);
        let Losses {
            site,
            members: lost,
        } = prediction::losses(&self.status(), &self.survey, None);
        let barred = members(&self.cluster).filter_map(|it| Some((it.name.clone(), self.bar(it)?)));
        let members = barred.chain(lost).collect();
        let mut election = prediction::without_leader(&kernel, &Losses { site, members }, self.now);
        // The positions are from different moments, so any eligible member may have the most WAL.
        for member in &mut election.members {
            member.could_lead |= member.outranked.is_some();
        }
        election
    }

    /// What keeps a Patroni member out of an election, but is not in its key. Patroni applies the
    /// limit on lag in a synchronous mode too.
    fn bar(&self, member: &Member) -> Option<Error> {
        if self.response(&member.name)?.watchdog_failed {
            return Some(err!("its watchdog is required and unusable"));
        }
        let lag = self.cluster.status.optime.ahead_of(member.position());
        let is_standby = member.doc.is_running() && !self.cluster.is_led_by(&member.name);
        (is_standby && lag > self.settings.maximum_lag_on_failover)
            .then(|| err!("its lag exceeds maximum_lag_on_failover"))
    }

    fn judge(&self, election: &Explanation) -> Summary {
        // An election uses the published position of the leader, but the lag is to its current one.
        let mut current = self.clone();
        let leader = self.cluster.leader_member().map(Member::position);
        current.cluster.status.optime = self.cluster.status.optime.max(leader.unwrap_or_default());
        summary(&Inputs {
            status: &current.status(),
            survey: &self.survey,
            prediction: Some(election),
            site_election: None,
            store: None,
            departures: &self.departures(),
            phase_age: None,
            now: self.now.mono,
        })
    }

    /// From version 4 on, Patroni lists the slots of absent members for `member_slots_ttl`. It records
    /// neither their names nor the times.
    fn departures(&self) -> Departures {
        let is_present = |slot: &&String| {
            let mut members = self.cluster.members.values();
            members.any(|it| it.slot_name() == **slot)
        };
        let absent = self
            .cluster
            .status
            .retain_slots
            .iter()
            .filter(|it| !is_present(it));
        absent.map(|slot| (slot.clone(), String::new())).collect()
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            name: self.observer.as_str().into(),
            scope: self.scope.clone(),
            store: self.store.clone(),
            cluster: Some((Arc::new(self.cluster.clone()), self.now.mono)),
            dcs_last_seen: self.now.wall,
            settings: self.settings.clone(),
            ..NodeStatus::default()
        }
    }
}
