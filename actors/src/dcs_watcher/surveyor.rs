//! Checks the members, leader and alarms of the DCS once a minute, after a denied request, and
//! whenever this node gains or loses the leader lock. Checks are more frequent while a problem lasts.

use super::lease_manager::LeaseManager;
use super::{ExitNotice, Refusal};
use crate::conditions::dcs::DCS_UNRELIABLE;
use crate::mailbox::send;
use actix::prelude::*;
use pgherd_clock::boottime;
use pgherd_dcs::Dcs;
use pgherd_messages::coordinator::DcsSurveyed;
use pgherd_types::{DcsSurvey, Error, err};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// Must be shorter than the delay of `DCS_UNRELIABLE`, so that a brief problem is cleared in time.
const TROUBLE_INTERVAL: Duration = Duration::from_secs(10);
/// Also limits the rate of surveys while a denied write is retried.
const SURVEY_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The survey of a new leader waits for this long. It may move the leadership of the DCS, which
/// would delay the writes that a failover needs.
const PROMOTION_TIME: Duration = Duration::from_secs(3);
/// The managed store moves its leader off the primary's host within this time.
const LEADER_TRANSFER_TIME: Duration = Duration::from_secs(10);

pub(super) struct Listeners {
    pub surveyed: Recipient<DcsSurveyed>,
    /// Notified if the DCS rejects the credentials, or is incompatible.
    pub refused: ExitNotice,
}

pub(super) struct Surveyor {
    dcs: Rc<dyn Dcs>,
    leases: Rc<LeaseManager>,
    listeners: Listeners,
    last: DcsSurvey,
    /// Consecutive surveys that found the DCS leader on this host.
    surveys_with_leader_here: u8,
    logged_advisories: BTreeSet<Error>,
}

impl Surveyor {
    pub fn new(dcs: Rc<dyn Dcs>, leases: Rc<LeaseManager>, listeners: Listeners) -> Self {
        Self {
            dcs,
            leases,
            listeners,
            last: DcsSurvey::default(),
            surveys_with_leader_here: 0,
            logged_advisories: BTreeSet::new(),
        }
    }

    pub async fn run(mut self) {
        loop {
            let pause = match self
                .dcs
                .survey(self.leases.leads(), boottime() + SURVEY_TIMEOUT)
                .await
            {
                Ok(survey) => self.found(survey),
                Err(cause) => {
                    log::debug!(
                        "could not check the state of {}: {cause}",
                        self.dcs.description()
                    );
                    self.exit_notice();
                    SURVEY_RETRY_INTERVAL
                }
            };
            let denied = async {
                pgherd_clock::sleep_until(boottime() + SURVEY_RETRY_INTERVAL).await;
                self.leases.request_denied().await;
            };
            let changed = tokio::select! {
                biased;
                changed = pgherd_clock::timeout(pause, self.leases.leader_changed()) => changed,
                () = denied => None,
            };
            if changed.is_some() && self.leases.leads() {
                pgherd_clock::sleep_until(boottime() + PROMOTION_TIME).await;
            }
        }
    }

    /// Returns the time until the next survey.
    fn found(&mut self, survey: DcsSurvey) -> Duration {
        let store = self.dcs.description();
        for failure in survey
            .failures
            .iter()
            .filter(|it| !self.last.failures.contains(it))
        {
            log::error!("{store} has a problem: {failure}");
        }
        // The text of a problem can contain a measurement, so it is unsuitable as the subject.
        let others = survey
            .troubles
            .iter()
            .filter(|it| !survey.failures.contains(it));
        DCS_UNRELIABLE.set_all(
            others
                .map(|it| err!("{store} has a problem", source = it))
                .enumerate(),
        );
        for advisory in &survey.advisories {
            if self.logged_advisories.insert(advisory.clone()) {
                log::info!("known bug in this {store} version: {advisory}");
            }
        }
        self.surveys_with_leader_here = match survey.leader_here {
            Some(true) => self.surveys_with_leader_here.saturating_add(1),
            _ => 0,
        };
        if self.surveys_with_leader_here == 2 && survey.moved_to.is_none() {
            let advice = err!(
                "the {store} leader runs on the same host as the primary; if this host fails, \
                 failover can take up to twice the ttl"
            );
            log::info!("{}", advice.with_hints(self.dcs.move_leader_hint()));
        }
        self.last = survey.clone();
        send(&self.listeners.surveyed, DcsSurveyed(survey));
        match self.surveys_with_leader_here {
            _ if !self.last.failures.is_empty() => SURVEY_RETRY_INTERVAL,
            _ if !self.last.troubles.is_empty() => TROUBLE_INTERVAL,
            1 => LEADER_TRANSFER_TIME,
            _ => SURVEY_INTERVAL,
        }
    }

    fn exit_notice(&mut self) {
        let Some(cause) = self
            .dcs
            .login_refused()
            .or_else(|| self.dcs.incompatibility())
        else {
            return;
        };
        self.listeners.refused.send(Refusal::Login(cause));
    }
}
