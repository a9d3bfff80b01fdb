//! The conditions of all members, as `status`, `list` and `doctor` show them.

use pgherd_api::summary::{Level, Problem};
use pgherd_conditions::member_key::{
    BACKUP_UNCONFIGURED, MEMBER_WARNING, PGBOUNCER_FAILING, backup_kind,
};
use pgherd_types::{Cluster, Condition, Error, Member, MemberName};
use std::collections::BTreeMap;

pub struct Reported<'a> {
    pub member: &'a MemberName,
    pub condition: Condition,
}

impl Reported<'_> {
    pub fn concerns_backups(&self) -> bool {
        let id = self.condition.id.as_str();
        backup_kind(id).is_some() || id == BACKUP_UNCONFIGURED.id
    }

    pub fn message(&self) -> Error {
        let message = Error::from(&self.condition);
        match self.condition.cluster_wide {
            true => message,
            false => message.context(self.member.as_str()),
        }
    }

    /// `None` for advice.
    pub fn problem(&self) -> Option<Problem> {
        let Condition {
            id,
            since,
            cluster_wide,
            ..
        } = &self.condition;
        let level = Some(Level::from(self.condition.severity)).filter(|it| *it != Level::Ok)?;
        let since = since.and_then(|at| jiff::Timestamp::from_second(at.0 / 1000).ok());
        Some(Problem {
            member: (!cluster_wide).then(|| self.member.to_string()),
            since: since.map(|at| at.to_string()),
            ..Problem::new(id, level, self.message())
        })
    }
}

/// The conditions according to the member keys.
pub fn of_cluster(cluster: &Cluster) -> Vec<Reported<'_>> {
    merge(
        cluster
            .members
            .values()
            .map(|member| (&member.name, of_member(cluster, member))),
    )
}

/// The kernel writes its own fields up to a second earlier than the list, so they take precedence.
pub fn of_member(cluster: &Cluster, member: &Member) -> Vec<Condition> {
    let (doc, mut conditions) = (&member.doc, member.doc.conditions.clone());
    let unconfigured = backup_unconfigured(cluster, member).map(Error::from);
    let of_poolers = doc.poolers.as_ref().map_or(&[][..], |it| &it.problems);
    for (kind, errors) in [
        (&MEMBER_WARNING, doc.trouble.as_slice()),
        (&PGBOUNCER_FAILING, of_poolers),
        (&BACKUP_UNCONFIGURED, unconfigured.as_slice()),
    ] {
        let is_listed = |error| {
            conditions
                .iter()
                .any(|it| *it == kind.condition(error, it.since))
        };
        if errors.is_empty() || !errors.iter().all(is_listed) {
            conditions.retain(|it| it.id != kind.id);
            conditions.extend(errors.iter().map(|error| kind.condition(error, None)));
        }
    }
    conditions
}

/// Any reader of the keys can determine this, also for a Patroni member.
pub fn backup_unconfigured(cluster: &Cluster, member: &Member) -> Option<&'static str> {
    const TEXT: &str = "there is no backup section, so this member would neither archive WAL nor take backups as the primary";
    let is_configured = cluster.members.values().any(|it| it.doc.backup.is_some());
    (is_configured && member.doc.backup.is_none()).then_some(TEXT)
}

/// Sorts the most severe first. A cluster-wide ID is taken from the first member that reports it.
pub fn merge<'a>(
    members: impl Iterator<Item = (&'a MemberName, Vec<Condition>)>,
) -> Vec<Reported<'a>> {
    let (mut merged, mut reporters) = (Vec::new(), BTreeMap::new());
    for (member, conditions) in members {
        for condition in conditions {
            let first = *reporters.entry(condition.id.clone()).or_insert(member);
            if !condition.cluster_wide || first == member {
                merged.push(Reported { member, condition });
            }
        }
    }
    merged.sort_by_key(|it| it.condition.severity.rank());
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    use pgherd_types::{MemberDoc, Severity};

    #[test]
    fn each_problem_is_shown_once_also_for_an_agent_that_predates_conditions() {
        let own = MEMBER_WARNING.condition(&Error::from_wire("full; hint: enlarge"), None);
        let shared = Condition {
            id: "shared".into(),
            severity: Severity::Critical,
            cluster_wide: true,
            ..own.clone()
        };
        let mut cluster = Cluster::default();
        for (name, conditions) in [
            ("new", vec![own, shared.clone()]),
            ("old", vec![]),
            (
                "other",
                vec![shared, MEMBER_WARNING.condition(&"ended".into(), None)],
            ),
        ] {
            let trouble = (name != "other").then(|| Error::from_wire("full; hint: enlarge"));
            let doc = MemberDoc {
                trouble,
                conditions,
                ..MemberDoc::default()
            };
            cluster.members.insert(
                name.into(),
                Member {
                    name: name.into(),
                    lease: None,
                    doc,
                },
            );
        }
        let shown: Vec<_> = of_cluster(&cluster)
            .iter()
            .map(|it| it.message().to_string())
            .collect();
        assert_eq!(
            shown,
            ["", "new: ", "old: "].map(|it| format!("{it}full; hint: enlarge"))
        );
    }
}
