//! `POST /reach` and `POST /pledge`: the requests of an early failover
//! (`crates/kernel/src/early.rs`).

use crate::Field;
use pgherd_types::{FencingVote, Lsn, MemberName, Reach, Revision, SyncName, Timeline};

document! {
    pub struct ReachRequest {
        #[schema(value_type = String)]
        leader: MemberName,
    }

    pub struct ReachResponse {
        #[schema(value_type = String)]
        member: Option<MemberName>,
        /// Null if it is not known.
        #[schema(value_type = Option<bool>, required)]
        reaches_leader: Field<bool>,
        /// This member knows another leader, or none.
        not_leader: bool,
        /// This member suspects the leader, and has no safe copy of a permanent logical slot.
        lacks_slots: bool,
    }

    pub struct VoteRequest {
        #[schema(value_type = String)]
        leader: MemberName,
        /// The revision of the `sync` key.
        #[schema(value_type = i64, minimum = 1)]
        revision: Option<Revision>,
    }

    /// A fencing vote. `timeline` and `position` are the end of the voter's flushed WAL.
    pub struct VoteResponse {
        #[schema(value_type = String)]
        member: Option<MemberName>,
        #[schema(value_type = i64)]
        revision: Option<Revision>,
        #[schema(value_type = Option<u64>, required)]
        timeline: Option<Timeline>,
        #[schema(value_type = u64)]
        position: Option<Lsn>,
    }
}

/// Why a response must not be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum ResponseError {
    #[display("a different member responded")]
    WrongMember,
    #[display("invalid response")]
    Invalid,
}

impl ReachResponse {
    pub fn new(member: MemberName, reach: Reach) -> Self {
        Self {
            member: Some(member),
            reaches_leader: match reach {
                Reach::Yes => Field::Valid(true),
                Reach::No { .. } => Field::Valid(false),
                Reach::Unknown | Reach::NotLeader => Field::Null,
            },
            not_leader: reach == Reach::NotLeader,
            lacks_slots: reach == Reach::No { lacks_slots: true },
        }
    }

    /// `member` is the addressee of the request.
    pub fn reach_of(&self, member: &MemberName) -> Result<Reach, ResponseError> {
        if self.member.as_ref() != Some(member) {
            return Err(ResponseError::WrongMember);
        }
        match self.reaches_leader {
            Field::Valid(true) => Ok(Reach::Yes),
            Field::Valid(false) => Ok(Reach::No {
                lacks_slots: self.lacks_slots,
            }),
            Field::Absent | Field::Null if self.not_leader => Ok(Reach::NotLeader),
            Field::Absent | Field::Null => Ok(Reach::Unknown),
            Field::Invalid => Err(ResponseError::Invalid),
        }
    }
}

impl VoteResponse {
    pub fn new(member: MemberName, vote: &FencingVote) -> Self {
        Self {
            member: Some(member),
            revision: Some(vote.revision),
            timeline: vote.timeline,
            position: Some(vote.position),
        }
    }

    /// `voter` is the addressee of the request. A vote permits a takeover, so no field has a default.
    pub fn vote_of(&self, voter: &MemberName) -> Result<FencingVote, ResponseError> {
        if self.member.as_ref() != Some(voter) {
            return Err(ResponseError::WrongMember);
        }
        match (self.revision, self.timeline, self.position) {
            (Some(revision), timeline @ Some(_), Some(position)) => Ok(FencingVote {
                voter: SyncName::from(voter),
                revision,
                timeline,
                position,
            }),
            _ => Err(ResponseError::Invalid),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_vote_with_a_missing_or_ill_typed_field_is_rejected() {
        let read = |body: &Value| VoteResponse::from(body).vote_of(&"b".into());
        let valid = json!({"member": "b", "revision": 7, "timeline": 3, "position": 9, "new": 1});
        assert!(read(&valid).is_ok());
        assert!(read(&json!(["b", 7, 3, 9])).is_err());
        for key in ["member", "revision", "timeline", "position"] {
            let mut body = valid.clone();
            for value in [json!(null), json!("7"), json!(7.0), json!([7])] {
                body[key] = value;
                assert!(read(&body).is_err(), "{body}");
            }
            body.as_object_mut().unwrap().remove(key);
            assert!(read(&body).is_err(), "{body}");
        }
    }

    #[test]
    fn reachability_is_unknown_if_missing_and_an_error_if_ill_typed() {
        let read = |body: Value| ReachResponse::from(&body).reach_of(&"b".into());
        for reach in [
            Reach::Yes,
            Reach::No { lacks_slots: false },
            Reach::No { lacks_slots: true },
            Reach::Unknown,
            Reach::NotLeader,
        ] {
            assert_eq!(
                read(json!(ReachResponse::new("b".into(), reach))),
                Ok(reach)
            );
        }
        assert_eq!(read(json!({"member": "b"})), Ok(Reach::Unknown));
        assert_eq!(
            read(json!({"member": "b", "reaches_leader": 0})),
            Err(ResponseError::Invalid)
        );
        assert_eq!(
            read(json!({"reaches_leader": false})),
            Err(ResponseError::WrongMember)
        );
    }
}
