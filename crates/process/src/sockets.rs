//! The sockets of another process.

use crate::proc_files;
use std::fs;
use std::time::Duration;

/// `ESTABLISHED`, `SYN_SENT` and `LISTEN` in `/proc/net/tcp`.
const OPEN_TCP_STATES: [&str; 3] = ["01", "02", "0A"];

/// Whether the process has an open TCP socket, or serves a Unix socket. Also true if its file
/// descriptors cannot be read.
pub fn may_have_peer(pid: i32) -> bool {
    let Some(inodes) = socket_inodes(pid) else {
        return true;
    };
    let has_open_socket = |table| {
        let text = proc_files::read_text(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
        let mut open = text.lines().filter_map(|row| open_inode(table, row));
        open.any(|inode| inodes.iter().any(|own| own == inode))
    };
    !inodes.is_empty() && ["tcp", "tcp6", "unix"].into_iter().any(has_open_socket)
}

/// For about how long the peer of a TCP socket of this process has acknowledged no packet. Zero
/// for a peer that responds but reads nothing.
pub fn unacknowledged_for(pid: i32) -> Duration {
    let inodes = socket_inodes(pid).unwrap_or_default();
    let longest = |table| {
        let text = proc_files::read_text(format!("/proc/{pid}/net/{table}"))?;
        let is_own = |row: &&str| {
            open_inode(table, row).is_some_and(|inode| inodes.iter().any(|own| own == inode))
        };
        text.lines()
            .filter(is_own)
            .filter_map(retransmitted_for)
            .max()
    };
    ["tcp", "tcp6"]
        .into_iter()
        .filter_map(longest)
        .max()
        .unwrap_or_default()
}

/// Each attempt doubles the interval, so the current one equals the time since the first. Linux shows
/// that interval for retransmissions. For probes, which it sends if the window is closed or there is
/// no route, it shows the first interval and the number without a response.
fn retransmitted_for(row: &str) -> Option<Duration> {
    let column = |index| row.split_whitespace().nth(index);
    let retransmissions = u32::from_str_radix(column(6)?, 16).ok()?;
    let probes: u32 = column(8)?.parse().ok()?;
    let interval = Duration::from_millis(column(12)?.parse::<u64>().ok()? * 10);
    (retransmissions > 0 || probes > 1).then(|| interval * (1 << probes.min(16)))
}

fn socket_inodes(pid: i32) -> Option<Vec<String>> {
    let inode = |entry: fs::DirEntry| {
        let target = fs::read_link(entry.path()).ok()?;
        let inode = target.to_str()?.strip_prefix("socket:[")?;
        Some(inode.trim_end_matches(']').to_owned())
    };
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    Some(descriptors.flatten().filter_map(inode).collect())
}

fn open_inode<'r>(table: &str, row: &'r str) -> Option<&'r str> {
    let column = |index| row.split_whitespace().nth(index);
    match table {
        // Only the server's end has a path.
        "unix" => column(7).and(column(6)),
        _ if OPEN_TCP_STATES.contains(&column(3)?) => column(9),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::process::{Command, Stdio};

    fn has_peer_with(socket: impl Into<OwnedFd>) -> bool {
        let mut command = Command::new("cat");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(socket.into()).spawn().unwrap();
        // The echo shows that the inherited descriptors have been closed.
        std::io::Write::write_all(child.stdin.as_mut().unwrap(), b"x").unwrap();
        std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let found = may_have_peer(child.id().try_into().unwrap());
        child.wait().unwrap();
        found
    }

    #[test]
    fn retransmissions_and_probes_without_a_response_show_a_lost_peer() {
        let row = |retransmissions, probes, centiseconds| {
            format!(
                "1: 0100000A:1538 0200000A:C350 01 00001000:00000000 01:00000100 {retransmissions:08X} 100 {probes} 4711 2 0000000000000000 {centiseconds} 4 1 1 2"
            )
        };
        let lost = Some(Duration::from_millis(12_800));
        assert_eq!(retransmitted_for(&row(6, 0, 1280)), lost);
        assert_eq!(retransmitted_for(&row(0, 6, 20)), lost);
        assert_eq!(retransmitted_for(&row(0, 0, 20)), None);
    }

    #[test]
    fn a_tcp_connection_has_a_peer_but_a_log_socket_has_none() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(has_peer_with(connection));
        assert!(!has_peer_with(UnixStream::pair().unwrap().0));
    }
}
