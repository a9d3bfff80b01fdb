//! The result of requesting another member's status document.

use crate::status::Status;
use pgherd_types::{Error, MemberName};
use std::collections::BTreeMap;
use std::sync::Arc;

pub type Survey = BTreeMap<MemberName, Probe>;

#[derive(Clone, PartialEq, Debug)]
pub enum Probe {
    /// The member's status document.
    Responded(Arc<Status>),
    /// No response. Holds the cause.
    Unreachable(Error),
    /// A response without a status document of this member, or a TLS error. Holds the cause.
    Invalid(Error),
}
