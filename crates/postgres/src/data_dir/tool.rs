//! Runs user-supplied commands that create data directories or prepare a new cluster. The command
//! line is split as in a shell, but no shell runs it. Each command has its own process group.

use crate::data_dir::operation_marker::{TAG_VARIABLE, kill_tagged, note_tagged};
use crate::process::control::OperationControl;
use crate::process::environment::{prefer_password_file, remove_agent_variables};
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::time_limit::TimeLimit;
use pgherd_types::{bail, err};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// One invocation of such a command.
pub(crate) struct Tool<'a> {
    /// The name for messages, such as `create_replica_methods: backrest`.
    pub what: String,
    pub command: &'a str,
    /// Further arguments after those of the command line.
    pub arguments: Vec<String>,
    pub env: Vec<(&'static str, String)>,
    /// The name of the operation in the marker (`interrupted.rs`).
    pub operation: &'static str,
    /// The name of its log in the state directory.
    pub log: String,
}

impl Tool<'_> {
    /// Runs the command without a time limit. A user's command may wait for a volume snapshot or a
    /// remote service, which cannot be distinguished from a hang.
    pub fn run(self, server: &Postgres, control: &OperationControl) -> Outcome<()> {
        self.run_within(TimeLimit::default(), server, control)
    }

    /// An error quotes the end of the command's output.
    pub fn run_within(
        self,
        limit: TimeLimit<'_>,
        server: &Postgres,
        control: &OperationControl,
    ) -> Outcome<()> {
        let words = words(self.command).ok_or_else(|| {
            err!(
                "{}: the command is empty or has an unterminated quote",
                self.what
            )
        })?;
        let Some((program, first)) = words.split_first() else {
            return Ok(());
        };
        let mut command = Command::new(program);
        command
            .args(first)
            .args(self.arguments)
            .stdin(Stdio::null())
            .process_group(0);
        remove_agent_variables(&mut command);
        command.envs(self.env);
        prefer_password_file(&mut command);
        if let Some((uid, gid)) = server.options.run_as {
            command.uid(uid).gid(gid);
        }
        let log = server.state.path().join(self.log);
        let tag = one_time_password()?;
        command.env(TAG_VARIABLE, &tag);
        let note = |pid| note_tagged(server, self.operation, Some(pid), Some(&tag));
        let output = server
            .options
            .run_within(limit, program, command, &log, control, note);
        if output.as_ref().is_ok_and(|it| it.success) {
            return Ok(());
        }
        kill_tagged(&tag);
        let quoted = output?.quote();
        let output_text = if quoted.is_empty() {
            "no output".to_owned()
        } else {
            format!("output: {quoted}")
        };
        bail!(
            "{} failed ({program}, see {}); {output_text}",
            self.what,
            log.display()
        )
    }
}

/// The words of a command line; `None` if it is empty or has an unclosed quote.
pub fn words(command: &str) -> Option<Vec<String>> {
    shlex::split(command).filter(|words| !words.is_empty())
}

/// Replaces the characters of a text that must not be in a file name.
pub(crate) fn file_name(text: &str) -> String {
    text.chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || matches!(c, '-' | '_') {
                c
            } else {
                '_'
            }
        })
        .collect()
}

/// Random hexadecimal digits, for a password that is used once.
pub(crate) fn one_time_password() -> Outcome<String> {
    let mut bytes = [0; 24];
    let source = Path::new("/dev/urandom");
    std::fs::File::open(source)
        .and_then(|mut file| std::io::Read::read_exact(&mut file, &mut bytes))
        .tried(|| format!("read {}", source.display()))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
