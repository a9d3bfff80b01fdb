//! Checks that other users cannot read the configuration file, because it contains passwords.

use super::Diagnosis;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const OTHERS_MAY_READ: u32 = 0o004;

pub fn check(path: &Path) -> Option<Diagnosis> {
    let mode = std::fs::metadata(path).ok()?.mode();
    (mode & OTHERS_MAY_READ != 0).then(|| {
        let path = path.display();
        Diagnosis::new(
            format!("{path} is world-readable, which exposes its passwords"),
            format!("chmod o-rwx {path}"),
        )
    })
}
