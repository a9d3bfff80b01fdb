//! A TCP proxy that injects network faults. It runs on its own thread, independently of the test.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// What the link does.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Mode {
    Pass,
    /// Connections are dropped and refused.
    Cut,
    /// New connections are refused, and existing ones work.
    RefuseNew,
    /// Connections are dropped, and new ones are accepted and closed.
    HangUp,
    /// Connections stay open and new ones are accepted, but no data is forwarded.
    Stall,
    /// Forwards `after` responses, then drops the connection at the next response, once.
    CutReply {
        after: u32,
    },
    /// Forwards requests and withholds responses.
    StallReplies,
    /// Forwards requests and corrupts responses.
    Spoil(Spoil),
    Ended,
}

/// How a faulty gateway corrupts a response.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Spoil {
    /// Sends half of the response and closes the connection.
    Half,
    /// Delays the response by this many milliseconds.
    Late(u64),
    /// Changes one letter or digit of the body, at a different position each time.
    OneByte,
    /// Replaces the HTTP status and keeps the body.
    Status(u16),
    /// Replaces the status and the body, regardless of the request's outcome.
    Instead(u16, &'static str),
    /// Replaces the value of the `Date` header, as if the server had another clock.
    Date(&'static str),
}

/// State shared by all connections of a proxy.
struct Switch {
    mode: watch::Sender<Mode>,
    asked: AtomicUsize,
    /// The last [`SENT_CHUNKS_MAX`] chunks from clients, oldest first.
    sent: Mutex<VecDeque<Vec<u8>>>,
}

const SENT_CHUNKS_MAX: usize = 16;

/// A network link with injectable faults.
pub struct Proxy {
    port: u16,
    /// Reserves the port while the link is cut and the listener is closed.
    _token: UdpSocket,
    switch: Arc<Switch>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Forwards a free port of 127.0.0.1 to `to_port` of 127.0.0.1.
    pub fn start(to_port: u16) -> Self {
        let switch = Arc::new(Switch {
            mode: watch::Sender::new(Mode::Pass),
            asked: AtomicUsize::new(0),
            sent: Mutex::default(),
        });
        let shared = switch.clone();
        let (port, token) = crate::ports::reserved_port();
        let listener = std::net::TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        listener
            .set_nonblocking(true)
            .expect("a non-blocking listener");
        let target = SocketAddr::from(([127, 0, 0, 1], to_port));
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(serve(listener, target, shared));
        });
        Self {
            port,
            _token: token,
            switch,
            thread: Some(thread),
        }
    }
    pub fn port(&self) -> u16 {
        self.port
    }
    /// `http://127.0.0.1:port`.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
    /// The number of client connections and reads from clients.
    pub fn asked(&self) -> usize {
        self.switch.asked.load(Ordering::Relaxed)
    }
    /// The most recent data from clients, oldest first, so that a test can replay a request.
    pub fn recently_sent(&self) -> Vec<String> {
        let sent = self.switch.sent.lock().expect("an unpoisoned lock");
        let texts = sent.iter().map(|chunk| String::from_utf8_lossy(chunk));
        texts.map(String::from).collect()
    }
    /// Drops all connections and refuses new ones.
    pub fn cut(&self) {
        self.switch.mode.send_replace(Mode::Cut);
    }
    /// Refuses new connections, and keeps forwarding on the existing ones.
    pub fn refuse_new(&self) {
        self.switch.mode.send_replace(Mode::RefuseNew);
    }
    /// Drops all connections, and closes each new one after counting it.
    pub fn hang_up(&self) {
        self.switch.mode.send_replace(Mode::HangUp);
    }
    /// Stops forwarding, but keeps connections open and accepts new ones.
    pub fn stall(&self) {
        self.switch.mode.send_replace(Mode::Stall);
    }
    /// Forwards `after` responses, drops the connection at the next one, then heals. Requires one
    /// request at a time and small responses.
    pub fn cut_one_reply(&self, after: u32) {
        self.switch.mode.send_replace(Mode::CutReply { after });
    }
    /// Has the reply been cut?
    pub fn has_healed(&self) -> bool {
        *self.switch.mode.borrow() == Mode::Pass
    }
    /// Forwards requests and withholds responses.
    pub fn stall_replies(&self) {
        self.switch.mode.send_replace(Mode::StallReplies);
    }
    /// Forwards requests and corrupts every response.
    pub fn spoil(&self, how: Spoil) {
        self.switch.mode.send_replace(Mode::Spoil(how));
    }
    /// Resumes normal forwarding.
    pub fn heal(&self) {
        self.switch.mode.send_replace(Mode::Pass);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.switch.mode.send_replace(Mode::Ended);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn serve(first: std::net::TcpListener, target: SocketAddr, switch: Arc<Switch>) {
    let mut mode = switch.mode.subscribe();
    let address = first.local_addr().expect("a bound port");
    let mut listener = Some(TcpListener::from_std(first).expect("a listener on this runtime"));
    loop {
        let now = *mode.borrow_and_update();
        match now {
            Mode::Ended => return,
            Mode::Cut | Mode::RefuseNew => listener = None,
            _ if listener.is_none() => listener = Some(bind_again(address).await),
            _ => {}
        }
        tokio::select! {
            changed = mode.changed() => if changed.is_err() { return },
            accepted = accept(listener.as_ref()) => {
                if let Some(client) = accepted {
                    tokio::spawn(link(client, target, switch.clone()));
                }
            }
        }
    }
}

/// Retries, because another process may hold the port briefly.
async fn bind_again(address: SocketAddr) -> TcpListener {
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
        }
    }
}

async fn accept(listener: Option<&TcpListener>) -> Option<TcpStream> {
    match listener {
        Some(listener) => listener.accept().await.ok().map(|(client, _)| client),
        None => std::future::pending().await,
    }
}

/// Forwards one connection. Both sides close when either direction does.
async fn link(client: TcpStream, target: SocketAddr, switch: Arc<Switch>) {
    let mut mode = switch.mode.subscribe();
    let _ = client.set_nodelay(true);
    switch.asked.fetch_add(1, Ordering::Relaxed);
    // A stalled link does not connect to the target.
    if mode.wait_for(|m| *m != Mode::Stall).await.is_err() {
        return;
    }
    let Ok(server) = TcpStream::connect(target).await else {
        return;
    };
    let _ = server.set_nodelay(true);
    let (client_in, client_out) = client.into_split();
    let (server_in, server_out) = server.into_split();
    tokio::select! {
        () = pump(client_in, server_out, &switch, false) => {}
        () = pump(server_in, client_out, &switch, true) => {}
        _ = mode.wait_for(|m| matches!(m, Mode::Cut | Mode::HangUp | Mode::Ended)) => {}
    }
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, switch: &Switch, replies: bool) {
    let mut mode = switch.mode.subscribe();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let n = match from.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(n) => n,
        };
        if !replies {
            switch.asked.fetch_add(1, Ordering::Relaxed);
            let mut sent = switch.sent.lock().expect("an unpoisoned lock");
            if sent.len() == SENT_CHUNKS_MAX {
                sent.pop_front();
            }
            sent.push_back(buffer[..n].to_vec());
        }
        let held = move |m: &Mode| *m == Mode::Stall || (replies && *m == Mode::StallReplies);
        if mode.wait_for(|m| !held(m)).await.is_err() || (replies && reply_is_cut(switch)) {
            return;
        }
        let now = *mode.borrow_and_update();
        let (bytes, ends) = match now {
            // Data sent after the cut is never forwarded, however late this thread notices the cut.
            Mode::Cut | Mode::HangUp | Mode::Ended => return,
            Mode::Spoil(how) if replies => spoiled(how, &buffer[..n]).await,
            _ => (buffer[..n].to_vec(), false),
        };
        if to.write_all(&bytes).await.is_err() || ends {
            return;
        }
    }
}

/// Returns the bytes to forward, and whether to close the connection afterwards.
async fn spoiled(how: Spoil, bytes: &[u8]) -> (Vec<u8>, bool) {
    static RESPONSES: AtomicUsize = AtomicUsize::new(0);
    let mut bytes = bytes.to_vec();
    match how {
        Spoil::Half => {
            bytes.truncate(bytes.len() / 2);
            return (bytes, true);
        }
        Spoil::Late(ms) => tokio::time::sleep(std::time::Duration::from_millis(ms)).await,
        Spoil::OneByte => {
            let body = bytes
                .windows(4)
                .position(|w| w == b"\r\n\r\n")
                .map_or(0, |at| at + 4);
            let plain: Vec<_> = (body..bytes.len())
                .filter(|at| bytes[*at].is_ascii_alphanumeric())
                .collect();
            if !plain.is_empty() {
                // A prime stride visits every position for most lengths.
                let at = plain[RESPONSES.fetch_add(1, Ordering::Relaxed) * 7919 % plain.len()];
                bytes[at] = if bytes[at] == b'7' { b'3' } else { b'7' };
            }
        }
        Spoil::Status(status) => {
            if let Some(rest) = bytes
                .strip_prefix(b"HTTP/1.1 ")
                .and_then(|rest| rest.get(3..))
            {
                bytes = [b"HTTP/1.1 ", status.to_string().as_bytes(), rest].concat();
            }
        }
        Spoil::Date(date) => {
            const HEADER: &[u8] = b"\r\nDate: ";
            if let Some(at) = bytes.windows(HEADER.len()).position(|w| w == HEADER) {
                bytes[at + HEADER.len()..][..date.len()].copy_from_slice(date.as_bytes());
            }
        }
        Spoil::Instead(status, body) => {
            let head = format!(
                "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            return ([head.as_bytes(), body.as_bytes()].concat(), true);
        }
    }
    (bytes, false)
}

fn reply_is_cut(switch: &Switch) -> bool {
    let mut cut = false;
    switch.mode.send_if_modified(|mode| {
        let (next, this) = match *mode {
            Mode::CutReply { after: 0 } => (Mode::Pass, true),
            Mode::CutReply { after } => (Mode::CutReply { after: after - 1 }, false),
            other => (other, false),
        };
        cut = this;
        std::mem::replace(mode, next) != next
    });
    cut
}
