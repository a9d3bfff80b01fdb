//! `store status`.

use super::Store;
use crate::cli::console::{Outcome, Verdict};
use clap::{Args, ValueEnum};
use pgherd_messages::store_manager::{MemberState, MemberStatus, Role, StoreStatus};

#[derive(Args)]
pub struct StatusArguments {
    /// Output format.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Pretty,
    Json,
}

pub(super) async fn status(store: &Store<'_>, arguments: &StatusArguments) -> Outcome {
    let survey = store.survey().await?;
    let status = &survey.best().1.status;
    store.console.print(match arguments.format {
        Format::Pretty => text(status),
        Format::Json => serde_json::json!(status).to_string(),
    })?;
    Ok(match status.quorum {
        true => Verdict::Done,
        false => Verdict::Exit(1),
    })
}

pub(super) fn text(status: &StoreStatus) -> String {
    let id = status.id.as_ref().map(|id| format!(" {id}"));
    let mut lines = vec![format!(
        "Store{}: {}",
        id.unwrap_or_default(),
        status.summary()
    )];
    let version = |member: &MemberStatus| member.version.clone().unwrap_or_else(|| "-".to_owned());
    let width = |of: &dyn Fn(&MemberStatus) -> usize| status.members.iter().map(of).max();
    let names = width(&|it| it.name.chars().count()).unwrap_or(0);
    let states = width(&|it| it.state.as_str().len()).unwrap_or(0);
    let versions = width(&|it| version(it).len()).unwrap_or(0);
    for member in &status.members {
        let (name, state, version) = (&member.name, member.state.as_str(), version(member));
        let notes = notes(status, member).join(", ");
        let line = format!("{name:names$}  {state:states$}  {version:versions$}  {notes}");
        lines.push(line.trim_end().to_owned());
    }
    for problem in &status.problems {
        let level = if problem.critical {
            "Critical"
        } else {
            "Warning"
        };
        lines.push(format!("{level}: {}", problem.text));
    }
    lines.join("\n")
}

fn notes(status: &StoreStatus, member: &MemberStatus) -> Vec<&'static str> {
    let notes = [
        (member.role == Some(Role::Primary), "primary"),
        (member.role == Some(Role::Witness), "witness"),
        (status.leader.as_ref() == Some(&member.name), "etcd leader"),
        (
            !member.healthy && member.state != MemberState::Absent,
            "unhealthy",
        ),
        (member.role.is_none(), "agent unreachable"),
    ];
    let applying = notes.into_iter().filter(|(applies, _)| *applies);
    applying.map(|(_, note)| note).collect()
}
