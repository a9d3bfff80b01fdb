//! The user that will run pgherd, and the files that `init` creates for it.

use super::resources::has_files;
use super::{SAMPLE, write_error};
use pgherd_postgres::settings::paths::is_mount_point;
use pgherd_types::{Result, ResultExt, bail, err};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, chown, fchown, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The user of the systemd units.
const NAME: &str = "postgres";

pub struct ServiceUser {
    pub home: PathBuf,
    /// The user and group id, if this process runs as root.
    pub owner: Option<(u32, u32)>,
}

impl ServiceUser {
    /// `postgres` for root, and otherwise the current user.
    pub fn find() -> Result<Self> {
        let uid = rustix::process::geteuid();
        if !uid.is_root() {
            let home = passwd_entry(&uid.as_raw().to_string()).map(|user| user.home);
            let home = home.or_else(std::env::home_dir);
            let home = home.ok_or(err!(
                "the current user has no home directory",
                hint = "set HOME"
            ))?;
            return Ok(Self { home, owner: None });
        }
        passwd_entry(NAME).ok_or_else(|| {
            err!(
                "the user {NAME}, which runs the service, does not exist",
                hint = "install PostgreSQL, or on a witness run: sudo useradd --system --home-dir \
                        /var/lib/postgresql {NAME}"
            )
        })
    }

    /// Only PostgreSQL's packages create the home directory, and a witness has none of them.
    pub fn create_home(&self) -> Result<()> {
        let created = self.owner.map_or(Ok(()), |_| self.create_dirs(&self.home));
        created.with_context(|| format!("could not create {}", self.home.display()))
    }

    /// Creates a directory for this user, or takes over an empty one such as a new volume.
    pub fn claim_directory(&self, path: &Path) -> Result<()> {
        let (uid, gid) = self.owner.unzip();
        let claim = || {
            self.create_dirs(path)?;
            if has_files(path) {
                Ok(())
            } else {
                chown(path, uid, gid)
            }
        };
        claim().with_context(|| format!("could not create {}", path.display()))?;
        match self.can_write(path) {
            true => Ok(()),
            false => bail!(
                "{} is not a directory in which PostgreSQL's user can write",
                path.display(),
                hint = "choose a new subdirectory, and check the permissions of its parents"
            ),
        }
    }

    pub fn can_rename(&self, directory: &Path) -> bool {
        let real = directory.canonicalize().unwrap_or_default();
        !is_mount_point(&real) && real.parent().is_some_and(|parent| self.can_write(parent))
    }

    pub fn can_write(&self, directory: &Path) -> bool {
        let mut test = Command::new("test");
        test.arg("-d")
            .arg(directory)
            .args(["-a", "-w"])
            .arg(directory);
        if let Some((uid, gid)) = self.owner {
            test.uid(uid).gid(gid);
        }
        test.status().is_ok_and(|status| status.success())
    }

    /// Creates a file with mode 0600. An existing file is replaced only if it is the sample.
    pub fn write(&self, path: &Path, text: &str) -> Result<()> {
        let write = || {
            self.create_dirs(path.parent().unwrap_or(path))?;
            if is_sample(path) {
                fs::remove_file(path)?;
                eprintln!("note: replacing the unmodified sample {}", path.display());
            }
            let mut options = OpenOptions::new();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            let (uid, gid) = self.owner.unzip();
            fchown(&file, uid, gid)
                .and_then(|()| file.write_all(text.as_bytes()))
                .and_then(|()| file.sync_all())
                .inspect_err(|_| drop(fs::remove_file(path)))
        };
        write().map_err(|e| write_error(path, &e))
    }

    fn create_dirs(&self, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() || path.exists() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |it| self.create_dirs(it))?;
        DirBuilder::new().mode(0o700).create(path)?;
        let (uid, gid) = self.owner.unzip();
        lchown(path, uid, gid)
    }
}

/// True for the file that the packages install. The RPM has other paths in it.
pub fn is_sample(path: &Path) -> bool {
    let with_debian_paths = |text: String| {
        text.replace("/var/lib/pgsql/", "/var/lib/postgresql/")
            .replace("/usr/pgsql-15/bin", "/usr/lib/postgresql/15/bin")
    };
    let is_small = |file: fs::Metadata| file.is_file() && file.len() <= SAMPLE.len() as u64;
    fs::symlink_metadata(path).is_ok_and(is_small)
        && fs::read_to_string(path).is_ok_and(|text| with_debian_paths(text) == SAMPLE)
}

/// `getent` also finds the users of a directory service.
pub fn passwd_entry(key: &str) -> Option<ServiceUser> {
    let output = Command::new("getent").args(["passwd", key]).output().ok()?;
    let line = String::from_utf8(output.stdout).ok()?;
    let [_, _, uid, gid, _, home, _] = line.split(':').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(ServiceUser {
        home: home.into(),
        owner: Some((uid.parse().ok()?, gid.parse().ok()?)),
    })
}
