//! Looks up programs, files, libraries and locales as the agent and PostgreSQL would.

use crate::server::programs::run_piped;
use crate::settings::libraries::is_installed;
use crate::settings::options::PostgresOptions;
use parking_lot::Mutex;
use rustix::fs::{Access, access};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

const LOCALE_TIMEOUT: Duration = Duration::from_secs(10);
/// Installing or removing a locale modifies one of these.
const LOCALE_FILES: [&str; 2] = ["/usr/lib/locale", "/usr/lib/locale/locale-archive"];
/// Where packages and builds put `$libdir`, relative to the parent of the binaries' directory.
const LIBRARY_DIRECTORIES: [&str; 4] = ["lib", "lib64", "lib/postgresql", "lib64/pgsql"];
/// Linux reads no more of the first line of a script.
const SHEBANG_BYTES_MAX: u64 = 256;

pub struct Host<'a> {
    options: &'a PostgresOptions,
    search_path: OsString,
    is_agent: bool,
    /// If false, a denied access does not show that the agent's would be denied.
    pub is_agent_user: bool,
}

impl<'a> Host<'a> {
    pub fn new(options: &'a PostgresOptions, agent_path: Option<&OsStr>) -> Self {
        // The default is that of `execvp`.
        let own_path = || std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        let nearest = options.data_dir.ancestors().find(|it| !is_absent(it));
        let owner = nearest.and_then(|it| Some(it.metadata().ok()?.uid()));
        Self {
            options,
            search_path: agent_path.map_or_else(own_path, OsStr::to_owned),
            is_agent: agent_path.is_none(),
            is_agent_user: agent_path.is_none()
                || owner == Some(rustix::process::geteuid().as_raw()),
        }
    }

    /// Why a program cannot run, as the predicate of a sentence.
    pub fn program_defect(&self, program: &Path) -> Option<String> {
        let Some(file) = self.locate(program) else {
            return Some("is missing or not executable".to_owned());
        };
        let interpreter = interpreter(&file)?;
        let name = interpreter.escape_debug();
        (self.locate(Path::new(&interpreter)).is_none())
            .then(|| format!("has the missing interpreter {name}"))
    }

    fn locate(&self, program: &Path) -> Option<PathBuf> {
        let may_execute = |path: &PathBuf| match path.metadata() {
            // The agent has another working directory.
            _ if path.is_relative() && !self.is_agent => true,
            Ok(file) if self.is_agent_user => {
                file.is_file() && access(path, Access::EXEC_OK).is_ok()
            }
            Ok(file) => file.is_file() && file.mode() & 0o111 != 0,
            Err(error) => error.kind() == ErrorKind::PermissionDenied && !self.is_agent_user,
        };
        if program.components().count() > 1 {
            return Some(program.to_owned()).filter(may_execute);
        }
        let directories = std::env::split_paths(&self.search_path);
        directories.map(|it| it.join(program)).find(may_execute)
    }

    /// Why a file cannot be read, as the predicate of a sentence.
    pub fn file_defect(&self, path: &Path) -> Option<&'static str> {
        if is_absent(path) {
            return Some("does not exist");
        }
        (self.is_agent_user && access(path, Access::READ_OK).is_err()).then_some("is not readable")
    }

    /// `search_path` is `dynamic_library_path`.
    pub fn lacks_library(&self, name: &str, search_path: Option<&str>) -> bool {
        let Some(libdir) = self.library_directory() else {
            return false;
        };
        let (search_path, libdir) = (search_path.unwrap_or("$libdir"), libdir.to_string_lossy());
        !is_installed(name, search_path, &libdir, &self.options.data_dir)
    }

    /// `pg_config` is not always installed.
    fn library_directory(&self) -> Option<PathBuf> {
        let binary = self.locate(&self.options.program("postgres"))?;
        let binary = binary.canonicalize().ok()?;
        let prefix = binary.parent()?.parent()?;
        let mut directories = LIBRARY_DIRECTORIES.iter().map(|it| prefix.join(it));
        directories.find(|it| it.join("plpgsql.so").exists())
    }

    /// Runs `locale`, because a static binary does not see the locales of the host's C library. The
    /// results are cached, so that an idle agent starts no processes.
    pub fn lacks_locale(&self, name: &str) -> bool {
        type Stamp = [Option<SystemTime>; 2];
        static KNOWN: Mutex<BTreeMap<String, (Stamp, bool)>> = Mutex::new(BTreeMap::new());
        if matches!(name, "" | "C" | "POSIX") {
            return false;
        }
        let stamp = LOCALE_FILES.map(|it| Path::new(it).metadata().ok()?.modified().ok());
        if let Some((_, is_missing)) = KNOWN.lock().get(name).filter(|it| it.0 == stamp) {
            return *is_missing;
        }
        let mut command = self.options.in_clean_environment(Command::new("locale"));
        command.arg("charmap").env("LC_ALL", name);
        let output = run_piped("locale", &mut command, LOCALE_TIMEOUT.into());
        let is_missing = output.is_ok_and(|it| it.stderr.contains("LC_CTYPE"));
        KNOWN.lock().insert(name.to_owned(), (stamp, is_missing));
        is_missing
    }
}

/// False for a path that this user may not examine.
pub fn is_absent(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

/// The program in the first line of a script. As for Linux, a carriage return is part of its name.
fn interpreter(script: &Path) -> Option<String> {
    let (file, mut start) = (File::open(script).ok()?, Vec::new());
    file.take(SHEBANG_BYTES_MAX).read_to_end(&mut start).ok()?;
    let text = String::from_utf8_lossy(start.strip_prefix(b"#!")?);
    let words = text.split('\n').next()?.split([' ', '\t']);
    match Vec::from_iter(words.filter(|it| !it.is_empty()))[..] {
        ["/usr/bin/env", program] if !program.starts_with('-') => Some(program.to_owned()),
        [program, ..] => Some(program.to_owned()),
        [] => None,
    }
}
