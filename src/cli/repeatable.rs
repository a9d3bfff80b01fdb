//! `--if-needed`: the form of a command that automation can repeat.

use super::console::{Console, Outcome, Verdict};
use clap::Args;
use std::fmt::Display;

#[derive(Args)]
pub struct Repeatable {
    /// If the cluster is already in the requested state, print "Not changed" and exit with 0.
    #[arg(long)]
    pub if_needed: bool,
}

/// Scripts match the beginning of this line, which `edit-config` prints too.
pub fn report_unchanged(console: &Console, reason: impl Display) -> Outcome {
    console.print(format!("Not changed: {reason}"))?;
    Ok(Verdict::Done)
}
