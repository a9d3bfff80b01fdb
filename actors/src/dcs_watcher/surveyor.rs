//! Checks the members, leader and alarms of the DCS once a minute, and whenever this node gains or
//! loses the leader lock.

use super::lease_manager::LeaseManager;
use super::{ExitNotice, Refusal};
use crate::mailbox::send;
use actix::prelude::*;
use pgherd_clock::boottime;
use pgherd_dcs::Dcs;
use pgherd_messages::coordinator::DcsSurveyed;
use pgherd_types::DcsSurvey;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
const SURVEY_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The survey of a new leader waits for this long. It may move the leadership of the DCS, which
/// would delay the writes that a failover needs.
const PROMOTION_TIME: Duration = Duration::from_secs(3);
/// The managed store moves its leader off the primary's host within this time.
const LEADER_TRANSFER_TIME: Duration = Duration::from_secs(10);

pub(super) struct Listeners {
    pub surveyed: Recipient<DcsSurveyed>,
    /// Notified if the DCS rejects the credentials.
    pub refused: ExitNotice,
}

pub(super) struct Surveyor {
    dcs: Rc<dyn Dcs>,
    leases: Rc<LeaseManager>,
    listeners: Listeners,
    last: DcsSurvey,
    /// Consecutive surveys that found the DCS leader on this host.
    surveys_with_leader_here: u8,
    logged_advisories: BTreeSet<String>,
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
            let changed = pgherd_clock::timeout(pause, self.leases.leader_changed()).await;
            if changed.is_some() && self.leases.leads() {
                pgherd_clock::sleep_until(boottime() + PROMOTION_TIME).await;
            }
        }
    }

    /// Returns the time until the next survey.
    fn found(&mut self, survey: DcsSurvey) -> Duration {
        let store = self.dcs.description();
        for trouble in survey
            .troubles
            .iter()
            .filter(|trouble| !self.last.troubles.contains(trouble))
        {
            log::error!("{store} has a problem: {trouble}");
        }
        for advisory in &survey.advisories {
            if self.logged_advisories.insert(advisory.clone()) {
                log::warn!("known bug in this {store} version: {advisory}");
            }
        }
        self.surveys_with_leader_here = match survey.leader_here {
            Some(true) => self.surveys_with_leader_here.saturating_add(1),
            _ => 0,
        };
        if self.surveys_with_leader_here == 2 && survey.moved_to.is_none() {
            let hint = self.dcs.move_leader_hint();
            let hint = hint
                .map(|hint| format!("; hint: {hint}"))
                .unwrap_or_default();
            log::warn!(
                "the {store} leader runs on the same host as the primary; if this host fails, \
                 failover can take up to twice the ttl{hint}"
            );
        }
        self.last = survey.clone();
        send(&self.listeners.surveyed, DcsSurveyed(survey));
        match self.surveys_with_leader_here {
            1 => LEADER_TRANSFER_TIME,
            _ => SURVEY_INTERVAL,
        }
    }

    fn exit_notice(&mut self) {
        let Some(cause) = self.dcs.login_refused() else {
            return;
        };
        self.listeners.refused.send(Refusal::Login(cause));
    }
}
