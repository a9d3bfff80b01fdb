//! TCP connections that survive an MTU black hole.
//!
//! A link that silently drops large packets passes a lease renewal, but not a read of the cluster.
//! Its leader would keep the lock, and could not remove the standbys that its commits wait for. The
//! maximum segment size is announced in the handshake, so it limits the packets of both ends.
//! Connections to every DCS limit it to 1,200 bytes.

use actix_service::{Service, fn_service};
use actix_tls::connect::{ConnectError, ConnectInfo, Connection, Resolver};
use awc::http::Uri;
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpSocket, TcpStream};

/// With its headers, a segment fits into IPv6's minimum MTU of 1,280 bytes.
const SEGMENT_BYTES_MAX: u32 = 1200;

pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Some sandboxes do not support the option, and the connection works without it.
    let _ = SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES_MAX);
    let stream = socket.connect(address).await?;
    // Otherwise the last segment of a request would wait for a delayed ACK.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// For [`awc::Connector::connector`]. Tries each address of the host.
pub fn connector()
-> impl Service<ConnectInfo<Uri>, Response = Connection<Uri, TcpStream>, Error = ConnectError> + Clone
{
    fn_service(|target: ConnectInfo<Uri>| async move {
        let target = Resolver::default().service().call(target).await?;
        let mut error = ConnectError::Unresolved;
        for address in target.addrs() {
            match connect(address).await {
                Ok(stream) => return Ok(Connection::new(target.request().clone(), stream)),
                Err(cause) => error = ConnectError::Io(cause),
            }
        }
        Err(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn the_server_sends_small_segments_too() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().unwrap();
        assert!(SockRef::from(&server).tcp_mss().unwrap() <= SEGMENT_BYTES_MAX);
    }
}
