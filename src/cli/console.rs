//! The standard streams and prompts of a command, and its possible outcomes.

use super::colour::{Colour, Palette};
use super::hints;
use parking_lot::Mutex;
use pgherd_node_config::encoding::text_of;
use pgherd_types::{Error, Instant, ResultExt, err};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::io::{BufRead, BufReader, IsTerminal, Read, Write};
use std::sync::Arc;

/// Longer input is rejected.
const INPUT_BYTES_MAX: u64 = 1 << 20;

/// The result of a command that ran to completion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verdict {
    /// Everything succeeded.
    Done,
    /// A member rejected the request, or the outcome is not known yet. The response was printed.
    Refused,
    /// A member did not respond. The error was printed.
    Unreachable,
    /// The command defines its own exit codes.
    Exit(u8),
}

/// The reason a command terminated early.
#[derive(PartialEq, Eq, Debug)]
pub enum Stop {
    /// `Error: …` on standard error.
    Error(Error),
    /// Like `Error`, but caused by invalid arguments.
    Usage(Error),
    /// Ctrl-C, or the end of standard input at a prompt.
    Aborted,
    /// The reader of standard output, such as `head`, has exited.
    OutputClosed,
}

impl Stop {
    pub fn into_error(self) -> Error {
        match self {
            Self::Error(cause) | Self::Usage(cause) => cause,
            Self::Aborted | Self::OutputClosed => Error::from("the command was interrupted"),
        }
    }

    pub fn error(text: impl Into<Error>) -> Self {
        Self::Error(text.into())
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

pub type Outcome = Result<Verdict, Stop>;

type Input = Arc<Mutex<dyn BufRead + Send>>;

/// The standard streams of a command.
pub struct Console {
    input: Input,
    out: RefCell<Box<dyn Write>>,
    err: RefCell<Box<dyn Write>>,
    /// Standard output is a terminal.
    pub terminal: bool,
    /// The colours of standard output.
    pub palette: Palette,
    error_palette: Palette,
    printed_at: Cell<Instant>,
    /// What continues in the cluster if the command is interrupted now.
    unfinished: RefCell<Option<Error>>,
    /// The cluster's name for the commands in hints, on standard output and on standard error.
    hint_names: RefCell<[Option<String>; 2]>,
}

impl Console {
    /// The streams of this process.
    pub fn process() -> Self {
        let terminal = std::io::stdout().is_terminal();
        let plain = Self::new(
            BufReader::new(std::io::stdin()),
            std::io::stdout(),
            std::io::stderr(),
            terminal,
        );
        Self {
            palette: Palette::stdout(),
            error_palette: Palette::stderr(),
            ..plain
        }
    }

    /// Other streams, for tests.
    pub fn new(
        input: impl BufRead + Send + 'static,
        out: impl Write + 'static,
        err: impl Write + 'static,
        terminal: bool,
    ) -> Self {
        let (out, err) = (
            RefCell::new(Box::new(out) as _),
            RefCell::new(Box::new(err) as _),
        );
        Self {
            input: Arc::new(Mutex::new(input)),
            out,
            err,
            terminal,
            palette: Palette::default(),
            error_palette: Palette::default(),
            printed_at: Cell::default(),
            unfinished: RefCell::default(),
            hint_names: RefCell::default(),
        }
    }

    /// Adds `-c NAME` to the commands in later messages. Standard output that is data must stay as
    /// it is.
    pub fn name_in_hints(&self, name: Option<String>, also_in_output: bool) {
        self.hint_names
            .replace([name.clone().filter(|_| also_in_output), name]);
    }

    /// The time of the last output on either stream.
    pub fn printed_at(&self) -> Instant {
        self.printed_at.get()
    }

    /// Sets what an interrupted command reports: the work that continues without it, with a hint on
    /// how to follow or abort that work.
    pub fn set_unfinished(&self, work: Error) {
        self.unfinished.replace(Some(work));
    }

    /// Call it once the result of the work is known.
    pub fn take_unfinished(&self) -> Option<Error> {
        self.unfinished.take()
    }

    /// Writes text to standard output, without adding a line break.
    pub fn write(&self, text: &str) -> Result<(), Stop> {
        self.printed_at.set(pgherd_clock::boottime());
        let mut out = self.out.borrow_mut();
        out.write_all(text.as_bytes())
            .and_then(|()| out.flush())
            .map_err(|_| Stop::OutputClosed)
    }

    /// Writes a line to standard output.
    pub fn print(&self, line: impl Display) -> Result<(), Stop> {
        let line = hints::for_cluster(&line.to_string(), self.hint_names.borrow()[0].as_deref());
        self.write(&format!("{line}\n"))
    }

    /// Writes a line to standard error. A failure is ignored because it cannot be reported.
    pub fn print_error(&self, line: impl Display) {
        self.printed_at.set(pgherd_clock::boottime());
        let line = hints::for_cluster(&line.to_string(), self.hint_names.borrow()[1].as_deref());
        let _ = writeln!(self.err.borrow_mut(), "{line}");
    }

    /// Writes `Error: …` to standard error.
    pub fn error(&self, text: impl Display) {
        let label = self.error_palette.paint(Colour::Red, "Error:");
        self.print_error(format!("{label} {text}"));
    }

    /// Writes `Warning: …` to standard error.
    pub fn warn(&self, text: impl Display) {
        let label = self.error_palette.paint(Colour::Yellow, "Warning:");
        self.print_error(format!("{label} {text}"));
    }

    /// Prompts for a line. Empty input selects the default, or repeats the prompt if there is none.
    pub async fn prompt(&self, text: &str, default: Option<&str>) -> Result<String, Stop> {
        let hint = default
            .map(|default| format!(" [{default}]"))
            .unwrap_or_default();
        loop {
            self.write(&format!("{text}{hint}: "))?;
            let Some(line) = self.read_reply().await? else {
                continue;
            };
            match (line.is_empty(), default) {
                (false, _) => return Ok(line),
                (true, Some(default)) => return Ok(default.to_owned()),
                (true, None) => {}
            }
        }
    }

    /// Prompts for a password with echo disabled. The prompt goes to standard error, because
    /// standard output may be piped to another process.
    pub async fn password(&self, text: &str) -> Result<String, Stop> {
        let hidden = HiddenInput::begin();
        let _ = write!(self.err.borrow_mut(), "{text}: ");
        let line = self.read(one_line).await?;
        if hidden.is_some() {
            self.print_error("");
        }
        let line = String::from_utf8(line).map_err(|_| err!("the password is not valid UTF-8"))?;
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Prompts for yes or no. The default is no.
    pub async fn confirm(&self, text: &str) -> Result<bool, Stop> {
        loop {
            self.write(&format!("{text} [y/N]: "))?;
            let Some(line) = self.read_reply().await? else {
                continue;
            };
            match line.to_ascii_lowercase().as_str() {
                "y" | "yes" => return Ok(true),
                "" | "n" | "no" => return Ok(false),
                _ => self.print("Error: invalid input")?,
            }
        }
    }

    /// Reads one line. Returns `None` if the line is not valid UTF-8 and the prompt must be
    /// repeated. This happens when the user erases a multibyte character such as `ä`, because some
    /// terminals remove only its last byte.
    async fn read_reply(&self) -> Result<Option<String>, Stop> {
        let line = String::from_utf8(self.read(one_line).await?);
        if line.is_err() {
            self.print("Error: input is not valid UTF-8, please try again")?;
        }
        Ok(line.ok().map(|line| line.trim().to_owned()))
    }

    /// Reads standard input to its end.
    pub async fn rest_of_input(&self) -> Result<String, Stop> {
        self.read(read_all).await
    }

    /// Reads on a separate thread, so that Ctrl-C works while a prompt waits for input.
    async fn read<T: Send + 'static>(
        &self,
        read_from: fn(&mut dyn BufRead) -> std::io::Result<Option<T>>,
    ) -> Result<T, Stop> {
        let input = self.input.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let read = move || {
            let result = read_from(&mut *input.lock());
            drop(sender.send(result));
        };
        let thread = std::thread::Builder::new()
            .name("standard input".to_owned())
            .spawn(read);
        thread.context("could not start a thread to read standard input")?;
        match receiver.await {
            Ok(Ok(Some(input))) => Ok(input),
            Ok(Err(e)) => Err(err!("could not read standard input", source = e).into()),
            Ok(Ok(None)) | Err(_) => Err(Stop::Aborted),
        }
    }
}

/// Disables terminal echo until dropped. Holds the previous terminal mode.
struct HiddenInput(Termios);

impl HiddenInput {
    /// `None` if standard input is not a terminal.
    fn begin() -> Option<Self> {
        let former = tcgetattr(std::io::stdin()).ok()?;
        let mut hidden = former.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(std::io::stdin(), OptionalActions::Flush, &hidden).ok()?;
        Some(Self(former))
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
    }
}

fn one_line(input: &mut dyn BufRead) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = input.take(INPUT_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok((length > 0).then_some(line))
}

fn read_all(input: &mut dyn BufRead) -> std::io::Result<Option<String>> {
    let mut bytes = Vec::new();
    match input.take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 {
        length if length > INPUT_BYTES_MAX => Err(std::io::Error::other(format!(
            "more than {INPUT_BYTES_MAX} bytes"
        ))),
        _ => text_of(&bytes)
            .map(Some)
            .map_err(|e| std::io::Error::other(Error::from(e))),
    }
}
