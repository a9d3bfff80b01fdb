//! `/upgrade`: a major upgrade.

use super::endpoint::Endpoint;
use super::fields::{flag, keep, reject_unknown};
use crate::openapi::parts::Body;
use crate::operations::body::bad;
use crate::response::Response;
use pgherd_api::cluster_operation::UpgradeStatus;
use pgherd_api::requests::UpgradeRequest;
use pgherd_assessment::documents::upgrade::document;
use pgherd_types::{Ending, OperationKind, OperationRequest};
use serde_json::{Map, Value, json};

/// The oldest version that pgherd supports is 12.
const TARGET_VERSIONS: std::ops::RangeInclusive<u64> = 13..=99;

pub(super) const ENDPOINT: Endpoint = Endpoint {
    name: "upgrade",
    needs_body: true,
    request: |fields, _| request(fields),
    document: |cluster| json!(document(cluster)),
    post: (
        "Check, begin or end a major upgrade",
        Body::of::<UpgradeRequest>,
    ),
    get: ("The state of the major upgrade", Body::of::<UpgradeStatus>),
};

fn request(fields: &Map<String, Value>) -> Result<OperationRequest, Response> {
    if let Some(action) = fields.get("action") {
        reject_unknown(fields, &["action"])?;
        return match action.as_str() {
            Some("abort") => Ok(OperationRequest::End(OperationKind::Upgrade, Ending::Abort)),
            Some("confirm") => Ok(OperationRequest::End(
                OperationKind::Upgrade,
                Ending::Confirm,
            )),
            Some("revert") => Ok(OperationRequest::End(
                OperationKind::Upgrade,
                Ending::Revert,
            )),
            _ => Err(bad("action must be abort, confirm or revert")),
        };
    }
    reject_unknown(
        fields,
        &["to", "keep", "check", "drop_slots", "reindex_later"],
    )?;
    let to = fields
        .get("to")
        .and_then(Value::as_u64)
        .filter(|it| TARGET_VERSIONS.contains(it));
    let to = to
        .and_then(|it| u32::try_from(it).ok())
        .ok_or_else(|| bad("to must be a major version, such as 18"))?;
    Ok(OperationRequest::Upgrade {
        to,
        keep: keep(fields)?,
        check_only: flag(fields, "check")?,
        accepted: pgherd_types::AcceptedLosses {
            drop_slots: flag(fields, "drop_slots")?,
            reindex_later: flag(fields, "reindex_later")?,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::Keep;

    fn request(body: Value) -> Option<OperationRequest> {
        super::request(body.as_object().unwrap()).ok()
    }

    #[test]
    fn only_an_exact_request_begins_an_upgrade() {
        let expected = OperationRequest::Upgrade {
            to: 18,
            keep: Keep::None,
            check_only: true,
            accepted: Default::default(),
        };
        assert_eq!(
            request(json!({"to": 18, "keep": "none", "check": true})),
            Some(expected)
        );
        assert_eq!(
            request(json!({"action": "revert"})),
            Some(OperationRequest::End(
                OperationKind::Upgrade,
                Ending::Revert
            ))
        );
        for body in [
            json!({}),
            json!({"to": "18"}),
            json!({"to": 180}),
            json!({"to": 18, "chek": true}),
            json!({"to": 18, "check": "true"}),
            json!({"to": 18, "action": "abort"}),
        ] {
            assert_eq!(request(body.clone()), None, "{body}");
        }
    }
}
