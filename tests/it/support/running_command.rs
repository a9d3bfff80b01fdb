//! A command that runs in the background, so that a test can disturb or interrupt it.

use super::{PATIENCE, eventually};
use pgherd_testkit::node::Node;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Child;

pub struct RunningCommand {
    process: Child,
    output: PathBuf,
}

impl RunningCommand {
    /// Returns once the command has printed this text.
    pub fn start(node: &Node, arguments: &[&str], text: &str) -> Self {
        let output = node.directory().join("command.out");
        let file = File::create(&output).expect("create a file");
        let mut command = node.command();
        command.args(arguments).arg("-c").arg(node.config());
        command.stdout(file.try_clone().expect("dup")).stderr(file);
        let process = command.spawn().expect("run pgherd");
        let running = Self { process, output };
        eventually(PATIENCE, &format!("the command prints {text}"), || {
            running.output().contains(text).then_some(())
        });
        running
    }

    /// Presses Ctrl-C. Returns both output streams.
    pub fn interrupt(self) -> String {
        kill_process(Pid::from_child(&self.process), Signal::INT).expect("send SIGINT");
        self.finish().expect_err("an interrupted command fails")
    }

    /// Both output streams, as an error if the command has failed.
    pub fn finish(mut self) -> Result<String, String> {
        let status = eventually(PATIENCE, "the command exits", || {
            self.process.try_wait().expect("wait")
        });
        match status.success() {
            true => Ok(self.output()),
            false => Err(self.output()),
        }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).expect("read the output")
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
