//! The join token: one line with the secrets and the shared configuration of a cluster.

use super::invitation::Invitation;
use super::plan::Plan;
use super::protect_redirected_output;
use crate::host_agents::instance_of;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use pgherd_types::{Result, ResultExt, err};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, IsTerminal, Read};
use std::path::Path;

/// A binary must reject a token with fields that it would ignore. Version 2 has added `ca_key`,
/// version 3 the backups, version 4 `managed_tls`, `access`, `resources` and invitations,
/// version 5 `shares_pg_hba` and the inherited keys, version 6 `store_port`, and version 7
/// `without_standby`.
const VERSION: u32 = 7;
const BYTES_MAX: u64 = 1 << 20;
/// A terminal truncates a longer line of input.
const TERMINAL_BYTES_MAX: usize = 4095;

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Token {
    NewCluster(Box<Plan>),
    RunningCluster(Box<Invitation>),
}

impl Token {
    pub fn encode(&self) -> String {
        // Without the latest field, the previous release can read the token too.
        let version = match self {
            Self::NewCluster(plan) if plan.without_standby.is_some() => VERSION,
            _ => VERSION - 1,
        };
        format!(
            "pgherd{version}-{}",
            BASE64.encode(serde_json::json!(self).to_string())
        )
    }

    /// The error does not contain the text.
    pub fn decode(text: &str) -> Result<Self> {
        let text: String = text
            .trim_start_matches('\u{feff}')
            .split_whitespace()
            .collect();
        let encoded = (1..=VERSION).find_map(|it| text.strip_prefix(&format!("pgherd{it}-")));
        let document = encoded.and_then(|it| BASE64.decode(it).ok());
        document
            .and_then(|it| serde_json::from_slice(&it).ok())
            .ok_or_else(|| {
                err!(
                    "the join token is missing, incomplete or from a newer release",
                    hint = "provide the whole line that begins with pgherd on standard input"
                )
            })
    }

    /// The token is not an argument, because other users can read the process list.
    pub fn read() -> Result<Self> {
        let (stdin, mut text) = (std::io::stdin(), String::new());
        let mut input = stdin.lock().take(BYTES_MAX);
        let read = if stdin.is_terminal() {
            eprint!("Join token: ");
            input.read_line(&mut text)
        } else {
            input.read_to_string(&mut text)
        };
        read.context("could not read the join token")?;
        Self::decode(&text)
    }

    pub fn scope(&self) -> &str {
        match self {
            Self::NewCluster(plan) => &plan.scope,
            Self::RunningCluster(invitation) => &invitation.scope,
        }
    }

    /// Only the token goes to standard output, so that a script can capture it. `file` is this
    /// machine's.
    pub fn print(&self, machines: &str, file: &Path, has_sites: bool) {
        let line = self.encode();
        let options = if has_sites { " --site NAME" } else { "" };
        let file = instance_of(file).map(|_| format!(" {}", file.display()));
        let file = file.unwrap_or_default();
        let method = match line.len() <= TERMINAL_BYTES_MAX {
            true => "and paste this join token",
            false => "with this join token redirected from a file",
        };
        protect_redirected_output();
        eprintln!(
            "On {machines}, run `sudo pgherd init{file} --join{options}` {method}.\n\
             Keep it secret: it contains the cluster's passwords and keys.\n"
        );
        println!("{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::plan;
    use super::super::replication::Replication;
    use super::*;

    #[test]
    fn a_token_of_the_first_format_keeps_its_meaning() {
        let document = r#"{"scope":"s","databases":[],"witness":null,"port":1,"major":15,
            "secret":"a","api_password":"b","superuser_password":"c","replication_password":"d"}"#;
        let Ok(Token::NewCluster(plan)) =
            Token::decode(&format!("pgherd1-{}", BASE64.encode(document)))
        else {
            panic!("not a plan")
        };
        assert!(!plan.managed_tls);
        assert!(plan.replication == Replication::Unspecified && plan.ca_key.is_none());
    }

    #[test]
    fn a_token_survives_line_wrapping_but_not_truncation() {
        let plan = Token::NewCluster(plan("a,b", Some("w")).unwrap().into());
        let token = plan.encode();
        let (head, tail) = token.split_at(80);
        assert!(Token::decode(&format!(" {head}\r\n{tail}\n")) == Ok(plan));
        for end in 0..token.len() {
            assert!(Token::decode(&token[..end]).is_err(), "{end}");
        }
    }
}
