//! `pgherd continue-without-standby`: an operator waives strict mode for one outage of the standbys.
//!
//! The planner then acts as outside strict mode, without a grace period: it reduces the `sync` key to
//! this primary, so that no other member can be promoted automatically, and then empties
//! `synchronous_standby_names`.
//!
//! The waiver is bound to that key. It ends as soon as the key lists a standby or names another
//! leader, so it cannot apply to a later outage, even if its record outlives it. It survives restarts
//! of the agent and of PostgreSQL.

use super::eligible::eligible;
use super::memory::Waiver;
use crate::View;
use pgherd_types::{Error, Instant, StandbyNames, SyncName, err};

/// Accepts a request only while strict mode blocks commits, and no standby can take over.
pub(crate) fn validate(view: &View, now: Instant) -> Result<(), Error> {
    if !view.settings.is_strict() {
        return Err(err!(
            "synchronous_mode_strict does not apply to this cluster",
            hint = "see pgherd status if commits are waiting"
        ));
    }
    let primary = view.running().filter(|it| !it.in_recovery);
    let planned = view.sync_view(now).filter(|_| view.leads(now));
    let Some((primary, planned)) = primary.zip(planned) else {
        return Err(err!(
            "{} is not a running primary",
            view.me.name,
            hint = "see pgherd list"
        ));
    };
    let names = StandbyNames::read(&primary.sync.names);
    let rows = planned.rows.iter();
    let acknowledging = rows.filter(|row| !row.unresponsive && names.admits(&row.name));
    if acknowledging.count() >= names.number as usize {
        return Err(err!("commits are not waiting for a missing standby"));
    }
    if let Some(standby) = eligible(&planned).picked.first() {
        return Err(err!(
            "the standby {standby} is available, and commits continue once it has caught up",
            hint = "see pgherd status"
        ));
    }
    if view.dcs_lost_since.is_some() && !is_alone_in_key(view) {
        return Err(err!(
            "{} cannot reach the DCS, whose sync key would still let a standby be promoted",
            view.me.name,
            hint = "restore the DCS, or start a standby"
        ));
    }
    Ok(())
}

/// The state after an observation.
pub(crate) fn next(view: &View, now: Instant) -> Waiver {
    match view.sync.waiver {
        Waiver::Absent => Waiver::Absent,
        Waiver::Granted if view.cluster.get().is_none() || is_alone_in_key(view) => Waiver::Granted,
        Waiver::Granted => Waiver::Absent,
        request if !request.applies(now) || validate(view, now).is_err() => Waiver::Absent,
        Waiver::Requested { .. } if is_alone_in_key(view) => Waiver::Granted,
        request @ Waiver::Requested { .. } => request,
    }
}

fn is_alone_in_key(view: &View) -> bool {
    let key = view.cluster.get().and_then(|it| it.sync.active());
    key.is_some_and(|key| key.is_led_by(&SyncName::from(&view.me.name)) && key.standbys.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Observation;
    use crate::sync::duty::due;
    use crate::sync::memory::WAIVER_TIMEOUT;
    use crate::sync::{SyncStep, Waiting};
    use crate::testing::{Case, primary};
    use alloc::sync::Arc;
    use pgherd_types::{
        Lsn, NodeRequest, Now, RequestId, Revision, SyncKey, SyncMode, SyncSeen, WalSender,
    };

    fn key(leader: &str, standbys: &[&str]) -> SyncSeen {
        SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(9 - i64::from(!standbys.is_empty())),
            leader: Some(leader.into()),
            standbys: standbys.iter().map(|it| (*it).into()).collect(),
            ..SyncKey::default()
        })
    }

    /// The synchronous standby `c` is gone.
    fn blocked() -> Case {
        primary()
            .with_view(|it| (it.settings.sync.mode, it.settings.sync.strict) = (SyncMode::On, true))
            .with_cluster(|it| it.sync = key("a", &["c"]))
            .with_server(|it| it.sync.names = "c".into())
    }

    fn requested() -> (View, Now) {
        let (mut view, now) = blocked().build();
        assert_eq!(due(&view, now.mono), Some(SyncStep::Wait(Waiting::Standby)));
        assert_eq!(validate(&view, now.mono), Ok(()));
        let (id, request) = (RequestId(1), NodeRequest::ContinueWithoutStandby);
        view.apply(Observation::NodeRequested { id, request }, now);
        (view, now)
    }

    fn read(view: &mut View, sync: SyncSeen, now: Now) {
        let mut cluster = view.cluster.get().unwrap().as_ref().clone();
        cluster.sync = sync;
        view.read(Arc::new(cluster), now);
    }

    #[test]
    fn the_key_is_emptied_before_the_commits_are_released() {
        let (mut view, now) = requested();
        let step = due(&view, now.mono);
        assert!(matches!(step, Some(SyncStep::WriteKey(it)) if it.standbys.is_empty()));
        assert!(!view.sync.waiver.applies(now.mono + WAIVER_TIMEOUT));
        read(&mut view, key("a", &[]), now);
        assert_eq!(view.sync.waiver, Waiver::Granted);
        let release = SyncStep::SetNames(StandbyNames::none());
        assert_eq!(due(&view, now.mono), Some(release));
    }

    #[test]
    fn a_synchronous_standby_another_leader_or_leaving_strict_mode_ends_the_waiver() {
        let (mut granted, now) = requested();
        read(&mut granted, key("a", &[]), now);
        for sync in [key("a", &["b"]), key("b", &[]), SyncSeen::Absent] {
            let mut view = granted.clone();
            read(&mut view, sync, now);
            assert_eq!(view.sync.waiver, Waiver::Absent);
        }
        let mut settings = granted.settings.clone();
        settings.sync.strict = false;
        granted.apply(Observation::Settings(settings), now);
        assert_eq!(granted.sync.waiver, Waiver::Absent);
    }

    #[test]
    fn a_request_is_refused_unless_commits_wait_for_a_missing_standby() {
        let streaming = |name: &str| {
            let sender = WalSender {
                application_name: name.into(),
                state: "streaming".into(),
                flushed: Some(Lsn(1000)),
                pid: 7,
                ..WalSender::default()
            };
            blocked().with_server(|it| it.walsenders = vec![sender])
        };
        for (case, cause) in [
            (streaming("c"), "not waiting"),
            (streaming("b"), "b is available"),
            (
                blocked().with_server(|it| it.sync.names.clear()),
                "not waiting",
            ),
            (
                blocked().with_view(|it| it.settings.sync.strict = false),
                "does not apply",
            ),
            (
                blocked().with_server(|it| it.in_recovery = true),
                "not a running primary",
            ),
        ] {
            let (view, now) = case.build();
            let refusal = validate(&view, now.mono).unwrap_err().to_string();
            assert!(refusal.contains(cause), "{refusal}");
        }
    }
}
