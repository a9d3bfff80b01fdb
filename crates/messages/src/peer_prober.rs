//! Commands for the peer prober.

use actix::Message;
use pgherd_types::early::{ContactMember, PollMembers, RequestFencingVotes};
use pgherd_types::{Lsn, MemberName, PeerTarget};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Message, Debug)]
#[rtype(result = "()")]
pub enum ProberCommand {
    /// Queries the status of these members concurrently. `PeersProbed` is sent after the last
    /// response or timeout.
    ProbePeers(ProbePeers),

    /// Failsafe mode: requests a failsafe acknowledgement from each of these members. The result is
    /// sent as `FailsafeAcksReceived`.
    RequestFailsafeAcks(RequestFailsafeAcks),

    /// Early failover: probes the agent of the leader or of a voter, and its PostgreSQL if the
    /// agent does not respond. The result is sent as `EarlyResponse::Contact`.
    ContactMember(ContactMember),

    /// Early failover: queries these members concurrently on whether they can reach the leader.
    /// `EarlyResponse::Members` is sent after the last response or timeout.
    PollMembers(PollMembers),

    /// Early failover: requests a fencing vote from each of these voters.
    /// `EarlyResponse::FencingVotes` is sent after the last response or timeout.
    RequestFencingVotes(RequestFencingVotes),
}

/// One round of status queries.
#[derive(Clone, Debug)]
pub struct ProbePeers {
    pub round: u64,
    pub peers: Vec<PeerTarget>,
    /// The prefix of the log message about a member that does not respond.
    pub purpose: &'static str,
}

/// One round of failsafe requests, and what the primary reports in them.
#[derive(Clone, Debug)]
pub struct RequestFailsafeAcks {
    pub round: u64,
    /// Name and `api_url` of each member.
    pub members: BTreeMap<MemberName, String>,
    pub me: MemberName,
    pub conn_url: String,
    pub api_url: String,
    /// The positions of the primary's slots.
    pub slots: BTreeMap<String, Lsn>,
    pub timeout: Duration,
}
