//! An assumption for the prediction of an election.

use crate::{Error, Member, MemberName};
use std::collections::BTreeMap;

/// What fails together with the leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Losses {
    /// All members of this site.
    pub site: Option<String>,
    /// Members that have already failed, although their keys do not show it. Each has a cause.
    pub members: BTreeMap<MemberName, Error>,
}

impl Losses {
    pub fn is_in_site(&self, member: &Member) -> bool {
        self.site.is_some() && member.doc.site == self.site
    }

    pub fn includes(&self, member: &Member) -> bool {
        self.is_in_site(member) || self.members.contains_key(&member.name)
    }
}
