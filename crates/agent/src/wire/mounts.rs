//! Keeps a node from taking a volume that is not mounted yet for a lost disk. It would clone the
//! database onto the root file system, and replace its member of the store.

use pgherd_managed_store::MemberOptions;
use pgherd_node_config::NodeSettings;
use pgherd_postmaster::{Alive, alive};
use pgherd_types::{Result, bail};
use rustix::io::Errno;
use std::fs;
use std::path::{Path, PathBuf};

/// Always succeeds beside a running PostgreSQL, which the agent may have to fence.
pub fn check_member(settings: &NodeSettings) -> Result<()> {
    let postgresql = &settings.postgresql;
    let mut directories = vec![postgresql.data_dir.clone()];
    directories.extend(postgresql.state_dir.clone());
    directories.extend(settings.store_options().map(|it| it.data_dir));
    match check(&directories) {
        Err(cause) if alive(&postgresql.data_dir) != Alive::Nothing => {
            log::warn!("{cause}");
            Ok(())
        }
        result => result,
    }
}

pub fn check_witness(member: &MemberOptions) -> Result<()> {
    check(std::slice::from_ref(&member.data_dir))
}

/// Fails if a missing or empty directory is on a volume of `/etc/fstab` that is not mounted.
pub fn check(directories: &[PathBuf]) -> Result<()> {
    let (Ok(fstab), Ok(mounts)) = (fs::read("/etc/fstab"), fs::read("/proc/self/mounts")) else {
        return Ok(());
    };
    let [fstab, mounts] = [&fstab, &mounts].map(|it| String::from_utf8_lossy(it));
    for directory in directories {
        if let Some(volume) = missing_volume(directory, &fstab, &mounts) {
            let (directory, volume) = (directory.display(), volume.display());
            bail!(
                "{directory} is on the volume {volume}, which is not mounted",
                hint = "mount it, or remove it from /etc/fstab if it is no longer used"
            );
        }
    }
    Ok(())
}

/// A directory with contents is in use as it is, whatever `fstab` lists.
fn missing_volume(directory: &Path, fstab: &str, mounts: &str) -> Option<PathBuf> {
    if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return None;
    }
    // Only this path is resolved, because an unrelated network file system may hang.
    let real = resolve(directory);
    let is_mounted = |volume: &Path| {
        mount_points(mounts)
            .any(|it| it.starts_with(volume) && real.starts_with(&it) || it == volume)
    };
    mount_points(fstab)
        .filter(|it| directory.starts_with(it) || real.starts_with(it))
        .find(|it| !is_mounted(&resolve(it)))
}

/// Omits the root, which a chroot does not list as mounted.
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    table
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(|path| PathBuf::from(path.replace(r"\040", " ")))
        .filter(|path| path.is_absolute() && path.parent().is_some())
}

/// Like `canonicalize`, for a path or a link whose target does not exist.
fn resolve(path: &Path) -> PathBuf {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.canonicalize().unwrap_or_else(|_| path.to_owned());
    };
    let parent = resolve(parent);
    let is_loop = |e: std::io::Error| Errno::from_io_error(&e) == Some(Errno::LOOP);
    match parent.join(name).read_link() {
        Ok(target) if !parent.join(name).metadata().is_err_and(is_loop) => {
            resolve(&parent.join(target))
        }
        _ => parent.join(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_directory_below_an_unmounted_volume_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path().canonicalize().unwrap();
        let (volume, link) = (home.join("my disk"), home.join("link"));
        let data = volume.join("data");
        std::os::unix::fs::symlink("my disk/data", &link).unwrap();
        let entry = format!("/dev/sdb {}/my\\040disk/ ext4 nofail 0 2", home.display());
        let fstab = format!("/dev/sda / ext4\n#/dev/sdc {} xfs\n{entry}", home.display());
        for directory in [&data, &link] {
            assert_eq!(missing_volume(directory, &fstab, ""), Some(volume.clone()));
            assert_eq!(missing_volume(directory, &fstab, &entry), None);
        }
        assert_eq!(missing_volume(&home.join("my disk2"), &fstab, ""), None);
        fs::create_dir_all(data.join("base")).unwrap();
        assert_eq!(missing_volume(&data, &fstab, ""), None, "an obsolete entry");
    }
}
