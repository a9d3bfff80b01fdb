//! Checks that this command runs as the agent's user, who owns the data directory.

use super::Diagnosis;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub const ROOT: u32 = 0;

pub fn check(data_dir: &Path) -> Option<Diagnosis> {
    let owner = data_dir.metadata().ok().map(|metadata| metadata.uid());
    wrong_user(rustix::process::geteuid().as_raw(), owner)
}

/// A data directory that belongs to root is reported by the check of the directory.
fn wrong_user(current: u32, owner: Option<u32>) -> Option<Diagnosis> {
    let owner = owner.filter(|owner| *owner != ROOT);
    let name = owner.map_or_else(|| "postgres".to_owned(), pgherd_postgres::user_name);
    let message = match owner {
        _ if current == ROOT => "running as root, which PostgreSQL does not allow".to_owned(),
        Some(owner) if owner != current => {
            format!("the data directory is owned by {name}, not by the current user")
        }
        _ => return None,
    };
    let remedy = format!("run the agent and this command as {name}: sudo -u {name} pgherd doctor");
    Some(Diagnosis::new(message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_for_a_wrong_user_is_to_change_the_user_and_not_the_owner() {
        for (current, owner) in [(ROOT, Some(70)), (ROOT, None), (1000, Some(70))] {
            let remedy = wrong_user(current, owner).unwrap().remedy;
            assert!(remedy.contains("sudo -u") && !remedy.contains("chown"));
        }
        for owner in [Some(70), Some(ROOT), None] {
            assert_eq!(wrong_user(70, owner), None);
        }
    }
}
