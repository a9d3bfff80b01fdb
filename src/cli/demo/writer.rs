//! A simulated application that inserts rows into the primary sequentially and records which
//! commits were acknowledged.

use parking_lot::Mutex;
use pgherd_types::{Error, Result};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_postgres::{Client, NoTls};

const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// An acknowledged row.
#[derive(Clone)]
pub struct Ack {
    pub id: i64,
    pub at: Instant,
    /// The port of the server that acknowledged it.
    pub port: u16,
}

/// All acknowledged rows, in order.
pub type Ledger = Arc<Mutex<Vec<Ack>>>;

/// Connects as superuser to the server on this port.
pub async fn connect(port: u16) -> Result<Client> {
    let mut config = tokio_postgres::Config::new();
    config
        .host("127.0.0.1")
        .port(port)
        .user("postgres")
        .password("demo-super")
        .dbname("postgres");
    config
        .options("-c statement_timeout=2000")
        .connect_timeout(WRITE_TIMEOUT);
    let connecting = tokio::time::timeout(WRITE_TIMEOUT, config.connect(NoTls)).await;
    let (client, connection) = connecting
        .map_err(|_| "connection timed out".to_owned())?
        .map_err(Error::new)?;
    tokio::spawn(connection);
    Ok(client)
}

/// Writes rows until the task is dropped, each to the server that accepts writes.
pub async fn write(ports: Vec<u16>, ledger: Ledger) {
    let mut next = 1;
    loop {
        for port in &ports {
            if let Ok(client) = connect(*port).await {
                write_until_error(&client, *port, &mut next, &ledger).await;
            }
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

async fn write_until_error(client: &Client, port: u16, next: &mut i64, ledger: &Ledger) {
    loop {
        let id = *next;
        let insert = async {
            client
                .execute("INSERT INTO demo (id) VALUES ($1)", &[&id])
                .await
        };
        match tokio::time::timeout(WRITE_TIMEOUT, insert).await {
            Ok(Ok(1)) => ledger.lock().push(Ack {
                id,
                at: Instant::now(),
                port,
            }),
            _ => {
                // The insert may have committed despite the error, so its id is not reused.
                *next += 1;
                return;
            }
        }
        *next += 1;
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Reads all rows.
pub async fn rows(port: u16) -> Result<Vec<i64>> {
    let client = connect(port).await?;
    let rows = client
        .query("SELECT id FROM demo ORDER BY id", &[])
        .await
        .map_err(Error::new)?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Sends a GET request to the REST API on this port. Returns the status code and the document.
pub async fn get(port: u16, path: &str) -> Option<(u16, serde_json::Value)> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let request = async {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port))
            .await
            .ok()?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream
            .take(RESPONSE_BYTES_MAX)
            .read_to_string(&mut response)
            .await
            .ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some((status, serde_json::from_str(body).unwrap_or_default()))
    };
    tokio::time::timeout(WRITE_TIMEOUT, request).await.ok()?
}
