//! `events`: prints the events of a member, oldest first. With `--follow` it also prints new events
//! as they occur, and resumes at the next event after a lost connection.

use super::console::{Outcome, Verdict};
use super::diagnosed_members;
use super::session::Session;
use awc::http::Method;
use clap::{Args, ValueEnum};
use pgherd_api::Verbatim;
use pgherd_api::events::{CloudEvent, EventList};
use pgherd_api_client::{FollowError, RESPONSE_TIMEOUT, Request, printable};
use pgherd_types::Member;
use serde_json::Value;
use std::time::Duration;

const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct EventsArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Name of the member [default: the leader, or any reachable member].
    #[arg(value_name = "MEMBER")]
    member: Option<String>,
    /// Number of events to show.
    #[arg(short = 'n', long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Show only events after the one with this id.
    #[arg(long, value_name = "ID")]
    since: Option<String>,
    /// Show only these event types, separated by commas, for example `leader,role.changed`.
    #[arg(long = "type", value_name = "KINDS")]
    kinds: Option<String>,
    /// Keep printing new events as they occur, until interrupted.
    #[arg(short, long)]
    follow: bool,
    /// Output format.
    #[arg(long, value_enum, default_value = "pretty")]
    format: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    /// One line of text per event.
    Pretty,
    /// One JSON document per line.
    Json,
}

pub async fn events(session: &Session<'_>, arguments: &EventsArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let members = diagnosed_members::find(session, &scope, arguments.member.as_ref()).await?;
    let members: Vec<_> = members.iter().collect();
    let path = path(arguments, arguments.since.as_deref());
    let request = Request::new(Method::GET, &path, RESPONSE_TIMEOUT);
    let (member, response) = session
        .call_first_available(&members, &request, "could not fetch events from any member")
        .await?;
    diagnosed_members::refuse_patroni(member, &response, "keeps no event log")?;
    let document: Option<EventList> = serde_json::from_str(&response.body)
        .ok()
        .filter(|_| response.status == 200);
    let Some(document) = document else {
        session.console.print(format!(
            "Failed: events of {}, {}",
            member.name,
            response.summary()
        ))?;
        return Ok(Verdict::Refused);
    };
    let EventList {
        events,
        last,
        missed,
        ..
    } = document;
    if missed > 0 {
        session
            .console
            .print_error(format!("events no longer retained by the member: {missed}"));
    }
    for event in &events {
        session.console.print(event_line(event, arguments.format))?;
    }
    if !arguments.follow {
        return Ok(Verdict::Done);
    }
    let last = events.last().map_or(last, |event| event.parsed().id);
    let last = last.unwrap_or_else(|| "0.0".to_owned());
    follow(session, member, arguments, last).await
}

fn path(arguments: &EventsArguments, since: Option<&str>) -> String {
    let given = [("since", since), ("type", arguments.kinds.as_deref())];
    let more: String = given
        .iter()
        .filter_map(|(name, text)| Some(format!("&{name}={}", encoded((*text)?))))
        .collect();
    format!("/events?limit={}{more}", arguments.limit)
}

/// Percent-encodes a text for a query string.
fn encoded(text: &str) -> String {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"._,-".contains(&b);
    text.bytes()
        .map(|b| {
            if plain(b) {
                char::from(b).to_string()
            } else {
                format!("%{b:02X}")
            }
        })
        .collect()
}

/// Prints new events until interrupted. Reconnects after a lost connection without printing any
/// event twice.
async fn follow(
    session: &Session<'_>,
    member: &Member,
    arguments: &EventsArguments,
    mut last: String,
) -> Outcome {
    loop {
        let path = path(arguments, Some(&last));
        let result = session
            .rest
            .follow(member, &path, |event| {
                let CloudEvent { id, kind, .. } = event.parsed();
                let is_stored = kind != "pgherd.events.missed";
                if is_stored && let Some(id) = id {
                    last = id;
                }
                session.console.print(event_line(event, arguments.format))
            })
            .await;
        match result {
            Ok(()) => {}
            Err(FollowError::Stop(stop)) => return Err(stop),
            Err(FollowError::ConnectionLost(cause)) => session.console.print_error(format!(
                "{}: {}; reconnecting",
                member.name,
                cause.text()
            )),
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
    }
}

fn event_line(event: &Verbatim<CloudEvent>, format: Format) -> String {
    match format {
        Format::Json => event.json().to_string(),
        Format::Pretty => {
            let event = event.parsed();
            let kind = printable(&event.kind);
            format!(
                "{} {} {} {}",
                printable(&event.time),
                printable(event.id.unwrap_or_default()),
                kind.trim_start_matches("pgherd."),
                data_text(&event.data)
            )
        }
    }
}

/// Formats the non-null fields as `key=value`.
fn data_text(data: &Value) -> String {
    let Some(map) = data.as_object() else {
        return data.to_string();
    };
    let pairs = map.iter().filter(|(_, value)| !value.is_null());
    let pair = |(key, value): (&String, &Value)| match value.as_str() {
        Some(text) => format!("{key}={}", printable(text)),
        None => format!("{key}={value}"),
    };
    pairs.map(pair).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn event_is_formatted_as_one_line() {
        let event = json!({
            "id": "2.7", "type": "pgherd.leader.elected", "time": "2026-11-25T10:00:00.000Z",
            "data": {"leader": "b", "former": "a", "leaderless_ms": 80, "x": null, "y": ["a\nb"]},
        });
        let received = serde_json::from_value(event.clone()).unwrap();
        let line = event_line(&received, Format::Pretty);
        let expected = r#"2026-11-25T10:00:00.000Z 2.7 leader.elected leader=b former=a leaderless_ms=80 y=["a\nb"]"#;
        assert_eq!(line, expected);
        assert_eq!(
            serde_json::from_str::<Value>(&event_line(&received, Format::Json)).unwrap(),
            event
        );
        assert_eq!(encoded("a.b,c &d"), "a.b,c%20%26d");
    }
}
