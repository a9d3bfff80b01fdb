//! Detects that a package upgrade has replaced code that a process is still running.

/// Whether the executable or a loaded library has been deleted. False if the process has exited or
/// has more privileges than this one. Blocks while the process waits for a hung disk.
pub fn runs_replaced_binary(pid: i32) -> bool {
    let maps = std::fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().any(is_deleted_code)
}

/// Shared memory and generated code also appear as deleted files, and would after a restart.
fn is_deleted_code(mapping: &str) -> bool {
    const NOT_INSTALLED: [&str; 3] = [" /memfd:", " /dev/zero ", " /anon_hugepage "];
    mapping.ends_with(" (deleted)")
        && mapping.split(' ').nth(1) == Some("r-xp")
        && !NOT_INSTALLED.iter().any(|name| mapping.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_code_files_are_reported() {
        for (permissions, file, expected) in [
            ("r-xp", "/usr/lib/libssl.so.3 (deleted)", true),
            ("r-xp", "/usr/lib/libssl.so.3", false),
            ("r--p", "/usr/lib/locale/locale-archive (deleted)", false),
            ("rw-s", "/SYSV0052e2c1 (deleted)", false),
            ("r-xp", "/memfd:libffi (deleted)", false),
        ] {
            let mapping = format!("7f00-7f10 {permissions} 00000000 fe:01 42    {file}");
            assert_eq!(is_deleted_code(&mapping), expected, "{mapping}");
        }
    }
}
