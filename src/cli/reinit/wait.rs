//! Waits for the results of reinitializations, and shows their progress.

use crate::cli::console::{Stop, Verdict};
use crate::cli::progress::Progress;
use crate::cli::selection::names;
use crate::cli::session::Session;
use awc::http::Method;
use pgherd_api::status::Status;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, printable};
use pgherd_types::{Error, Member, ServerPhase, err, shell_word};
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A Patroni member shows no sign of the request until it has begun the work.
const INFERENCE_DELAY: Duration = Duration::from_secs(2);
const PROGRESS_STEP_PERCENT: u64 = 10;

pub struct Wait<'a> {
    pub session: &'a Session<'a>,
    pub scope: &'a str,
    /// The command has aborted the reinitializations.
    pub is_abort: bool,
}

struct Awaited<'a> {
    member: &'a Member,
    /// The member has shown a request, so it also reports the result.
    reports_result: bool,
    /// A failing clone is retried, and would repeat its lines.
    printed: BTreeSet<String>,
}

enum Ending {
    Completed,
    /// The member runs Patroni or an older pgherd, and no longer shows the work.
    Inferred,
    Canceled(Error),
    Lost,
}

impl Wait<'_> {
    /// An unresponsive member is polled again, because its next agent resumes the request.
    pub async fn run(&self, members: Vec<&Member>, timeout_s: u64) -> Result<Verdict, Stop> {
        let (console, began_at) = (self.session.console, pgherd_clock::boottime());
        if !self.is_abort {
            let names = names(&members);
            console.print(format!("Waiting for reinitialize to complete on: {names}"))?;
        }
        let mut awaited = Vec::from_iter(members.into_iter().map(|member| Awaited {
            member,
            reports_result: false,
            printed: BTreeSet::new(),
        }));
        let (mut verdict, progress) = (Verdict::Done, Progress::<()>::begin(console));
        while !awaited.is_empty() {
            let members = Vec::from_iter(awaited.iter().map(|it| it.member));
            console.set_unfinished(self.continuation(&members));
            let waited = pgherd_clock::boottime().since(began_at);
            if waited >= Duration::from_secs(timeout_s) {
                console.print(format!(
                    "Failed: reinitialize is still in progress after {timeout_s} s on: {}",
                    names(&members)
                ))?;
                return Ok(Verdict::Refused);
            }
            let (mut remaining, mut states) = (Vec::new(), Vec::new());
            for mut it in awaited {
                let (name, status) = (&it.member.name, self.status(it.member).await);
                if let Some(ending) = status.as_ref().and_then(|status| it.ending(status, waited)) {
                    verdict = verdict.max(self.report(it.member, ending)?);
                    continue;
                }
                let (stage, state) = describe(status.as_ref());
                let line = printable(format!("{name}: {state}"));
                if it.printed.insert(stage) {
                    console.print(&line)?;
                }
                states.push(line);
                remaining.push(it);
            }
            awaited = remaining;
            if !awaited.is_empty() {
                progress.remind(states.join("; "));
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(verdict)
    }

    fn continuation(&self, members: &[&Member]) -> Error {
        let (scope, names) = (shell_word(self.scope), names(members));
        let arguments = Vec::from_iter(members.iter().map(|it| shell_word(&it.name))).join(" ");
        match self.is_abort {
            true => err!(
                "the reinitialization of {names} is being aborted",
                hint = "see pgherd list {scope}"
            ),
            false => err!(
                "the reinitialization of {names} continues",
                hint = "follow it with pgherd list {scope}, or abort it with pgherd reinit {scope} {arguments} --abort"
            ),
        }
    }

    /// `None` if the member is unresponsive.
    async fn status(&self, member: &Member) -> Option<Status> {
        let request = Request::new(Method::GET, "/patroni", RESPONSE_TIMEOUT);
        let response = self.session.rest.call(member, request).await.ok()?;
        serde_json::from_str(&response.body).ok()
    }

    fn report(&self, member: &Member, ending: Ending) -> Result<Verdict, Stop> {
        let (name, console) = (&member.name, self.session.console);
        if matches!(ending, Ending::Inferred) && member.doc.pgherd.is_some() {
            console.warn(err!(
                "{name} runs an older pgherd, which reports no result and forgets the request when it restarts",
                hint = "check its log"
            ));
        }
        let (line, verdict) = match (ending, self.is_abort) {
            (Ending::Completed | Ending::Inferred, false) => (
                format!("Reinitialize is completed on: {name}"),
                Verdict::Done,
            ),
            (Ending::Completed, true) => (
                format!("Failed: the reinitialization of {name} has completed before the abort"),
                Verdict::Refused,
            ),
            (Ending::Canceled(_), true) => (
                format!("Success: the reinitialization of {name} was aborted"),
                Verdict::Done,
            ),
            (Ending::Canceled(cause), false) => (
                format!("Failed: the reinitialization of {name} was canceled: {cause}"),
                Verdict::Refused,
            ),
            (Ending::Lost | Ending::Inferred, _) => (
                format!(
                    "Failed: the agent of {name} has lost the request, and the result is unknown"
                ),
                Verdict::Refused,
            ),
        };
        console.print(printable(line))?;
        Ok(verdict)
    }
}

impl Awaited<'_> {
    /// The member publishes a request before it acknowledges it, so an earlier one is never seen.
    fn ending(&mut self, status: &Status, waited: Duration) -> Option<Ending> {
        let own = status.pgherd.get();
        if let Some(request) = own.and_then(|it| it.reinitialization.as_ref()) {
            self.reports_result = true;
            return match request.result.as_str() {
                "done" => Some(Ending::Completed),
                "canceled" => Some(Ending::Canceled(request.error.clone().unwrap_or_default())),
                _ => None,
            };
        }
        // An agent that has just started publishes no reason, and no request yet.
        if self.reports_result {
            return own
                .is_some_and(|it| !it.reason.id.is_empty())
                .then_some(Ending::Lost);
        }
        let has_started = [ServerPhase::Starting, ServerPhase::Running]
            .iter()
            .any(|it| status.state.as_str() == Some(it.as_str()));
        let is_awaited = own.is_some_and(|it| it.awaits_reinitialization);
        (has_started && !is_awaited && waited >= INFERENCE_DELAY).then_some(Ending::Inferred)
    }
}

/// The stage, which deserves one line, and the text of that line.
fn describe(status: Option<&Status>) -> (String, String) {
    let Some(status) = status else {
        let text = "the agent does not respond";
        return (text.to_owned(), text.to_owned());
    };
    let own = status.pgherd.get();
    if let Some(progress) = own.and_then(|it| it.progress) {
        let step = progress.percent().map(|it| it / PROGRESS_STEP_PERCENT);
        return (format!("copied {step:?}"), progress.to_string());
    }
    match own.and_then(|it| Some((&it.reason.id, it.reason.text.as_ref()?))) {
        Some((id, text)) => (id.clone(), text.to_string()),
        None => {
            let state = status.state.as_str().unwrap_or("unknown state");
            (state.to_owned(), state.to_owned())
        }
    }
}
