//! A switchover must not introduce a defect of the candidate's host, unless the operator accepts it.

use super::candidates::CandidateSearch;
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Cluster, FailoverKey, HandoverKind, Instant, MemberName, Result, bail};

/// The members check their hosts when they see the request. After this time, their last result applies.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Narrows the result of a search to the members whose hosts are as good as this one.
pub(super) fn require(
    view: &View,
    cluster: &Cluster,
    key: &FailoverKey,
    found: CandidateSearch,
    now: Instant,
) -> Result<CandidateSearch> {
    let is_exempt = key.allow_unfit || key.kind() != HandoverKind::Switchover;
    let until = view.history.request_seen_at().unwrap_or_default() + CHECK_TIMEOUT;
    let able = match found {
        // The request has only just admitted its candidate to the quorum.
        CandidateSearch::NoCandidate(_) if key.allow_unfit && now < until => {
            let candidate = key.candidate.clone();
            let wait = Verdict::hold_until(
                Reason::AwaitingCandidate { candidate },
                until.min(now + RETRY_INTERVAL),
            );
            return Ok(CandidateSearch::Probing(Box::new(wait)));
        }
        CandidateSearch::Able(able) if !is_exempt => able,
        other => return Ok(other),
    };
    let is_pending = |name: &MemberName| {
        cluster
            .host_of(name)
            .is_some_and(|it| it.checked_for != Some(key.mod_revision) || it.is_incomplete)
    };

    if key.schedule.is_none() && now < until && able.iter().chain([&view.me.name]).any(is_pending) {
        let wait = Verdict::hold_until(Reason::AwaitingHostCheck, until);
        return Ok(CandidateSearch::Probing(Box::new(wait)));
    }
    let is_incomplete = |name: &MemberName| {
        key.schedule.is_none() && cluster.host_of(name).is_some_and(|it| it.is_incomplete)
    };
    let (fit, unfit): (Vec<_>, Vec<_>) = able
        .into_iter()
        .partition(|name| cluster.new_defects(name).is_empty() && !is_incomplete(name));
    match unfit.first().filter(|_| fit.is_empty()) {
        Some(name) if is_incomplete(name) => bail!(
            "{name} has not yet checked that its host can serve every database",
            hint = "retry later, run pgherd doctor there, or use pgherd switchover --allow-unfit"
        ),
        Some(name) => bail!(
            "the host of {name} cannot serve every database ({})",
            cluster.new_defects(name).join(", "),
            hint = "run pgherd doctor there, or accept that with pgherd switchover --allow-unfit"
        ),
        None => Ok(CandidateSearch::Able(fit)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    fn search(unfit: &[&str], allow_unfit: bool, is_checked: bool) -> Result<CandidateSearch> {
        let (view, _) = primary().with_defect(unfit).build();
        let key = FailoverKey {
            leader: Some("a".into()),
            allow_unfit,
            ..FailoverKey::default()
        };
        let mut cluster = Cluster::clone(view.cluster.get().unwrap());
        for host in cluster.members.values_mut().flat_map(|it| &mut it.doc.host) {
            host.checked_for = is_checked.then_some(key.mod_revision);
        }
        let found = CandidateSearch::Able(vec!["b".into(), "c".into()]);
        require(&view, &cluster, &key, found, Instant::default())
    }

    #[test]
    fn only_a_defect_that_the_leader_lacks_excludes_a_candidate() {
        let count = |unfit, allowed| match search(unfit, allowed, true) {
            Ok(CandidateSearch::Able(able)) => Some(able.len()),
            _ => None,
        };
        assert_eq!(count(&["b"], false), Some(1));
        assert_eq!(count(&["a", "b", "c"], false), Some(2));
        assert_eq!(count(&["b", "c"], true), Some(2));
        assert!(search(&["b", "c"], false, true).is_err());
    }

    #[test]
    fn the_leader_waits_for_a_check_that_follows_the_request() {
        assert!(matches!(
            search(&["b", "c"], false, false),
            Ok(CandidateSearch::Probing(_))
        ));
    }

    #[test]
    fn a_candidate_must_have_visited_every_database() {
        let (view, now) = primary()
            .with_member("b", |doc| {
                doc.host.get_or_insert_default().is_incomplete = true
            })
            .build();
        let key = FailoverKey {
            leader: Some("a".into()),
            ..FailoverKey::default()
        };
        let found = CandidateSearch::Able(vec!["b".into()]);
        assert!(require(&view, view.cluster.get().unwrap(), &key, found, now.mono).is_err());
    }
}
