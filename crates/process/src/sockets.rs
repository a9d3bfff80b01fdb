//! The sockets of another process.

use crate::proc_files;
use std::fs;

/// `ESTABLISHED`, `SYN_SENT` and `LISTEN` in `/proc/net/tcp`.
const OPEN_TCP_STATES: [&str; 3] = ["01", "02", "0A"];

/// Whether the process has an open TCP socket, or serves a Unix socket. Also true if its file
/// descriptors cannot be read.
pub fn may_have_peer(pid: i32) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return true;
    };
    let inode = |entry: fs::DirEntry| {
        let target = fs::read_link(entry.path()).ok()?;
        let inode = target.to_str()?.strip_prefix("socket:[")?;
        Some(inode.trim_end_matches(']').to_owned())
    };
    let inodes: Vec<_> = descriptors.flatten().filter_map(inode).collect();
    let has_open_socket = |table| {
        let text = proc_files::read_text(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
        let mut open = text.lines().filter_map(|row| open_inode(table, row));
        open.any(|inode| inodes.iter().any(|own| own == inode))
    };
    !inodes.is_empty() && ["tcp", "tcp6", "unix"].into_iter().any(has_open_socket)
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
    fn a_tcp_connection_has_a_peer_but_a_log_socket_has_none() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(has_peer_with(connection));
        assert!(!has_peer_with(UnixStream::pair().unwrap().0));
    }
}
