//! Descriptions of the requests that change state, and the error responses they share.

use super::parts::{Body, Described, Payload, one_of, parameter};
use crate::cluster_operation::endpoint;
use crate::operations::Operation;
use pgherd_api::cluster_operation::ClusterOperationAccepted;
use pgherd_api::early::{ReachRequest, ReachResponse, VoteRequest, VoteResponse};
use pgherd_api::requests::{
    BackupRequest, FailsafeRequest, LeaderChangeRequest, ReinitializeRequest, RestartRequest,
    RevertConfigRequest, SignedMessage,
};
use utoipa::openapi::path::{Parameter, ParameterIn};

type Responses = Vec<(u16, &'static str, Payload)>;

pub fn described(change: Operation) -> Described {
    match change {
        Operation::Switchover => Described {
            parameters: vec![prefer()],
            ..leader_change("Switch over to another member", "leader")
        },
        Operation::Failover => Described {
            parameters: vec![prefer()],
            ..leader_change(
                "Fail over to a member, whether or not the cluster has a leader",
                "candidate",
            )
        },
        Operation::CancelSwitchover => changing(
            "Cancel a scheduled switchover",
            None,
            vec![
                text_response(200, "the switchover was cancelled"),
                text_response(404, "nothing is scheduled"),
                text_response(409, "the scheduled switchover was changed concurrently"),
            ],
        ),
        Operation::PatchConfig => changing(
            "Change the dynamic configuration",
            Some((Body::any_object(), true)),
            config(),
        ),
        Operation::ReplaceConfig => changing(
            "Replace the dynamic configuration",
            Some((Body::any_object(), true)),
            config(),
        ),
        Operation::RevertConfig => changing(
            "Restore an earlier version of the dynamic configuration",
            Some((Body::of::<RevertConfigRequest>(), true)),
            config(),
        ),
        Operation::Restart => {
            let responses = vec![
                text_response(200, "PostgreSQL was restarted"),
                accepted(),
                text_response(409, "another restart is already scheduled"),
                text_response(422, "the time is in the past or not valid"),
                text_response(500, "a restart cannot be scheduled in maintenance mode"),
            ];
            let restart = changing(
                "Restart PostgreSQL, now or later",
                Some((Body::of::<RestartRequest>(), false)),
                responses,
            );
            Described {
                parameters: vec![prefer()],
                ..restart
            }
        }
        Operation::CancelRestart => changing(
            "Cancel a scheduled restart",
            None,
            vec![
                text_response(200, "the restart was cancelled"),
                text_response(404, "nothing is scheduled"),
            ],
        ),
        Operation::Reinitialize => {
            let body = Body::of::<ReinitializeRequest>();
            let responses = vec![
                text_response(200, "reinitialization has started"),
                accepted(),
            ];
            let reinitialize =
                changing("Reinitialize this replica", Some((body, false)), responses);
            Described {
                parameters: vec![prefer()],
                ..reinitialize
            }
        }
        Operation::CancelReinitialization => changing(
            "Cancel the requested reinitialization",
            None,
            vec![
                text_response(200, "the request was withdrawn"),
                text_response(404, "none is in progress"),
            ],
        ),
        Operation::ContinueWithoutStandby => changing(
            "In strict mode, let commits continue until a standby is synchronous again",
            None,
            vec![
                text_response(200, "commits no longer wait for a standby"),
                text_response(409, "commits are not waiting, or this is not the primary"),
            ],
        ),
        Operation::Cluster(kind) => {
            let endpoint = endpoint(kind);
            let (summary, body) = endpoint.post;
            changing(
                summary,
                Some((body(), endpoint.needs_body)),
                cluster_operation(),
            )
        }
        Operation::AbortRollingRestart => {
            changing("Abort the rolling restart", None, cluster_operation())
        }
        Operation::Backup => changing(
            "Take a backup, archive the current WAL, or maintain the repository",
            Some((Body::of::<BackupRequest>(), false)),
            vec![
                text_response(200, "the request is completed"),
                (
                    202,
                    "the backup was requested",
                    Payload::json::<ClusterOperationAccepted>(),
                ),
                text_response(404, "this member has no backup section"),
                text_response(
                    409,
                    "this member is not a running primary, or nothing may be expired",
                ),
            ],
        ),
        Operation::Reload => changing(
            "Reload the configuration file",
            None,
            vec![text_response(202, "the reload was started")],
        ),
        Operation::ReportDirectWrite => changing(
            "Record a change that a command has written directly to $DCS",
            Some((Body::any_object().requiring("operation"), true)),
            vec![text_response(200, "the change was recorded")],
        ),
        Operation::Failsafe => {
            let body = Body::of::<FailsafeRequest>();
            let responses = vec![
                text_response(
                    200,
                    "acknowledged; this node will not take over while the acknowledgement is valid",
                ),
                text_response(500, "this node is the leader"),
                text_response(502, "failsafe mode is off"),
            ];
            changing(
                "Request a failsafe acknowledgement for a primary that cannot reach $DCS",
                Some((body, true)),
                responses,
            )
        }
        Operation::Reach => changing(
            "Query whether this node can reach the leader",
            Some((Body::of::<ReachRequest>(), true)),
            vec![(
                200,
                "`member`; `reaches_leader`, null if it is not known; `not_leader`, true if this \
                 node knows another leader or none; and `lacks_slots`, true if it suspects the leader \
                 and has no safe copy of a logical slot",
                Payload::json::<ReachResponse>(),
            )],
        ),
        Operation::FencingVote => {
            let responses = vec![
                (
                    200,
                    "the vote was cast; this node has suspended replication from the leader",
                    Payload::json::<VoteResponse>(),
                ),
                text_response(
                    412,
                    "the vote was refused, because the leader is reachable or this node is not a voter",
                ),
            ];
            changing(
                "Request a fencing vote against an unresponsive leader",
                Some((Body::of::<VoteRequest>(), true)),
                responses,
            )
        }
        Operation::Store => {
            let signed = Body::of::<SignedMessage>;
            let responses = vec![
                (200, "the signed response", Payload::Json(signed())),
                text_response(404, "this node uses an external DCS"),
            ];
            let what = "A request that is signed with the secret of the managed store";
            let mut described = changing(what, Some((signed(), true)), responses);
            described.responses.retain(|(code, ..)| *code != 401);
            described.guarded = false;
            described
        }
        Operation::Sigterm => changing(
            "No effect; accepted for compatibility with Patroni",
            None,
            vec![text_response(202, "always")],
        ),
    }
}

fn leader_change(what: &'static str, needed: &str) -> Described {
    let body = Body::of::<LeaderChangeRequest>().requiring(needed);
    let responses = vec![
        text_response(200, "another member is the leader now"),
        accepted(),
        text_response(412, "no member can take over"),
        text_response(422, "the time is in the past or not valid"),
    ];
    changing(what, Some((body, true)), responses)
}

fn config() -> Responses {
    vec![
        (
            200,
            "the new configuration",
            Payload::Json(Body::any_object()),
        ),
        text_response(409, "the configuration was changed concurrently"),
        text_response(502, "$DCS refused the write"),
    ]
}

fn changing(what: &'static str, body: Option<(Body, bool)>, own: Responses) -> Described {
    let needed = body.as_ref().is_some_and(|(_, needed)| *needed);
    let mut responses = own;
    responses.extend([
        text_response(400, "the request is not valid; nothing was changed"),
        text_response(401, "credentials are missing or wrong"),
        text_response(
            403,
            "the address or the origin is not allowed, or a client certificate is missing",
        ),
        text_response(408, "the body did not arrive in time"),
        text_response(413, "the body is too large"),
        text_response(
            503,
            "the operation is currently not possible, or it failed; the body gives the cause",
        ),
    ]);
    if needed {
        responses.push(text_response(411, "the request needs a body"));
    }
    Described {
        what,
        parameters: Vec::new(),
        body,
        responses,
        guarded: true,
    }
}

fn text_response(code: u16, what: &'static str) -> (u16, &'static str, Payload) {
    (code, what, Payload::Text)
}

/// Scheduled, or running in the background.
fn accepted() -> (u16, &'static str, Payload) {
    (
        202,
        "scheduled, or running in the background; `id` and `href` identify the operation",
        Payload::Accepted,
    )
}

fn prefer() -> Parameter {
    let what = "respond-async: respond immediately and continue in the background";
    parameter(
        "Prefer",
        what,
        one_of(&["respond-async"]),
        ParameterIn::Header,
    )
}

fn cluster_operation() -> Vec<(u16, &'static str, Payload)> {
    let accepted = Payload::json::<ClusterOperationAccepted>();
    vec![
        (202, "the cluster has accepted the request", accepted),
        text_response(409, "the state of the cluster does not allow it"),
    ]
}
