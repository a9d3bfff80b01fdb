//! Descriptions of the read-only endpoints.

use super::cluster_operation;
use super::parts::{
    Body, Described, NEVER_READ, Payload, number, one_of, parameter, query, text, text_like,
};
use crate::reading::Reading;
use crate::targets::TargetGroups;
use pgherd_api::cluster::{ClusterStatus, FailsafeMembers, History};
use pgherd_api::events::EventList;
use pgherd_api::explain::Explanation;
use pgherd_api::operations::{OperationDetails, OperationList};
use pgherd_api::schemas::StoreStatus;
use pgherd_api::status::Status;
use pgherd_api::summary::Summary;
use utoipa::openapi::path::{Parameter, ParameterIn};

pub fn described(reading: Reading) -> Described {
    match reading {
        Reading::Health => Described::reading(
            "Health check for the role or state named by the path",
            vec![
                (200, "the check passed", Payload::json::<Status>()),
                (503, "the check failed", Payload::json::<Status>()),
            ],
        )
        .with(vec![
            lag(),
            query(
                "replication_state",
                "required replication state of a replica, such as streaming",
                text(),
            ),
            // `tag_<name>`: any name
            query(
                "tag_zone",
                "the node must have the tag `zone` with this value; `tag_NAME` works for every tag",
                text(),
            ),
        ]),
        Reading::Liveness => Described::reading("Liveness probe of the agent", probe()),
        Reading::Readiness => Described::reading("Readiness probe, for rolling restarts", probe())
            .with(vec![
                lag(),
                query(
                    "mode",
                    "whether the lag counts replayed or received WAL",
                    one_of(&["apply", "write"]),
                ),
                query(
                    "takeover",
                    "whether a replica must be able to replace a running leader",
                    one_of(&["true", "false"]),
                ),
            ]),
        Reading::Status => Described::reading(
            "The status of the node",
            vec![(200, "always", Payload::json::<Status>())],
        )
        .with(vec![query(
            "look",
            "check PostgreSQL before responding",
            one_of(&["now"]),
        )]),
        Reading::Cluster => Described::reading(
            "The cluster members",
            vec![
                (
                    200,
                    "as last read from $DCS",
                    Payload::json::<ClusterStatus>(),
                ),
                NEVER_READ,
            ],
        ),
        Reading::History => Described::reading(
            "The history of leader changes",
            vec![
                (200, "as last read from $DCS", Payload::json::<History>()),
                NEVER_READ,
            ],
        ),
        Reading::Config => config("The dynamic configuration"),
        Reading::ConfigHistory => config("The last versions of the dynamic configuration"),
        Reading::ConfigOverrides => config("The keys that this member overrides, with the causes"),
        Reading::Failsafe => Described::reading(
            "The failsafe topology: members that a primary contacts when it cannot reach $DCS",
            vec![
                (200, "`api_url` by name", Payload::json::<FailsafeMembers>()),
                (
                    502,
                    "failsafe mode is off, or its members are not known",
                    Payload::Text,
                ),
            ],
        ),
        Reading::Metrics => Described::reading(
            "Metrics for Prometheus",
            vec![(200, "always", Payload::Other("text/plain"))],
        ),
        Reading::Targets => Described::reading(
            "The members and witnesses, for the HTTP service discovery of Prometheus",
            vec![
                (
                    200,
                    "never empty; a failed member is listed until it is removed",
                    Payload::json::<TargetGroups>(),
                ),
                NEVER_READ,
            ],
        ),
        Reading::Explain => Described::reading(
            "The reason for the current decision, and the failover candidates",
            vec![
                (200, "the current decision", Payload::json::<Explanation>()),
                (503, "the agent is not responding", Payload::Text),
            ],
        )
        .with(vec![query(
            "if",
            "explain what would happen in this case: leader-lost or site-lost=NAME",
            text_like("^(leader-lost|site-lost=.+)$"),
        )]),
        Reading::Summary => summary(),
        Reading::Store => store(),
        Reading::ClusterOperation(kind) => cluster_operation::state(kind),
        Reading::Backup => cluster_operation::backup(),
        Reading::Events => events(),
        Reading::Operations => Described::reading(
            "Asynchronous operations",
            vec![(
                200,
                "running operations, and recent ones",
                Payload::json::<OperationList>(),
            )],
        ),
        Reading::OpenApi => Described::reading(
            "This document",
            vec![(200, "always", Payload::Json(Body::any_object()))],
        ),
        Reading::Page => Described::reading(
            "The web UI",
            vec![(200, "always", Payload::Other("text/html"))],
        ),
    }
}

/// `/operations/{id}`.
pub fn operation_by_id() -> Described {
    Described::reading(
        "The result of an operation",
        vec![
            (200, "the operation", Payload::json::<OperationDetails>()),
            (404, "no operation has this id", Payload::Text),
        ],
    )
    .with(vec![parameter(
        "id",
        "the id that the request returned",
        text(),
        ParameterIn::Path,
    )])
}

fn store() -> Described {
    Described::reading(
        "The health of the managed store",
        vec![
            (
                200,
                "with or without a quorum",
                Payload::json::<StoreStatus>(),
            ),
            (404, "this node uses an external DCS", Payload::Text),
            (503, "the node is still starting", Payload::Text),
        ],
    )
}

fn summary() -> Described {
    Described::reading(
        "Whether the cluster is healthy, can fail over, and could lose data",
        vec![
            (200, "at every level", Payload::json::<Summary>()),
            (503, "the agent is starting or overloaded", Payload::Text),
        ],
    )
}

fn events() -> Described {
    Described::reading(
        "Events; with `Accept: text/event-stream` or as a WebSocket, new ones follow as they happen",
        vec![
            (200, "recent events, or a stream of new ones", Payload::Either(Body::of::<EventList>(), "text/event-stream")),
            (403, "the origin of a WebSocket is not allowed", Payload::Text),
            (503, "too many clients are following the events", Payload::Text),
        ],
    )
    .with(vec![
        query("limit", "the number of events to return", number(1, 1000)),
        query("since", "only events after the one with this id", text_like(r"^[0-9]{1,6}\.[0-9]{1,9}$")),
        query("type", "only these types, separated by commas", text_like("^[a-z.]+(,[a-z.]+)*$")),
    ])
}

fn probe() -> Vec<(u16, &'static str, Payload)> {
    vec![
        (200, "the probe passed", Payload::Nothing),
        (503, "the probe failed", Payload::Nothing),
    ]
}

fn lag() -> Parameter {
    query(
        "lag",
        "the maximum replication lag",
        text_like("^[0-9]{1,9}(B|kB|MB|GB)?$"),
    )
}

fn config(summary: &'static str) -> Described {
    Described::reading(
        summary,
        vec![
            (
                200,
                "as stored; without the password, strings may be masked",
                Payload::Json(Body::any_object()),
            ),
            (
                401,
                "with `restapi.managed_tls`, other hosts need the password",
                Payload::Text,
            ),
            (
                403,
                "instead of 401, for a browser over plain HTTP",
                Payload::Text,
            ),
            (502, "the cluster has no valid configuration", Payload::Text),
            NEVER_READ,
        ],
    )
}
