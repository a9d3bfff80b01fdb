//! A client that inserts numbered rows into whichever server accepts writes, and records which
//! server acknowledged each row and when.

use crate::postgres;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

/// After this timeout the client tries the next server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping client waits for an outstanding response.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(10);
/// The pause after every server has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// An acknowledged row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    /// The row's number.
    pub id: i64,
    /// The server's index in the list of ports.
    pub node: usize,
    /// When the row was sent. This is a lower bound for the commit time, regardless of client
    /// delays.
    pub sent: Instant,
    /// When the acknowledgement arrived.
    pub at: Instant,
}

/// The client stops on drop.
pub struct Writer {
    acks: Arc<Mutex<Vec<Ack>>>,
    end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Starts inserting into the existing table `ledger (id bigint primary key)`, beginning with
    /// row `first`.
    pub fn start(ports: Vec<u16>, first: i64) -> Self {
        let (acks, end) = (Arc::default(), Arc::new(AtomicBool::new(false)));
        let (ledger, stopped) = (Arc::clone(&acks), end.clone());
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(write(&ports, first, &ledger, &stopped));
        });
        Self {
            acks,
            end,
            thread: Some(thread),
        }
    }
    /// The acknowledgements so far, in order.
    pub fn acks(&self) -> Vec<Ack> {
        self.acks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
    /// Stops the client and returns its acknowledgements.
    pub fn stop(mut self) -> Vec<Ack> {
        self.join();
        self.acks()
    }
    fn join(&mut self) {
        self.end.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.join();
    }
}

/// A connection as superuser to the server on this port.
pub async fn connect(port: u16) -> Option<Client> {
    let client = tokio::time::timeout(CONNECT_TIMEOUT, postgres::connect(port));
    client.await.ok()?.ok()
}

async fn write(ports: &[u16], first: i64, acks: &Mutex<Vec<Ack>>, end: &AtomicBool) {
    let mut next = first;
    // Until a server accepts a row, the sessions on standbys are reused. Logging in again for each
    // attempt would occupy a core.
    let mut read_only = BTreeMap::new();
    while !end.load(Ordering::Relaxed) {
        for (node, port) in ports.iter().enumerate() {
            let client = match read_only.remove(&node) {
                None => connect(*port).await,
                reused => reused,
            };
            let Some(client) = client else { continue };
            while !end.load(Ordering::Relaxed) {
                // The outcome of a failed insert may be unknown, so its number is not reused.
                let (id, sent) = (next, Instant::now());
                next += 1;
                let insert = format!("INSERT INTO ledger (id) VALUES ({id})");
                match unless_stopped(end, client.batch_execute(&insert)).await {
                    Some(Ok(())) => read_only.clear(),
                    Some(Err(e)) if e.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                        read_only.insert(node, client);
                        break;
                    }
                    _ => break,
                }
                let at = Instant::now();
                acks.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(Ack { id, node, sent, at });
                tokio::time::sleep(PAUSE).await;
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Waits for a response without a timeout: a slow response is valid, and a failed server closes the
/// connection. Only a stopping client gives up.
pub(crate) async fn unless_stopped<T>(
    end: &AtomicBool,
    response: impl Future<Output = T>,
) -> Option<T> {
    let given_up = async {
        while !end.load(Ordering::Relaxed) {
            tokio::time::sleep(PAUSE).await;
        }
        tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        response = response => Some(response),
        () = given_up => None,
    }
}
