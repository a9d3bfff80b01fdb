//! The cluster of a walk, and how its operations reach it.

use super::clients::Clients;
use super::diary::Diary;
use super::judge::{Judge, Limits};
use super::operation::Operation;
use super::pace::Pace;
use super::plan::Step;
use super::rest;
use crate::support::*;
use pgherd_testkit::http;
use serde_json::Value;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

/// The bootstrap configuration of every walk. pg_rewind is needed because asynchronous failovers
/// cause divergence.
const BOOTSTRAP_CONFIG: &str = "
    member_slots_ttl: 10
    max_timelines_history: 20
    postgresql:
      use_pg_rewind: true
      parameters: {wal_level: logical}
";

/// Waits for an operation to complete and verifies its response.
pub type Ending = Box<dyn FnOnce(&mut World)>;

pub struct World {
    /// Declared before `cluster`, so that its output precedes the logs.
    pub diary: Diary,
    pub clients: Clients,
    pub judge: Judge,
    pub pace: Pace,
    pub cluster: Cluster,
    /// The cluster was at rest before this operation, and no other operation overlaps it. Only
    /// then is a refusal a failure.
    pub settled: bool,
    /// The last known leader.
    leader: usize,
    /// Selects the member whose configuration the next command uses.
    turn: usize,
    /// The number of failed checks.
    faults: usize,
    /// When the cluster last converged, and etcd's revision at that time.
    rested: (Instant, i64),
    operations_since_rest: u32,
}

impl World {
    /// Starts `nodes` members and waits until they stream. One spare node can be added later.
    pub fn begin(seed: u64, nodes: usize, limits: Limits) -> Self {
        let mut cluster = Cluster::prepare(nodes + 1, options());
        for node in &cluster.nodes {
            let text = fs::read_to_string(node.config()).expect("read the configuration");
            let text = text.replace(
                "\n    postgresql:\n      use_slots: true\n",
                BOOTSTRAP_CONFIG,
            );
            fs::write(node.config(), text).expect("write the configuration");
        }
        cluster.nodes[..nodes]
            .iter_mut()
            .for_each(|node| node.start());
        let leader = cluster.await_complete();
        cluster.nodes[leader].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
        let clients = Clients::start(cluster.nodes.iter().map(|node| node.pg_port).collect());
        let (diary, judge) = (Diary::new(seed), Judge::new(limits));
        let rested = (Instant::now(), cluster.keys().all().0);
        let mut world = Self {
            diary,
            clients,
            judge,
            pace: Pace::start(),
            cluster,
            settled: true,
            leader,
            turn: 0,
            faults: 0,
            rested,
            operations_since_rest: 0,
        };
        rest::check(&mut world);
        world
    }

    /// Runs and checks one step. A failure aborts the walk once the limit of failures is reached.
    pub fn take(&mut self, number: usize, step: Step) {
        self.diary.step(number);
        let Err(fault) = catch_unwind(AssertUnwindSafe(|| self.go(step))) else {
            return;
        };
        self.faults += 1;
        if self.faults >= self.judge.limits.faults {
            resume_unwind(fault);
        }
        self.diary.note("a check failed; continuing");
        self.settled = false;
    }

    fn go(&mut self, step: Step) {
        let first = self.begin_operation(&step.operation);
        match step.meanwhile {
            None => first(self),
            Some((delay, operation)) => {
                self.settled = false;
                std::thread::sleep(delay);
                self.diary.note(format!("({} ms later)", delay.as_millis()));
                let second = self.begin_operation(&operation);
                second(self);
                first(self);
            }
        }
        Judge::after_step(self);
        self.settled = step.rests;
        if step.rests {
            rest::check(self);
        }
    }

    fn begin_operation(&mut self, operation: &Operation) -> Ending {
        self.diary.note(format!("# {operation:?}"));
        self.operations_since_rest += 1;
        operation.begin(self)
    }

    /// Runs the final checks.
    pub fn end(mut self) {
        rest::check(&mut self);
        assert_eq!(self.faults, 0, "the walk found faults");
        self.judge.print();
    }

    /// The current members.
    pub fn members(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len())
            .filter(|node| self.cluster.nodes[*node].agent_pid().is_some())
            .collect()
    }
    /// The current or last known leader.
    pub fn leader(&mut self) -> usize {
        self.leader = self.cluster.primary().unwrap_or(self.leader);
        self.leader
    }
    /// Maps a plan's index to a current replica.
    pub fn replica(&mut self, number: usize) -> usize {
        let leader = self.leader();
        let others: Vec<usize> = self
            .members()
            .into_iter()
            .filter(|node| *node != leader)
            .collect();
        others[number % others.len()]
    }
    pub fn name(&self, node: usize) -> String {
        self.cluster.nodes[node].name.clone()
    }

    /// Records that the walk itself has prevented any leader from `since` until now.
    pub fn no_member_is_eligible(&mut self, since: Instant) {
        self.judge.excuse(since, Instant::now());
    }
    /// Call before this node fails. If it is the leader without synchronous replication, its latest
    /// rows may be lost.
    pub fn may_lose_rows_of(&mut self, node: usize) {
        let sync = self
            .cluster
            .keys()
            .get("sync")
            .map(|key| key.json())
            .unwrap_or_default();
        let is_synchronous = sync["leader"] == self.name(node).as_str();
        self.judge.may_lose_the_end |= node == self.leader() && !is_synchronous;
    }
    /// Waits until an operation scheduled at this `lead::at` timestamp has had time to start.
    pub fn await_time(&self, time: &str) {
        let due: jiff::Timestamp = time.parse().expect("a time");
        let left =
            (due + jiff::SignedDuration::from_secs(1)).duration_since(jiff::Timestamp::now());
        std::thread::sleep(left.try_into().unwrap_or_default());
    }

    /// The etcd writes per second and member since the cluster last converged. An operation causes
    /// a burst of writes however short it is, so each counts as at least five seconds.
    pub fn writes_since_last_rest(&mut self, revision: i64) -> f64 {
        let (since, before) = std::mem::replace(&mut self.rested, (Instant::now(), revision));
        let operations = std::mem::take(&mut self.operations_since_rest).max(2);
        (revision - before) as f64
            / since
                .elapsed()
                .as_secs_f64()
                .max(5.0 * f64::from(operations))
            / self.members().len() as f64
    }

    /// Polls until the check succeeds, and fails after `limit`.
    pub fn within<T>(
        &mut self,
        limit: Duration,
        what: &str,
        mut poll: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> T {
        let begun = Instant::now();
        loop {
            match poll(self) {
                Ok(found) => return found,
                Err(cause) => {
                    let waited = self.pace.idle_time(begun, Instant::now());
                    assert!(waited < limit, "not within {limit:?}: {what}: {cause}");
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Starts a CLI command, rotating through the members' configurations.
    pub fn pgherd(&mut self, arguments: &[&str]) -> Running {
        let members = self.members();
        self.turn += 1;
        let node = &self.cluster.nodes[members[self.turn % members.len()]];
        let line = format!("{}$ pgherd {}", node.name, arguments.join(" "));
        let mut command = node.command();
        command.args(arguments).arg("-c").arg(node.config());
        self.begin_command(line, move || {
            let output = command.output().expect("run pgherd");
            let text = [output.stdout, output.stderr].concat();
            Response {
                done: output.status.success(),
                text: String::from_utf8_lossy(&text).into_owned(),
            }
        })
    }

    /// Starts a request to a member's REST API.
    pub fn request(
        &mut self,
        node: usize,
        method: &'static str,
        path: &'static str,
        body: &Value,
    ) -> Running {
        let node = &self.cluster.nodes[node];
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let line = format!("$ curl -X {method} {}:8008{path} -d '{body}'", node.name);
        let port = node.rest_port;
        self.begin_command(line, move || {
            match http::request(port, method, path, &body, PATIENCE) {
                Some(response) => {
                    let text = format!(
                        "{} {}",
                        response.status,
                        String::from_utf8_lossy(&response.body)
                    );
                    Response {
                        done: response.status < 300,
                        text,
                    }
                }
                None => Response {
                    done: false,
                    text: "no response".to_owned(),
                },
            }
        })
    }

    fn begin_command(
        &mut self,
        line: String,
        work: impl FnOnce() -> Response + Send + 'static,
    ) -> Running {
        self.diary.note(&line);
        Running {
            line,
            thread: std::thread::spawn(work),
        }
    }
}

/// `make walk` keeps the logs of a walk that failed.
impl Drop for World {
    fn drop(&mut self) {
        let Some(place) = std::env::var_os("PGHERD_WALK_LOGS").filter(|_| std::thread::panicking())
        else {
            return;
        };
        for node in &self.cluster.nodes {
            let place = Path::new(&place).join(&node.name);
            let server = node.directory().join("data.pgherd/postgres.log");
            let _ = fs::create_dir_all(&place);
            for log in [node.log_path(), server] {
                let _ = fs::copy(&log, place.join(log.file_name().unwrap_or_default()));
            }
        }
        eprintln!("--- the logs are in {}", Path::new(&place).display());
    }
}

/// A running command.
pub struct Running {
    line: String,
    thread: JoinHandle<Response>,
}

impl Running {
    /// Waits for the command to complete.
    pub fn end(self, world: &mut World) -> Response {
        let response = self.thread.join().expect("a command");
        let outcome = if response.done { "done" } else { "not done" };
        world
            .diary
            .note(format!("  {outcome}: {}", response.shown()));
        assert!(
            response.done || !world.settled,
            "refused in an idle cluster: {}: {}",
            self.line,
            response.text
        );
        response
    }
}

/// The result of a command.
pub struct Response {
    /// The command reported success or was scheduled.
    pub done: bool,
    /// The command's complete output.
    pub text: String,
}

impl Response {
    /// The output without tables.
    fn shown(&self) -> String {
        let lines = self
            .text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with(['|', '+']));
        lines.collect::<Vec<_>>().join(" / ")
    }
}
