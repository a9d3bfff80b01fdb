//! The endpoint of each cluster operation: `GET` shows its state, and `POST` begins or ends it.

use crate::backup::{restore_document, restore_request};
use crate::cluster_operation::{restart_document, restart_request, upgrade_request};
use crate::openapi::parts::Body;
use crate::response::Response;
use crate::{member_change, rotation};
use pgherd_api::backup::RestoreStatus;
use pgherd_api::cluster_operation::{
    MemberChangeStatus, RollingRestartStatus, RotationStatus, UpgradeStatus,
};
use pgherd_api::requests::{
    MemberChangeRequest, RestoreRequest, RollingRestartRequest, RotationRequest, UpgradeRequest,
};
use pgherd_types::{Cluster, Machines, OperationKind, OperationRequest, Result};
use serde_json::{Map, Value, json};

type ParseRequest = fn(&Map<String, Value>, Machines) -> Result<OperationRequest, Response>;

pub(crate) struct Endpoint {
    /// The name of the request in the log and in events.
    pub name: &'static str,
    pub needs_body: bool,
    pub request: ParseRequest,
    /// Null unless the last operation is of this kind.
    pub document: fn(&Cluster) -> Value,
    /// The OpenAPI summary and schema of the request.
    pub post: (&'static str, fn() -> Body),
    /// Those of the document.
    pub get: (&'static str, fn() -> Body),
}

pub(crate) const fn of(kind: OperationKind) -> Endpoint {
    match kind {
        OperationKind::Restart => Endpoint {
            name: "rolling restart",
            needs_body: false,
            request: |fields, _| restart_request(fields),
            document: |cluster| json!(restart_document(cluster)),
            post: ("Begin a rolling restart", Body::of::<RollingRestartRequest>),
            get: (
                "The state of the rolling restart",
                Body::of::<RollingRestartStatus>,
            ),
        },
        OperationKind::Upgrade => Endpoint {
            name: "upgrade",
            needs_body: true,
            request: |fields, _| upgrade_request(fields),
            document: |cluster| json!(pgherd_assessment::documents::upgrade::document(cluster)),
            post: (
                "Check, begin or end a major upgrade",
                Body::of::<UpgradeRequest>,
            ),
            get: ("The state of the major upgrade", Body::of::<UpgradeStatus>),
        },
        OperationKind::Restore => Endpoint {
            name: "restore",
            needs_body: true,
            request: |fields, _| restore_request(fields),
            document: |cluster| json!(restore_document(cluster)),
            post: (
                "Check, begin or end a point-in-time recovery of the cluster",
                Body::of::<RestoreRequest>,
            ),
            get: ("The state of the restore", Body::of::<RestoreStatus>),
        },
        OperationKind::Rotation => Endpoint {
            name: "rotation",
            needs_body: true,
            request: rotation::request,
            document: |cluster| json!(rotation::document(cluster)),
            post: (
                "Begin, confirm or abort a rotation of the secrets",
                Body::of::<RotationRequest>,
            ),
            get: ("The state of the rotation", Body::of::<RotationStatus>),
        },
        OperationKind::Member => Endpoint {
            name: "member change",
            needs_body: true,
            request: member_change::request,
            document: |cluster| json!(member_change::document(cluster)),
            post: (
                "Add, drain, undrain or remove a member",
                Body::of::<MemberChangeRequest>,
            ),
            get: (
                "The state of the member change",
                Body::of::<MemberChangeStatus>,
            ),
        },
    }
}
