//! Descriptions of the read-only endpoints of a major upgrade and a rolling restart.

use super::parts::{
    Described, Node, Payload, flag, list, number, number_or_null, object, one_of, parameter, text,
    text_or_null,
};
use super::reading::NEVER_READ;
use pgherd_messages::cluster_requests::BUNDLE_PROOF_HEADER;
use utoipa::openapi::path::ParameterIn;

const UPGRADE_PHASES: [&str; 13] = [
    "checking",
    "stopping",
    "converting",
    "linking",
    "switching",
    "finishing",
    "unconfirmed",
    "confirming",
    "reverting",
    "checked",
    "done",
    "aborted",
    "reverted",
];

pub fn upgrade() -> Described {
    state("The state of the major upgrade", upgrade_schema())
}

pub fn rolling_restart() -> Described {
    let schema = all_required(vec![
        ("id", number(0, isize::MAX)),
        (
            "phase",
            one_of(&["restarting", "done", "failed", "aborted"]),
        ),
        ("members", list(text())),
        ("completed", number(0, isize::MAX)),
        ("error", text_or_null()),
    ]);
    state("The state of the rolling restart", schema)
}

/// The field `operation` of the summary.
pub fn in_summary() -> Node {
    object(
        vec![("text", text()), ("upgrade", upgrade_schema())],
        &["text"],
    )
}

/// `/upgrade/bundle`.
pub fn bundle() -> Described {
    let responses = vec![
        (
            200,
            "the files that a standby cannot link",
            Payload::Other("application/x-tar"),
        ),
        (401, "the credentials are missing or wrong", Payload::Text),
        (
            403,
            "the client is not allowed, the proof is wrong, or this member has no bundle",
            Payload::Text,
        ),
        (503, "the node is starting or busy", Payload::Text),
    ];
    let proof = parameter(
        BUNDLE_PROOF_HEADER,
        "proves knowledge of the replication password",
        text(),
        ParameterIn::Header,
    );
    Described {
        guarded: true,
        ..Described::reading(
            "Internal: the new system catalogs of a major upgrade",
            responses,
        )
        .with(vec![proof])
    }
}

fn upgrade_schema() -> Node {
    let member = all_required(vec![
        ("name", text()),
        ("stage", text_or_null()),
        ("errors", list(text())),
    ]);
    all_required(vec![
        ("id", number(0, isize::MAX)),
        ("phase", one_of(&UPGRADE_PHASES)),
        ("from", number_or_null()),
        ("to", number(0, isize::MAX)),
        ("check", flag()),
        ("leader", text()),
        ("kept", text_or_null()),
        ("estimate_ms", number_or_null()),
        ("paused_ms", number_or_null()),
        ("errors", list(text())),
        ("notes", list(text())),
        ("warnings", list(text())),
        ("members", list(member)),
    ])
}

fn all_required(fields: Vec<(&str, Node)>) -> Node {
    let required: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    object(fields, &required)
}

fn state(summary: &'static str, schema: Node) -> Described {
    let responses = vec![
        (
            200,
            "it is in progress, or was the last operation",
            Payload::Json(schema),
        ),
        (
            404,
            "the last operation, if any, is of another kind",
            Payload::Text,
        ),
        NEVER_READ,
    ];
    Described::reading(summary, responses)
}
