//! The test fixture for commands: a real etcd with a cluster's keys, mock REST APIs, and captured
//! standard streams. Dropping the fixture shuts everything down.

use crate::cli::client::{self, Call};
use crate::cli::console::Console;
use crate::cli::session::CalledAs;
use crate::cli::{Arguments, Command};
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, web};
use clap::Parser;
use pgherd_testkit::etcd::Etcd;
use pgherd_testkit::eventually::{PATIENCE, eventually};
use pgherd_testkit::keys::Keys;
use pgherd_testkit::postgres::TestDir;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{Cursor, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;

/// The exit code and output of a command.
#[derive(Debug)]
pub struct Output {
    pub code: u8,
    pub out: String,
    pub err: String,
}

/// Exit codes of a rejected request, as `(pgherd, patronictl)`.
pub const REFUSED: (u8, u8) = (1, 0);
pub const DONE: (u8, u8) = (0, 0);
pub const STOPPED: (u8, u8) = (1, 1);

type Responses = Arc<Mutex<BTreeMap<String, (u16, String)>>>;
type Requests = Arc<Mutex<Vec<String>>>;

/// A mock of a member's REST API.
pub struct Member {
    pub port: u16,
    responses: Responses,
    requests: Requests,
    server: actix_web::dev::ServerHandle,
    thread: Option<JoinHandle<()>>,
}

impl Member {
    fn start() -> Self {
        let (responses, requests) = (Responses::default(), Requests::default());
        let state = (responses.clone(), requests.clone());
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            actix_rt::System::new().block_on(async move {
                let app = move || {
                    App::new()
                        .app_data(web::Data::new(state.clone()))
                        .default_service(web::to(handle))
                };
                let server = HttpServer::new(app)
                    .workers(1)
                    .disable_signals()
                    .bind("127.0.0.1:0")
                    .expect("bind");
                let port = server.addrs()[0].port();
                let server = server.run();
                sender
                    .send((port, server.handle()))
                    .expect("the test is receiving");
                server.await.expect("serve");
            });
        });
        let (port, server) = receiver.recv().expect("a server");
        Self {
            port,
            responses,
            requests,
            server,
            thread: Some(thread),
        }
    }

    /// Sets the response to a request such as `POST /restart`.
    pub fn respond_with(&self, route: &str, status: u16, body: &str) {
        self.responses
            .lock()
            .unwrap()
            .insert(route.to_owned(), (status, body.to_owned()));
    }

    /// Returns the requests received since the last call, formatted as `POST /restart {}`.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The stop command is sent when the call returns, so the future need not be awaited.
        drop(self.server.stop(false));
        let _ = self.thread.take().expect("a thread").join();
    }
}

async fn handle(
    request: HttpRequest,
    body: web::Bytes,
    state: web::Data<(Responses, Requests)>,
) -> HttpResponse {
    let route = format!("{} {}", request.method(), request.path());
    let login = request
        .headers()
        .get("authorization")
        .map(|v| format!(" {}", v.to_str().unwrap_or("?")));
    let body = if body.is_empty() {
        String::new()
    } else {
        format!(" {}", String::from_utf8_lossy(&body))
    };
    // Do not record the identity check that precedes some commands.
    if route != "GET /patroni" {
        state
            .1
            .lock()
            .unwrap()
            .push(format!("{route}{body}{}", login.unwrap_or_default()));
    }
    let (status, body) = state
        .0
        .lock()
        .unwrap()
        .get(&route)
        .cloned()
        .unwrap_or((200, "ok".to_owned()));
    HttpResponse::build(actix_web::http::StatusCode::from_u16(status).expect("a status")).body(body)
}

/// An output buffer that can be read while the command writes to it.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Vec<u8>>>);

impl Write for Shared {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned()
    }
}

/// The first member is the leader, and the others are its replicas.
pub struct Stage {
    pub members: BTreeMap<String, Member>,
    pub keys: Keys,
    pub etcd: Etcd,
    pub directory: TestDir,
    pub variables: Vec<(String, String)>,
}

impl Stage {
    /// Creates the cluster `test` with these members. Without members, no keys are written.
    pub fn new(names: &[&str]) -> Self {
        let (etcd, directory) = (Etcd::start(), TestDir::new());
        let settings = format!(
            "scope: test\nrestapi: {{auth: 'r:s'}}\netcd3: {{hosts: '127.0.0.1:{}'}}\n",
            etcd.port()
        );
        std::fs::write(directory.path().join("c.yml"), settings).expect("write settings");
        let keys = Keys::new(etcd.port(), "/service/test/");
        let members = names
            .iter()
            .map(|name| ((*name).to_owned(), Member::start()))
            .collect();
        let stage = Self {
            members,
            keys,
            etcd,
            directory,
            variables: Vec::new(),
        };
        if let Some(leader) = names.first() {
            stage.keys.put("leader", leader.as_bytes(), 0);
            stage.put("initialize", json!(7_277_694_203_142_172_922_u64));
            stage.put(
                "config",
                json!({"ttl": 30, "loop_wait": 1, "postgresql": {"parameters": {"max_connections": 50}}}),
            );
        }
        for (place, name) in names.iter().enumerate() {
            stage.member(
                name,
                json!({"role": if place == 0 { "primary" } else { "replica" }}),
            );
        }
        stage
    }

    pub fn put(&self, key: &str, value: Value) {
        self.keys.put(key, value.to_string().as_bytes(), 0);
    }

    /// Writes a member key with the default fields plus `more`.
    pub fn member(&self, name: &str, more: Value) {
        let port = self.members.get(name).map_or(1, |member| member.port);
        let at = 5432
            + self
                .members
                .keys()
                .position(|other| other == name)
                .unwrap_or(self.members.len());
        let mut doc = json!({"conn_url": format!("postgres://127.0.0.1:{at}/postgres"), "state": "running", "timeline": 1,
            "api_url": format!("http://127.0.0.1:{port}/patroni"), "version": "4.1.4"});
        doc.as_object_mut()
            .unwrap()
            .extend(more.as_object().cloned().unwrap_or_default());
        self.put(&format!("members/{name}"), doc);
    }

    pub fn settings(&self) -> PathBuf {
        self.directory.path().join("c.yml")
    }

    /// Runs a command under the binary name `name`, with the fixture's configuration file.
    pub fn run_as(&self, name: &str, arguments: &[&str], input: impl AsRef<[u8]>) -> Output {
        let settings = self.settings();
        let arguments: Vec<_> = ["-c", settings.to_str().unwrap()]
            .into_iter()
            .chain(arguments.iter().copied())
            .collect();
        self.run_bare(name, &arguments, input, |_| false)
    }

    /// Like `run_as`, without the configuration file. Simulates Ctrl-C once `enough` accepts the
    /// output.
    pub fn run_bare(
        &self,
        name: &str,
        arguments: &[&str],
        input: impl AsRef<[u8]>,
        enough: fn(&str) -> bool,
    ) -> Output {
        let (out, err) = (Shared::default(), Shared::default());
        let seen = out.clone();
        let interrupted = async move {
            eventually(PATIENCE, "the command exits", async || {
                enough(&seen.text()).then_some(())
            })
            .await;
        };
        let code = match Arguments::try_parse_from([name].iter().chain(arguments)) {
            Ok(Arguments {
                connection,
                command: Command::Client(command),
            }) => {
                let input = Cursor::new(input.as_ref().to_vec());
                let console = Console::new(input, out.clone(), err.clone(), false);
                let called_as = CalledAs::of(Some(OsStr::new(name)));
                let variables = self.variables.clone();
                client::run(
                    &command,
                    Call {
                        called_as,
                        connection: &connection,
                        variables,
                        console: &console,
                    },
                    interrupted,
                )
            }
            Ok(_) => panic!("{arguments:?} is not a cluster command"),
            Err(e) => {
                let _ = write!(err.clone(), "{e}");
                e.exit_code().try_into().unwrap()
            }
        };
        Output {
            code,
            out: out.text(),
            err: err.text(),
        }
    }

    /// Runs a command under both binary names and asserts that the output is identical. Returns
    /// both exit codes and the output.
    pub fn run(&self, arguments: &[&str], input: &str) -> ((u8, u8), String, String) {
        let [pgherd, patronictl] =
            ["/usr/bin/pgherd", "patronictl"].map(|name| self.run_as(name, arguments, input));
        assert_eq!(
            without_example(&without_stamps(&pgherd.out)),
            without_example(&without_stamps(&patronictl.out)),
            "{arguments:?}"
        );
        assert_eq!(pgherd.err, patronictl.err, "{arguments:?}");
        (
            (pgherd.code, patronictl.code),
            without_stamps(&patronictl.out),
            patronictl.err,
        )
    }
}

/// Removes the example timestamp from a schedule prompt, because the minute may change between two
/// commands.
fn without_example(text: &str) -> String {
    let example = "2026-01-01T00:00";
    let Some((question, rest)) = text.split_once(" take place (e.g. ") else {
        return text.to_owned();
    };
    format!(
        "{question} take place (e.g. {}",
        rest.get(example.len()..).unwrap_or_default()
    )
}

/// Removes message timestamps and tables.
pub fn without_stamps(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.starts_with(['|', '+']));
    lines.map(without_stamp).collect::<Vec<_>>().join("\n")
}

/// Removes `2026-11-21 21:10:12.50136 ` anywhere in the line. It can follow a prompt, because input
/// is not echoed.
fn without_stamp(line: &str) -> String {
    let pattern = "0000-00-00 00:00:00.00000 ";
    let fits = |text: &str| {
        text.chars()
            .zip(pattern.chars())
            .all(|(c, p)| if p == '0' { c.is_ascii_digit() } else { c == p })
    };
    let at = line
        .char_indices()
        .map(|(at, _)| at)
        .find(|at| line.len() - at >= pattern.len() && fits(&line[*at..]));
    at.map_or_else(
        || line.to_owned(),
        |at| format!("{}{}", &line[..at], &line[at + pattern.len()..]),
    )
}
