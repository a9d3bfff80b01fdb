//! `explain`: prints the reason for a member's current decision and the failover candidates.

use super::console::{Outcome, Verdict};
use super::session::Session;
use super::{diagnosed_members, python_json};
use awc::http::Method;
use clap::{Args, ValueEnum};
use pgherd_api::explain::{ExplainedMember, Explanation, Fact, LeaseWait};
use pgherd_api::{Text, Verbatim};
use pgherd_api_client::{RESPONSE_TIMEOUT, Request};
use pgherd_types::{Result, bail, site};
use serde_json::Value;

/// The line width if the output is not a terminal.
const DEFAULT_WIDTH: usize = 80;
const WIDTH_MIN: usize = 30;

#[derive(Args)]
pub struct ExplainArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Name of the member [default: the leader, or any reachable member].
    #[arg(value_name = "MEMBER")]
    member: Option<String>,
    /// Explain what would happen if the leader or a whole site failed now: `leader-lost` or
    /// `site-lost=NAME`.
    #[arg(long = "if", value_parser = condition, value_name = "CONDITION")]
    condition: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
}

/// Returns the condition as it appears in a URL.
fn condition(text: &str) -> Result<String> {
    match text.strip_prefix("site-lost=") {
        Some(name) => {
            site::validate(name)
                .map_err(|cause| cause.reword(|cause| format!("the name of the site {cause}")))?;
            let encoded: String = name.bytes().map(|byte| format!("%{byte:02X}")).collect();
            Ok(format!("site-lost={encoded}"))
        }
        None if text == "leader-lost" => Ok(text.to_owned()),
        None => bail!("must be leader-lost or site-lost=NAME"),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    /// Text.
    Pretty,
    /// The member's response as JSON.
    Json,
}

pub async fn explain(session: &Session<'_>, arguments: &ExplainArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let path = &match &arguments.condition {
        None => "/explain".to_owned(),
        Some(condition) => format!("/explain?if={condition}"),
    };
    let members = diagnosed_members::find(session, &scope, arguments.member.as_ref()).await?;
    let members: Vec<_> = members.iter().collect();
    let request = Request::new(Method::GET, path, RESPONSE_TIMEOUT);
    let (member, response) = session
        .call_first_available(
            &members,
            &request,
            "could not fetch an explanation from any member",
        )
        .await?;
    diagnosed_members::refuse_patroni(member, &response, "does not explain its decisions")?;
    let document: Option<Verbatim<Explanation>> = serde_json::from_str(&response.body)
        .ok()
        .filter(|_| response.status == 200);
    let Some(document) = document else {
        session
            .console
            .print(format!("Failed: explain, {}", response.summary()))?;
        return Ok(Verdict::Refused);
    };
    let text = match arguments.format {
        Format::Pretty => text(&document.parsed(), width(session)),
        Format::Json => python_json::line(document.json()),
    };
    session.console.print(text)?;
    Ok(Verdict::Done)
}

/// `COLUMNS`, or else the width of the terminal.
fn width(session: &Session<'_>) -> usize {
    let terminal = || {
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
        Some(usize::from(size.ws_col)).filter(|width| session.console.terminal && *width > 0)
    };
    let columns = session.variables.get("COLUMNS");
    let columns = columns.and_then(|text| text.parse().ok());
    columns
        .or_else(terminal)
        .unwrap_or(DEFAULT_WIDTH)
        .max(WIDTH_MIN)
}

/// The conclusion, then the members, then the facts.
fn text(document: &Explanation, width: usize) -> String {
    let decision = decision(document);
    let outcome = document.outcome.as_ref();
    let outcome = outcome.map(|text| format!("If the site is lost: {}.", plain(&text.into())));
    let conclusion = match document.condition.is_some() {
        true if outcome.is_some() => [outcome, None, None],
        true => [
            Some(failover(document)),
            document
                .lease
                .as_ref()
                .and_then(lease)
                .filter(|_| document.obstacle.is_unset()),
            decision,
        ],
        false => [decision, Some(failover(document)), None],
    };
    let mut lines: Vec<String> = conclusion.into_iter().flatten().collect();
    lines.extend([String::new(), "Members:".to_owned()]);
    lines.extend(document.members.iter().map(member));
    let heading = format!("Facts known to {}:", plain(&document.name));
    lines.extend([String::new(), heading]);
    lines.extend(document.facts.iter().map(fact));
    let lines: Vec<_> = lines.iter().map(|line| wrapped(line, width)).collect();
    lines.join("\n")
}

fn decision(document: &Explanation) -> Option<String> {
    let decision = document.decision.as_ref()?;
    let (name, action) = (plain(&document.name), plain(&decision.action));
    let (text, id) = (plain(&decision.reason.text), plain(&decision.reason.id));
    Some(match (document.condition.is_some(), action.as_str()) {
        (true, "nothing") => format!("Predicted decision of {name}: {text} ({id})"),
        (true, _) => format!("Predicted decision of {name}: {action} ({id})"),
        (false, "nothing") => format!("{name}: {text} ({id})"),
        (false, _) => format!("{name}: {text} ({id}); next step: {action}"),
    })
}

/// Whether a member would take over.
fn failover(document: &Explanation) -> String {
    let members = document.members.iter();
    let successors = members.filter(|it| it.could_lead && !it.leads);
    let names: Vec<_> = successors.map(|member| plain(&member.name)).collect();
    // The members are evaluated as if they could reach the DCS.
    if document.is_dcs_unreachable() {
        return format!(
            "Failover is not possible unless other members can reach the DCS: {} cannot, and its view of them may be outdated.",
            plain(&document.name)
        );
    }
    if let Some(obstacle) = document.obstacle.get()
        && !names.is_empty()
    {
        return format!(
            "Failover is not possible if the leader's machine fails: {}.",
            plain(&obstacle.into())
        );
    }
    match names.as_slice() {
        [] => "Failover is not possible: no member is eligible for promotion.".to_owned(),
        [one] => format!("Failover is possible: {one} would become the leader."),
        several => format!(
            "Failover is possible: one of {} would become the leader.",
            several.join(", ")
        ),
    }
}

/// Returns `None` for members of older versions, which do not report this field.
fn lease(lease: &LeaseWait) -> Option<String> {
    match lease.must_expire? {
        true => Some(format!(
            "The leader's lease would have to expire first: {}.",
            plain(&lease.cause.clone().unwrap_or_default())
        )),
        false => Some("The leader's lease would not have to expire first.".to_owned()),
    }
}

fn member(member: &ExplainedMember) -> String {
    let (name, reason) = (plain(&member.name), &member.reason);
    match (member.leads, member.could_lead) {
        (true, _) => format!("  {name}: leader"),
        (false, true) => match &member.host_defects {
            None => format!("  {name}: can take over"),
            Some(defects) => format!(
                "  {name}: would take over, but its host is unfit: {}",
                plain(&defects.join(", ").as_str().into())
            ),
        },
        (false, false) => format!(
            "  {name}: would not take over ({}): {}",
            plain(&reason.id),
            plain(&reason.text)
        ),
    }
}

/// Breaks a line at spaces and indents its continuation. A longer word, such as a URL, stays whole
/// so that it can be copied.
fn wrapped(line: &str, width: usize) -> String {
    let indent = line.len() - line.trim_start_matches(' ').len();
    let (mut text, mut used) = (" ".repeat(indent), indent);
    for (at, word) in line.split_whitespace().enumerate() {
        let length = word.chars().count();
        if at > 0 && used + 1 + length > width {
            used = indent + 2;
            text.push('\n');
            text.push_str(&" ".repeat(used));
        } else if at > 0 {
            used += 1;
            text.push(' ');
        }
        used += length;
        text.push_str(word);
    }
    text
}

fn fact(fact: &Fact) -> String {
    let age = fact
        .age_ms
        .map(|ms| format!(" ({} ms old)", ms))
        .unwrap_or_default();
    let value = match &fact.value {
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| format!("{key} {}", inner(value)))
            .collect::<Vec<_>>()
            .join(", "),
        other => plain(&Text::of(other)),
    };
    format!("  {}: {value}{age}", plain(&fact.name))
}

fn inner(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(inner).collect::<Vec<_>>().join(" ")
        ),
        Value::Object(_) => pgherd_api_client::printable(python_json::line(value)),
        other => plain(&Text::of(other)),
    }
}

/// The text on one line, without control characters.
fn plain(text: &Text) -> String {
    pgherd_api_client::printable(text.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_conclusion_comes_first_and_lines_fit_the_width() {
        let reason = |id: &str, text: &str| json!({"id": id, "text": text});
        let mut document = json!({
            "name": "b", "scope": "test", "if": "leader-lost",
            "decision": {"action": "take the leader key", "reason": reason("Acquiring", "acquiring"), "again_in_ms": 5},
            "facts": [
                {"name": "cluster", "value": {"leader": "a", "members": ["a", "b"], "switchover": null}, "age_ms": 12},
                {"name": "dcs", "value": "reachable", "age_ms": null},
            ],
            "members": [
                {"name": "b", "leads": false, "could_lead": true, "reason": reason("Acquiring", "acquiring")},
                {"name": "c", "leads": false, "could_lead": false, "reason": reason("LagTooLarge", "too far\nbehind")},
            ],
            "next_leader": ["b"],
            "lease": {"must_expire": true, "why": "synchronous_mode is off"},
        });
        let expected = "\
Failover is possible: b would become the leader.
The leader's lease would have to expire first:
  synchronous_mode is off.
Predicted decision of b: take the leader key
  (Acquiring)

Members:
  b: can take over
  c: would not take over (LagTooLarge): too far
    behind

Facts known to b:
  cluster: leader a, members [a b], switchover
    none (12 ms old)
  dcs: reachable";
        assert_eq!(text(&Explanation::from(&document), 50), expected);

        document["members"][1]["could_lead"] = true.into();
        assert_eq!(
            failover(&Explanation::from(&document)),
            "Failover is possible: one of b, c would become the leader."
        );
        document["facts"][1]["value"] = "unreachable".into();
        assert!(
            failover(&Explanation::from(&document)).starts_with("Failover is not possible unless")
        );
        (document["if"], document["members"], document["facts"]) = Default::default();
        assert!(text(&Explanation::from(&document), 80).starts_with(
            "b: acquiring (Acquiring); next step: take the leader key\nFailover is not possible: no member"
        ));
    }
}
