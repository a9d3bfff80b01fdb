//! `version`: prints the version of this binary and of cluster members.

use super::console::{Outcome, Stop, Verdict};
use super::selection::{RoleFilter, select};
use super::session::Session;
use awc::http::Method;
use clap::Args;
use pgherd_api::status::Status;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, printable};
use pgherd_types::{COMPATIBLE_VERSION, Member, PRODUCT_VERSION};

#[derive(Args)]
pub struct VersionArguments {
    /// Name of a cluster whose members' versions are also shown.
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Names of the members [default: all].
    #[arg(value_name = "MEMBER")]
    members: Vec<String>,
}

pub async fn version(session: &Session<'_>, arguments: &VersionArguments) -> Outcome {
    match session.is_pgherd() {
        true => session
            .console
            .print(format!("pgherd version {PRODUCT_VERSION}"))?,
        false => session
            .console
            .print(format!("patronictl version {COMPATIBLE_VERSION}"))?,
    }
    let Some(scope) = &arguments.cluster else {
        return Ok(Verdict::Done);
    };
    let cluster = session.cluster(scope).await?;
    session.console.print("")?;
    let mut verdict = Verdict::Done;
    let mut members = select(scope, &cluster, &arguments.members, RoleFilter::Any, "any")?;
    members.sort_by_key(|member| &member.name);
    for member in members {
        verdict = verdict.max(print_member(session, member).await?);
    }
    Ok(verdict)
}

async fn print_member(session: &Session<'_>, member: &Member) -> Result<Verdict, Stop> {
    let request = Request::new(Method::GET, "/patroni", RESPONSE_TIMEOUT);
    let response = session.rest.call(member, request).await;
    let document = match &response {
        Ok(response) => {
            serde_json::from_str::<Status>(&response.body).map_err(|_| response.summary())
        }
        Err(cause) => Err(cause.text().to_string()),
    };
    match document.and_then(|document| {
        versions(&document, session.is_pgherd())
            .ok_or_else(|| "the response contains no version".to_owned())
    }) {
        Ok(text) => session.console.print(format!("{}: {text}", member.name))?,
        Err(cause) => {
            session
                .console
                .print(format!("{}: failed to get version: {cause}", member.name))?;
            return Ok(Verdict::Refused);
        }
    }
    Ok(Verdict::Done)
}

/// The versions of the agent and of PostgreSQL. The latter is missing while PostgreSQL is stopped.
/// Without `name_pgherd`, a pgherd member is shown as the Patroni release that it is compatible
/// with, as `patronictl` shows it.
fn versions(document: &Status, name_pgherd: bool) -> Option<String> {
    let agent = match document.pgherd.get().and_then(|own| own.version.as_ref()) {
        Some(version) if name_pgherd => format!("pgherd {version}"),
        _ => format!("Patroni {}", document.patroni.get()?.version.as_ref()?),
    };
    let server = document
        .server_version
        .map(|number| format!(" PostgreSQL {}", dotted(number)));
    Some(printable(&(agent + &server.unwrap_or_default())))
}

/// For example, 150004 is version 15.4, and 90603 is version 9.6.3.
fn dotted(number: u64) -> String {
    match number {
        100_000.. => format!("{}.{}", number / 10_000, number % 10_000),
        _ => format!(
            "{}.{}.{}",
            number / 10_000,
            number / 100 % 100,
            number % 100
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn versions_are_dotted() {
        let of = |document: Value| versions(&Status::from(&document), true);
        let patroni = json!({"version": "4.1.4"});
        assert_eq!(
            of(json!({"patroni": patroni, "server_version": 150_004})).unwrap(),
            "Patroni 4.1.4 PostgreSQL 15.4"
        );
        assert_eq!(
            of(json!({"patroni": patroni, "server_version": 90_603})).unwrap(),
            "Patroni 4.1.4 PostgreSQL 9.6.3"
        );
        assert_eq!(of(json!({"patroni": patroni})).unwrap(), "Patroni 4.1.4");
        assert_eq!(of(json!({})), None);
    }
}
