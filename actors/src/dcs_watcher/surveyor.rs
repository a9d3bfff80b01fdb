//! Checks etcd itself once a minute, and whenever this node becomes the leader or stops being it:
//! its members, its leader and its problems.

use super::lease_manager::LeaseManager;
use super::{ExitNotice, Refusal};
use crate::mailbox::send;
use actix::prelude::*;
use pgherd_clock::boottime;
use pgherd_dcs::Dcs;
use pgherd_protocol::coordinator::DcsSurveyed;
use pgherd_types::DcsSurvey;
use std::rc::Rc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
const EVERY: Duration = Duration::from_secs(60);
const AFTER_FAILURE: Duration = Duration::from_secs(5);

pub(super) struct Listeners {
    pub surveyed: Recipient<DcsSurveyed>,
    /// Notified if etcd refuses the user or password.
    pub refused: ExitNotice,
}

pub(super) struct Surveyor {
    dcs: Rc<dyn Dcs>,
    leases: Rc<LeaseManager>,
    listeners: Listeners,
    last: DcsSurvey,
}

impl Surveyor {
    pub fn new(dcs: Rc<dyn Dcs>, leases: Rc<LeaseManager>, listeners: Listeners) -> Self {
        Self {
            dcs,
            leases,
            listeners,
            last: DcsSurvey::default(),
        }
    }

    pub async fn run(mut self) {
        loop {
            let pause = match self
                .dcs
                .survey(self.leases.leads(), boottime() + TIMEOUT)
                .await
            {
                Ok(survey) => {
                    self.found(survey);
                    EVERY
                }
                Err(why) => {
                    log::debug!("cannot check the state of etcd: {why}");
                    self.exit_notice();
                    AFTER_FAILURE
                }
            };
            pgherd_clock::timeout(pause, self.leases.lead_changed()).await;
        }
    }

    fn found(&mut self, survey: DcsSurvey) {
        for trouble in survey
            .troubles
            .iter()
            .filter(|trouble| !self.last.troubles.contains(trouble))
        {
            log::error!("etcd has a problem: {trouble}");
        }
        if survey.leader_here == Some(true)
            && survey.moved_to.is_none()
            && self.last.leader_here != Some(true)
        {
            log::warn!(
                "etcd's own leader runs on this host, like the primary: if this host is lost, the failover takes up \
                 to twice the ttl. Set etcd3.move_leader: true to keep them apart"
            );
        }
        self.last = survey.clone();
        send(&self.listeners.surveyed, DcsSurveyed(survey));
    }

    fn exit_notice(&mut self) {
        let Some(why) = self.dcs.login_refused() else {
            return;
        };
        self.listeners.refused.say(Refusal::Login(why));
    }
}
