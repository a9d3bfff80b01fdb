//! Checks whether PostgreSQL accepts new connections. An open session works even if it does not, so
//! the monitoring connection does not show this.
//!
//! pgherd sends a first message that needs no password: a request for GSSAPI encryption. A new
//! backend answers with one byte. A request for TLS would work, too, but a server with TLS would
//! log a missing handshake each time.

use crate::server::Postgres;
use crate::server::connection::Address;
use crate::server::session::{CONNECT_TIMEOUT, SqlError, own_address, socket_path};
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

/// A GSSENCRequest: its length, 8, and its code. PostgreSQL 12 and later know it.
const REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// Fails if a new connection gets no answer in time.
pub(crate) async fn probe(server: &Postgres) -> Result<(), SqlError> {
    probe_at(&own_address(server)).await
}

/// Does the server of this data directory answer? pgherd uses the addresses in its
/// `postmaster.pid`. Another program may listen at the address in pgherd's configuration, and may
/// have refused the login there.
pub(crate) async fn answers(data_dir: &Path) -> bool {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    for address in addresses(&text) {
        if probe_at(&address).await.is_ok() {
            return true;
        }
    }
    false
}

/// Does the PostgreSQL of another member answer? Any byte will do. An accepted connection alone proves
/// nothing: the kernel also accepts for a process that is frozen, and a proxy for a server that is
/// down. The caller sets the time limit.
pub async fn ask_member(host: &str, port: u16) -> io::Result<()> {
    request(TcpStream::connect((host, port)).await?).await
}

/// The first Unix socket of the running server of this data directory.
pub(crate) fn own_socket(data_dir: &Path) -> Option<Address> {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    addresses(&text)
        .into_iter()
        .find(|address| matches!(address, Address::Socket(..)))
}

/// The addresses in lines 4 to 6 of `postmaster.pid`: the port, the directory of the first socket,
/// and the first host.
fn addresses(pid_file: &str) -> Vec<Address> {
    let line = |n: usize| {
        pid_file
            .lines()
            .nth(n)
            .map(str::trim)
            .filter(|text| !text.is_empty())
    };
    let Some(port) = line(3).and_then(|port| port.parse().ok()) else {
        return Vec::new();
    };
    let mut addresses = Vec::new();
    if let Some(directory) = line(4) {
        addresses.push(Address::Socket(Some(directory.into()), port));
    }
    if let Some(host) = line(5) {
        let host = match host {
            "*" | "0.0.0.0" => "127.0.0.1",
            "::" => "::1",
            host => host,
        };
        addresses.push(Address::Tcp(host.to_owned(), port));
    }
    addresses
}

async fn probe_at(address: &Address) -> Result<(), SqlError> {
    let answer = tokio::time::timeout(CONNECT_TIMEOUT, connect_and_request(address)).await;
    let answer = answer.map_err(|_| {
        SqlError::Timeout(format!(
            "a new connection got no answer within {} s",
            CONNECT_TIMEOUT.as_secs()
        ))
    })?;
    answer.map_err(|e| SqlError::Unreachable(format!("a new connection failed: {e}")))
}

async fn connect_and_request(address: &Address) -> io::Result<()> {
    match address {
        Address::Own(host, port, _) | Address::Tcp(host, port) => {
            request(connect(host, *port).await?).await
        }
        Address::Socket(directory, port) => {
            request(UnixStream::connect(socket_path(directory.clone(), *port)).await?).await
        }
    }
}

/// To look up `localhost` takes a thread and several files, so its usual address is tried first.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    if host == "localhost"
        && let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await
    {
        return Ok(stream);
    }
    TcpStream::connect((host, port)).await
}

async fn request<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S) -> io::Result<()> {
    stream.write_all(&REQUEST).await?;
    stream.read_u8().await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_asked_where_it_says_that_it_listens() {
        let places = |directory: &str, host: &str| {
            let text =
                format!("123\n/data\n1700000000\n5433\n{directory}\n{host}\n  1234 5\nready   \n");
            format!("{:?}", addresses(&text))
        };
        assert_eq!(
            places("/tmp", "*"),
            r#"[Socket(Some("/tmp"), 5433), Tcp("127.0.0.1", 5433)]"#
        );
        assert_eq!(places("", "::1"), r#"[Tcp("::1", 5433)]"#);
        assert!(addresses("123\n/data\n").is_empty(), "it has only begun");
    }
}
