//! Writes the log to a file, and rotates it.
//!
//! A full file is renamed to `patroni.log.1`, older files are renumbered, and the oldest is
//! deleted.

use pgherd_node_config::log::file::{FileOptions, NAME};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Expects a whole line in each write.
pub struct LogFile {
    options: FileOptions,
    file: File,
    length: u64,
}

impl LogFile {
    /// Opens the file for appending. Creates the directory if it is missing.
    pub fn open(options: FileOptions) -> io::Result<Self> {
        fs::create_dir_all(&options.directory)?;
        let file = open(&options)?;
        let length = file.metadata()?.len();
        Ok(Self {
            options,
            file,
            length,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let name = |number: usize| match number {
            0 => self.options.directory.join(NAME),
            number => self.options.directory.join(format!("{NAME}.{number}")),
        };
        for number in (0..self.options.kept).rev() {
            rename(&name(number), &name(number + 1))?;
        }
        if self.options.kept == 0 {
            fs::remove_file(name(0))?;
        }
        self.file = open(&self.options)?;
        self.length = 0;
        Ok(())
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let length = line.len() as u64;
        let is_full = self.options.bytes > 0 && self.length + length > self.options.bytes;
        if is_full && self.length > 0 {
            // If rotation fails, keep appending: an oversized file is better than lost lines.
            let _ = self.rotate();
        }
        self.file.write_all(line)?;
        self.length += length;
        Ok(line.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn open(options: &FileOptions) -> io::Result<File> {
    let mut open_options = OpenOptions::new();
    open_options.create(true).append(true);
    if let Some(mode) = options.mode {
        open_options.mode(mode);
    }
    open_options.open(options.directory.join(NAME))
}

/// A missing file is not an error.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_deletes_the_oldest_file() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().to_owned();
        let options = FileOptions {
            directory: directory.join("new"),
            bytes: 12,
            kept: 2,
            mode: Some(0o600),
        };
        let mut log = LogFile::open(options.clone()).unwrap();
        for line in ["one\n", "two\n", "three\n", "four\n", "a long line\n"] {
            log.write_all(line.as_bytes()).unwrap();
        }
        drop(log);
        LogFile::open(options.clone())
            .unwrap()
            .write_all(b"six\n")
            .unwrap();
        let text = |name: &str| fs::read_to_string(options.directory.join(name)).unwrap();
        assert_eq!(
            [text(NAME), text("patroni.log.1"), text("patroni.log.2")],
            ["six\n", "a long line\n", "three\nfour\n"]
        );
        assert_eq!(fs::read_dir(&options.directory).unwrap().count(), 3);
    }
}
