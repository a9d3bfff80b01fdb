//! A scripted server, for responses that a healthy etcd of the installed version never sends.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A request: its path and its body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Received {
    pub path: String,
    pub body: String,
}

/// HTTP status and body. `None` sends the headers and then stalls.
pub type ScriptedResponse = Option<(u16, String)>;
type Script = dyn Fn(&Received) -> ScriptedResponse + Send + Sync;

pub struct Scripted {
    pub url: String,
    asked: Arc<Mutex<Vec<Received>>>,
}

impl Scripted {
    /// The server thread runs until the test process exits.
    pub fn start(script: impl Fn(&Received) -> ScriptedResponse + Send + Sync + 'static) -> Self {
        Self::with_headers("", script)
    }
    /// Adds these lines, each ending with CRLF, to every response.
    pub fn with_headers(
        headers: &'static str,
        script: impl Fn(&Received) -> ScriptedResponse + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (asked, script): (_, Arc<Script>) =
            (Arc::new(Mutex::new(Vec::new())), Arc::new(script));
        let log = asked.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (log, script) = (log.clone(), script.clone());
                std::thread::spawn(move || serve(stream, headers, &*script, &log));
            }
        });
        Self { url, asked }
    }
    pub fn asked(&self) -> Vec<Received> {
        self.asked.lock().unwrap().clone()
    }
    pub fn paths(&self) -> Vec<String> {
        self.asked()
            .into_iter()
            .map(|request| request.path)
            .collect()
    }
    /// The number of requests for this path.
    pub fn count(&self, path: &str) -> usize {
        self.asked()
            .iter()
            .filter(|request| request.path == path)
            .count()
    }
}

fn serve(
    stream: TcpStream,
    headers: &str,
    script: &Script,
    log: &Mutex<Vec<Received>>,
) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let (mut path, mut length) = (String::new(), 0);
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line).ok()? == 0 {
                return None;
            }
            if path.is_empty() {
                path = line.split(' ').nth(1)?.to_owned();
            }
            if let Some((name, value)) = line
                .split_once(':')
                .filter(|(n, _)| n.eq_ignore_ascii_case("content-length"))
            {
                length = value.trim().parse().unwrap_or_else(|_| panic!("{name}"));
            }
            if line.trim().is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        let asked = Received {
            path,
            body: String::from_utf8_lossy(&body).into_owned(),
        };
        log.lock().unwrap().push(asked.clone());
        let response = match script(&asked) {
            Some((status, body)) => format!(
                "HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}",
                body.len()
            ),
            None => "HTTP/1.1 200 X\r\nContent-Length: 10\r\n\r\n".to_owned(),
        };
        reader.get_mut().write_all(response.as_bytes()).ok()?;
    }
}
