//! The conditions of all members, as `status`, `list` and `doctor` show them.

use crate::summary::{Level, Problem};
use pgherd_conditions::member_key::{BACKUP_UNCONFIGURED, kind, of_fields};
use pgherd_types::{BackupProblem, Cluster, Condition, Error, Member, MemberName, Severity};
use std::collections::BTreeMap;

pub struct Reported<'a> {
    pub member: &'a MemberName,
    pub condition: Condition,
}

impl Reported<'_> {
    pub fn concerns_backups(&self) -> bool {
        let id = self.condition.id.as_str();
        BackupProblem::IDS.contains(&id) || id == BACKUP_UNCONFIGURED.id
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
        let level = match self.condition.severity {
            Severity::Advice => return None,
            Severity::Warning => Level::Warning,
            Severity::Critical => Level::Critical,
        };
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

/// The separate fields are written up to a second earlier than the list, so they take precedence.
pub fn of_member(cluster: &Cluster, member: &Member) -> Vec<Condition> {
    let listed = &member.doc.conditions;
    let mut fields = of_fields(&member.doc);
    let unconfigured = backup_unconfigured(cluster, member);
    fields.extend(unconfigured.map(|text| BACKUP_UNCONFIGURED.condition(&text.into(), None)));
    let is_listed = |field: &Condition| listed.iter().any(|it| it.to_string() == field.to_string());
    let is_current = |id: &str| {
        let mut of_id = fields.iter().filter(|it| it.id == id).peekable();
        kind(id).is_none() || (of_id.peek().is_some() && of_id.all(is_listed))
    };
    let newer = fields.iter().filter(|it| !is_current(&it.id));
    listed
        .iter()
        .filter(|it| is_current(&it.id))
        .chain(newer)
        .cloned()
        .collect()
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
    use pgherd_conditions::member_key::MEMBER_WARNING;
    use pgherd_types::MemberDoc;

    #[test]
    fn each_problem_is_shown_once_also_for_an_agent_that_predates_conditions() {
        let own = MEMBER_WARNING.condition(&"full; hint: enlarge".into(), None);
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
