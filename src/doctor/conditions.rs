//! Reports the conditions of all members that no other check has found.

use super::{Diagnosis, Report};
use pgherd_assessment::conditions::{Reported, of_cluster};
use pgherd_conditions::member_key::{MEMBER_WARNING, PGBOUNCER_FAILING};
use pgherd_types::{Cluster, Member, MemberName, Severity};

pub fn check(me: &MemberName, (cluster, responsive): (&Cluster, &[&Member]), report: &mut Report) {
    let is_known = |Reported { member, condition }: &Reported| {
        let is_covered = (*member == me || condition.cluster_wide) && report.covers(&condition.id);
        if condition.id != MEMBER_WARNING.id {
            return is_covered || report.covers_on(&condition.id, member.as_str());
        }
        // The checks of this agent and of the responsive members show only the first warning.
        let first = cluster.members[*member].doc.trouble.as_ref();
        first.is_some_and(|it| MEMBER_WARNING.condition(it, condition.since) == *condition)
            && (is_covered || responsive.iter().any(|it| it.name == **member))
    };
    let mut found = of_cluster(cluster);
    // The summary has the advice, grouped by member.
    found.retain(|it| it.condition.severity != Severity::Advice && !is_known(it));
    for reported @ Reported { member, condition } in &found {
        let message = match condition.cluster_wide {
            true => condition.cause.clone(),
            false => format!("member {member}: {}", condition.cause),
        };
        report.add(
            check_name(reported),
            [Diagnosis::new(message, &condition.remedy)],
        );
    }
}

fn check_name(reported: &Reported) -> &'static str {
    if reported.concerns_backups() {
        "backups"
    } else if reported.condition.id == PGBOUNCER_FAILING.id {
        "pgbouncer"
    } else {
        "conditions"
    }
}
