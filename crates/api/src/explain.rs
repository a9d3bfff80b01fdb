//! `GET /explain`: a member's current decision, and the failover candidates.

use crate::{Field, Text};
use pgherd_types::MemberName;
use serde_json::Value;

const DCS_FACT: &str = "dcs";
const UNREACHABLE: &str = "unreachable";

document! {
    pub struct Explanation {
        /// The responding member.
        #[schema(value_type = String)]
        name: Text,
        scope: String,
        /// The assumption, if there is one.
        condition = "if"?: Option<String>,
        /// Null if this member is the leader and is assumed to have failed.
        #[schema(required)]
        decision: Option<Explained>,
        /// The facts behind the decision.
        facts: Vec<Fact>,
        members: Vec<ExplainedMember>,
        /// With an assumption: the members that could become the leader.
        #[schema(value_type = Vec<String>)]
        next_leader?: Option<Vec<MemberName>>,
        /// With an assumption: whether the leader's lease must expire before a takeover.
        lease?: Option<LeaseWait>,
        /// Why the DCS would prevent any election after the loss of the leader's machine.
        #[schema(value_type = String)]
        obstacle?: Field<String>,
        /// With `site-lost`: the effect on the cluster.
        outcome?: Option<String>,
    }

    pub struct LeaseWait {
        #[schema(value_type = bool)]
        must_expire: Option<bool>,
        /// Why the lease must expire.
        #[schema(value_type = Option<String>, required)]
        cause = "why": Option<Text>,
        /// The command or action that removes the cause.
        remedy?: Option<String>,
        /// The TTL that the DCS has granted to the responding member.
        ttl_ms?: Option<u64>,
    }

    /// A decision.
    pub struct Explained {
        #[schema(value_type = String)]
        action: Text,
        reason: ExplainedReason,
        /// The time until the next decision, at the latest.
        again_in_ms: u64,
    }

    pub struct ExplainedReason {
        /// A stable identifier, such as `LeaderWithLock`.
        #[schema(value_type = String)]
        id: Text,
        #[schema(value_type = String)]
        text: Text,
    }

    pub struct Fact {
        #[schema(value_type = String)]
        name: Text,
        value: Value,
        #[schema(required)]
        age_ms: Option<u64>,
    }

    /// Whether a member could take over now.
    pub struct ExplainedMember {
        #[schema(value_type = String)]
        name: Text,
        leads: bool,
        could_lead: bool,
        reason: ExplainedReason,
        /// True if the member is eligible, but ranks behind another.
        outranked?: Option<bool>,
        /// A short form of the reason why the member is not eligible, to follow its name.
        obstacle?: Option<String>,
        /// The libraries, collations and dictionaries that fail on its host, but not on the leader's.
        host_defects?: Option<Vec<String>>,
    }
}

impl Fact {
    /// The reachability of the DCS. `lost_ms` is how long it has been unreachable.
    pub fn dcs(lost_ms: Option<u64>) -> Self {
        Self {
            name: DCS_FACT.into(),
            value: lost_ms.map_or("reachable", |_| UNREACHABLE).into(),
            age_ms: lost_ms,
        }
    }
}

impl Explanation {
    pub fn is_dcs_unreachable(&self) -> bool {
        let mut facts = self.facts.iter();
        facts.any(|fact| fact.name.as_str() == DCS_FACT && fact.value == UNREACHABLE)
    }
}
