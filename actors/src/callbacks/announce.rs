//! Forwards a published status to the callbacks actor if a field relevant to callbacks changed.

use actix::prelude::*;
use pgherd_messages::callbacks::{ServerReport, StatusPublished};
use pgherd_types::NodeStatus;
use std::cell::RefCell;

pub struct Announce {
    to: Recipient<StatusPublished>,
    last: RefCell<Option<ServerReport>>,
}

impl Announce {
    pub fn new(to: Recipient<StatusPublished>) -> Self {
        Self {
            to,
            last: RefCell::new(None),
        }
    }

    pub fn published(&self, status: &NodeStatus) {
        let report = ServerReport::from(status);
        let mut last = self.last.borrow_mut();
        let differs = |last: &ServerReport| {
            *last
                != ServerReport {
                    timeline: last.timeline,
                    ..report.clone()
                }
        };
        // If the mailbox rejects the message, the next status retries it.
        if last.as_ref().is_none_or(differs)
            && crate::mailbox::try_send(&self.to, StatusPublished(report.clone()))
        {
            *last = Some(report);
        }
    }
}
