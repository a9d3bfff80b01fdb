//! `rotate`: replaces the secrets that a join token contains.

use super::cluster_operation::{follow, request};
use super::console::{Outcome, Verdict};
use super::session::Session;
use clap::Args;
use pgherd_api::requests::RotationRequest;
use pgherd_api_client::printable;
use pgherd_types::{OperationKind, Rotation, RotationPhase, bail};
use serde_json::json;

const NEXT_STEPS: &str = "\
The old CA and the application's old password are still valid. To replace them:
1. Give the clients the output of `pgherd tls ca`, which now contains both CAs.
2. If the cluster has an application role, prepare its clients with `pgherd dsn --application --next`.
3. Run `pgherd rotate --confirm`. New connections then need the new password.";

#[derive(Args)]
pub struct RotateArguments {
    /// Switch to the CA and the application's password that the last rotation has prepared.
    #[arg(long)]
    confirm: bool,
    /// Stop the rotation in its current phase. Repeating the command completes it.
    #[arg(long, conflicts_with = "confirm")]
    abort: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

/// Only watches if the same rotation is already in progress.
pub async fn rotate(session: &Session<'_>, arguments: &RotateArguments) -> Outcome {
    let (scope, console) = (session.scope(None)?, session.console);
    let cluster = session.cluster(&scope).await?;
    let send = async |action: &str| {
        let body = json!(RotationRequest {
            action: action.to_owned()
        });
        request(session, &cluster, OperationKind::Rotation, Some(body)).await
    };
    if arguments.abort {
        send("abort").await?;
        console
            .print("The rotation was aborted; old secrets may remain valid until you repeat it")?;
        return Ok(Verdict::Done);
    }
    let (action, prompt) = match arguments.confirm {
        true => (
            "confirm",
            "Clients with the old CA or password will be unable to connect. Continue?",
        ),
        false => (
            "begin",
            "Replace the store's secret, and the passwords of the REST API, the superuser and replication? All join tokens become invalid.",
        ),
    };
    let is_same = |it: &Rotation| (it.phase >= RotationPhase::Confirming) == arguments.confirm;
    let id = match cluster
        .active_operation()
        .filter(|it| it.rotation().is_some_and(is_same))
    {
        Some(operation) => operation.id,
        None if !arguments.force && !console.confirm(prompt).await? => bail!("Aborted rotation"),
        None => send(action).await?,
    };
    let ended = follow(session, &scope, id, |line| console.print(line)).await?;
    let rotation = ended.rotation().cloned().unwrap_or_default();
    if let Some(cause) = rotation.error {
        bail!("the rotation has stopped", source = cause);
    }
    for note in &rotation.notes {
        console.print(format!("Note: {}", printable(note)))?;
    }
    console.print("Success: the secrets have been replaced")?;
    // A witness does not know whether the clients are concerned.
    if !arguments.confirm
        && session
            .local_member(&scope)
            .is_none_or(|it| it.rotation.is_some_and(|it| it.next_command().is_some()))
    {
        console.print(NEXT_STEPS)?;
    }
    Ok(Verdict::Done)
}
