//! The directories that a guard is responsible for, and their form on its command line.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// The command line. Each word except the first is followed by a directory.
const COMMAND: [&str; 3] = ["guard", "--data-dir", "--state-dir"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Post {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The agent's state directory.
    pub state_dir: PathBuf,
}

impl Post {
    /// Parses the command line of a guard. Called before the regular argument parser, to save
    /// memory.
    pub fn wanted(arguments: impl Iterator<Item = OsString>) -> Option<Self> {
        let arguments: Vec<OsString> = arguments.skip(1).take(2 * COMMAND.len()).collect();
        let [guard, data_dir, state_dir] = COMMAND;
        match arguments.as_slice() {
            [first, second, data, third, state]
                if first == guard && second == data_dir && third == state_dir =>
            {
                Some(Self {
                    data_dir: data.into(),
                    state_dir: state.into(),
                })
            }
            _ => None,
        }
    }

    /// The arguments that follow the binary name.
    pub(crate) fn arguments(&self) -> [&OsStr; 5] {
        let [guard, data_dir, state_dir] = COMMAND.map(OsStr::new);
        [
            guard,
            data_dir,
            self.data_dir.as_os_str(),
            state_dir,
            self.state_dir.as_os_str(),
        ]
    }
}
