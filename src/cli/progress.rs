//! Decides when a waiting command prints a line: when the stage of the work changes, and otherwise
//! at growing intervals. A wait of ten hours thus prints about 35 reminders.

use super::console::Console;
use pgherd_api_client::printable;
use pgherd_clock::boottime;
use pgherd_types::{Cluster, Instant};
use std::fmt::Display;
use std::time::Duration;

const SILENCE_MIN: Duration = Duration::from_secs(15);

/// `Stage` is the part of the state whose change is worth a line, without counters and estimates.
pub struct Progress<'a, Stage = ()> {
    console: &'a Console,
    began_at: Instant,
    stage: Option<Stage>,
}

impl<'a, Stage: PartialEq> Progress<'a, Stage> {
    pub fn begin(console: &'a Console) -> Self {
        Self {
            console,
            began_at: boottime(),
            stage: None,
        }
    }

    /// Whether this stage differs from the previous one.
    pub fn enters(&mut self, stage: Stage) -> bool {
        let is_new = self.stage.as_ref() != Some(&stage);
        self.stage = Some(stage);
        is_new
    }

    /// Prints the state to standard error if the command has been silent for long.
    pub fn remind(&self, state: impl Display) {
        let now = boottime();
        let waited = now.since(self.began_at);
        if is_reminder_due(waited, now.since(self.console.printed_at())) {
            let (waited, state) = (duration(waited), printable(state));
            self.console
                .print_error(format!("Still waiting after {waited}: {state}"));
        }
    }
}

fn is_reminder_due(waited: Duration, silence: Duration) -> bool {
    silence.min(waited) >= SILENCE_MIN.max(waited / 5)
}

fn duration(waited: Duration) -> String {
    match waited.as_secs() {
        s @ ..120 => format!("{s} s"),
        s => format!("{} min", s / 60),
    }
}

/// The clones, rewinds and checkpoints that the members report, each preceded by a semicolon.
pub fn members_work(cluster: &Cluster) -> String {
    let mut text = String::new();
    for (name, member) in &cluster.members {
        text.extend(member.doc.progress.map(|it| format!("; {name}: {it}")));
        text.extend(member.doc.checkpoint.map(|it| format!("; {name}: {it}")));
        text.extend(
            member
                .doc
                .checkpointer_wait()
                .map(|it| format!("; {name}: {it}")),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reminders_begin_soon_and_become_rare() {
        let mut printed_at = vec![0];
        for now in 0..10 * 3600 {
            let silence = Duration::from_secs(now - printed_at.last().unwrap());
            if is_reminder_due(Duration::from_secs(now), silence) {
                printed_at.push(now);
            }
        }
        assert_eq!(printed_at[1..3], [15, 30]);
        assert!((30..40).contains(&printed_at.len()), "{printed_at:?}");
    }
}
