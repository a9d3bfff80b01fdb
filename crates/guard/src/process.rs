//! The guard process, which has no async runtime and no configuration. The main thread enforces the
//! deadline and performs no disk I/O after startup. Separate threads write the log, read the data
//! directory and remove addresses. PostgreSQL is stopped in time even if one of them hangs or
//! cannot be started.

use crate::addresses::{self, Addresses};
use crate::log_file::Log;
use crate::message::{LEN, Request, Response, read_request, response};
use crate::post::Post;
use crate::stand_in::Supervisor;
use crate::watch::{Step, Watch};
use crate::{place, socket};
use pgherd_clock::{Alarm, boottime};
use pgherd_postmaster::Fencer;
use pgherd_types::{FenceOrder, Result, ResultExt};
use pgherd_virtual_ip::ADDRESS_REMOVAL_DELAY;
use rustix::io::Errno;
use rustix::net::{SendFlags, SocketFlags, accept_with, send};
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

const KILL_TIMEOUT: Duration = Duration::from_millis(200);
/// The polling interval if the timer fails.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Only one agent is connected at a time. Others are old connections that are not closed yet.
const CONNECTIONS_MAX: usize = 8;

/// Runs until the agent requests an exit, or until the idle timeout expires with no deadline set
/// and no agent connected.
pub fn run(post: &Post) -> Result<()> {
    let log = Log::start(place::log_path(&post.state_dir));
    let ended = Guard::start(post, &log).map(|mut guard| {
        guard.watch();
        guard.watch.order()
    });
    match &ended {
        Ok(order) => {
            // A guard that exits while armed has been replaced, or has removed the addresses.
            if *order == FenceOrder::Disarmed {
                addresses::remove_when_primary_stops(post, &log);
            }
            log.record("exiting: PostgreSQL no longer needs to be fenced");
        }
        Err(cause) => log.record(&format!("exiting: {cause}")),
    }
    log.close();
    ended.map(drop)
}

struct Guard<'a> {
    watch: Watch,
    fencer: Fencer,
    addresses: Addresses,
    stand_in: Supervisor,
    post: &'a Post,
    listener: OwnedFd,
    agents: Vec<OwnedFd>,
    alarm: Alarm,
    log: &'a Log,
    socket: PathBuf,
    quit: bool,
    _lock: File,
}

impl<'a> Guard<'a> {
    fn start(post: &'a Post, log: &'a Log) -> Result<Self> {
        // Start a new session, so that signals to the agent's terminal or process group do not
        // reach the guard. This fails only if the process is already a session leader.
        let _ = rustix::process::setsid();
        let _ = std::fs::write("/proc/self/comm", "pgherd-guard");
        std::env::set_current_dir("/").context("could not change the working directory")?;
        let lock = place::lock(&post.state_dir)?;
        let listener = place::listening(&post.state_dir)?;
        let (alarm, _) = Alarm::new().context("could not create a timer")?;
        let guard = Self {
            watch: Watch::default(),
            fencer: Fencer::new(&post.data_dir),
            addresses: Addresses::new(post.state_dir.clone()),
            stand_in: Supervisor::default(),
            post,
            listener,
            agents: Vec::new(),
            alarm,
            log,
            socket: place::socket_path(&post.state_dir),
            quit: false,
            _lock: lock,
        };
        guard.record("ready");
        Ok(guard)
    }

    fn watch(&mut self) {
        loop {
            // Messages come first: if the guard was suspended beyond its deadline, a later deadline
            // may have arrived in the meantime.
            self.listen();
            self.addresses.lines().for_each(|line| self.record(&line));
            let now = boottime();
            let step = if self.quit {
                Step::End
            } else {
                self.watch.step(now, !self.agents.is_empty())
            };
            match step {
                Step::Wait(until) => {
                    let others: Vec<_> = std::iter::once(&self.listener)
                        .chain(&self.agents)
                        .map(AsFd::as_fd)
                        .collect();
                    if self.alarm.wait_also(until, &others).is_err() {
                        // The kernel is out of memory. Enforce the deadline by polling.
                        std::thread::sleep(CLOCK_POLL_INTERVAL);
                    }
                }
                Step::Stop => {
                    self.stand_in.stop();
                    if self.fencer.stop_immediate() {
                        self.record(
                            "the leader lock was lost or is about to expire: stopped PostgreSQL immediately",
                        );
                    }
                    self.addresses.remove_after(ADDRESS_REMOVAL_DELAY);
                }
                Step::Kill => self.kill(),
                Step::End => {
                    let _ = std::fs::remove_file(&self.socket);
                    return;
                }
            }
        }
    }

    fn kill(&mut self) {
        self.stand_in.stop();
        let any_alive = self.fencer.anything_alive();
        if any_alive {
            match self.fencer.kill_all(KILL_TIMEOUT) {
                Ok(()) => {
                    self.record("the leader lock was lost or is about to expire: killed PostgreSQL")
                }
                Err(e) => self.record(&format!(
                    "PostgreSQL processes {:?} are still running after SIGKILL; retrying",
                    e.0
                )),
            }
        }
        self.watch.killed(boottime(), any_alive);
        // Repeated on every kill, because a frozen agent may resume and add the addresses again.
        self.addresses.remove_after(Duration::ZERO);
    }

    /// Handles all messages in order. The last message of a dead agent is processed before the
    /// messages of its successor.
    fn listen(&mut self) {
        self.read_all();
        while let Ok(agent) =
            accept_with(&self.listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)
        {
            self.record("pgherd is connected");
            self.addresses.agent_connected();
            if self.agents.len() >= CONNECTIONS_MAX {
                self.agents.remove(0);
            }
            self.agents.push(agent);
            self.read_all();
        }
    }

    fn read_all(&mut self) {
        let before = self.agents.len();
        let mut agents = std::mem::take(&mut self.agents);
        agents.retain(|agent| self.read(agent));
        self.agents = agents;
        if before > 0 && self.agents.is_empty() {
            match self.watch.order() {
                FenceOrder::Disarmed => self.record("pgherd has disconnected"),
                FenceOrder::Armed { stop_at, .. } => {
                    let left_ms = boottime().until(stop_at).as_millis();
                    self.record(&format!(
                        "pgherd has disconnected; PostgreSQL may run for {left_ms} ms"
                    ));
                    self.stand_in.start(self.post, boottime(), self.log);
                    self.addresses
                        .agent_disconnected(self.post.data_dir.clone());
                }
            }
        }
    }

    /// Returns false if the connection is closed. An agent that has died causes `CONNRESET` and
    /// `PIPE` while its last messages are still queued, and those must be handled.
    fn read(&mut self, agent: &OwnedFd) -> bool {
        let mut bytes = [0; LEN + 1];
        loop {
            let (len, file) = match socket::receive(agent, &mut bytes) {
                Err(Errno::AGAIN) => return true,
                Err(Errno::INTR | Errno::CONNRESET) => continue,
                Err(_) | Ok((0, _)) => return false,
                Ok(received) => received,
            };
            let Some((number, request)) = read_request(&bytes[..len]) else {
                self.record("received an unknown message, possibly from another version of pgherd");
                return false;
            };
            if let Some(config) = file {
                self.stand_in.configure(config);
            }
            let reply = response(number, self.handle(request));
            match send(agent, &reply, SendFlags::NOSIGNAL) {
                Ok(_) | Err(Errno::PIPE | Errno::CONNRESET) => {}
                Err(_) => return false,
            }
        }
    }

    fn handle(&mut self, request: Request) -> Response {
        match request {
            Request::Order(order, stand_in) => {
                self.log_transition(order);
                self.watch.take(order);
                self.stand_in.take(order, stand_in);
                if order != FenceOrder::Disarmed {
                    self.fencer.prepare();
                }
                Response::Accepted
            }
            Request::Quit if self.watch.order() != FenceOrder::Disarmed => Response::Refused,
            Request::Quit | Request::Replaced => {
                self.quit = true;
                Response::Accepted
            }
        }
    }

    /// Logs when the guard is armed or disarmed, but not every new deadline.
    fn log_transition(&self, order: FenceOrder) {
        match (self.watch.order(), order) {
            (FenceOrder::Disarmed, FenceOrder::Armed { .. }) => self.record("armed"),
            (FenceOrder::Armed { .. }, FenceOrder::Disarmed) => self.record("disarmed"),
            _ => {}
        }
    }

    fn record(&self, what: &str) {
        self.log.record(what);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{StandInOrder, read_response, request};
    use pgherd_process::PidFd;
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use rustix::net::{RecvFlags, recv};
    use std::ffi::{OsStr, OsString};
    use std::path::Path;
    use std::process::{Child, Command};
    use std::sync::{Mutex, PoisonError};

    /// Serializes the tests: between fork and exec, a child process shares the open files of this
    /// process, including a guard's lock.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

    #[test]
    fn only_the_guard_command_line_is_recognized() {
        let wanted = |words: &[&OsStr]| Post::wanted(words.iter().map(OsString::from));
        let post = Post {
            data_dir: "/data".into(),
            state_dir: "/state".into(),
        };
        let whole = [&[OsStr::new("pgherd")][..], &post.arguments()].concat();
        assert_eq!(wanted(&whole).as_ref(), Some(&post));
        assert_eq!(wanted(&whole[..5]), None);
        assert_eq!(
            wanted(&["pgherd", "run", "/etc/pgherd/pgherd.yml"].map(OsStr::new)),
            None
        );
    }

    fn exchange(agent: &OwnedFd, number: u64, what: Request) -> Option<Response> {
        send(agent, &request(number, what), SendFlags::NOSIGNAL).unwrap();
        let (alarm, _waker) = Alarm::new().unwrap();
        alarm
            .wait_also(Some(boottime() + Duration::from_secs(30)), &[agent.as_fd()])
            .unwrap();
        let mut bytes = [0; LEN];
        recv(agent, &mut bytes, RecvFlags::empty()).unwrap();
        read_response(&bytes)
            .filter(|(received, _)| *received == number)
            .map(|(_, response)| response)
    }

    fn connected(state_dir: &Path) -> OwnedFd {
        let give_up_at = boottime() + Duration::from_secs(30);
        loop {
            match place::connected(state_dir) {
                Ok(agent) => return agent,
                Err(e) => assert!(boottime() < give_up_at, "{e}"),
            }
            std::thread::yield_now();
        }
    }

    /// Opening a FIFO with no peer blocks forever, like I/O on a hung disk.
    fn hang(file: &Path) {
        mknodat(CWD, file, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    }

    /// Starts a process that the guard takes for PostgreSQL, based on its binary name and its
    /// working directory.
    fn spawn_fake_postgres(data_dir: &Path) -> Child {
        let program = data_dir.join("postgres");
        std::fs::copy("/bin/sleep", &program).unwrap();
        let mut server = Command::new(program);
        server.arg("3600").current_dir(data_dir).spawn().unwrap()
    }

    #[test]
    fn the_deadline_is_enforced_when_every_file_hangs() {
        let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let temporary = tempfile::tempdir().unwrap();
        let data_dir = temporary.path().join("data");
        let state = data_dir.with_extension("pgherd");
        std::fs::create_dir(&data_dir).unwrap();
        std::fs::create_dir(&state).unwrap();
        let mut server = spawn_fake_postgres(&data_dir);
        hang(&data_dir.join("postmaster.pid"));
        hang(&place::log_path(&state));
        hang(&state.join("virtual-ip"));
        let post = Post {
            data_dir: data_dir.clone(),
            state_dir: state.clone(),
        };
        let guard = std::thread::spawn(move || run(&post));
        let agent = connected(&state);
        let now = boottime();
        let armed = Request::Order(
            FenceOrder::Armed {
                lease: pgherd_types::LeaseId::new(1),
                stop_at: now + Duration::from_millis(10),
                kill_at: now + Duration::from_millis(20),
            },
            StandInOrder::Off,
        );
        assert_eq!(exchange(&agent, 1, armed), Some(Response::Accepted));
        let process = PidFd::open(i32::try_from(server.id()).unwrap()).unwrap();
        let ended = process.wait(Duration::from_secs(30));
        let _ = server.kill();
        server.wait().unwrap();
        assert!(ended, "PostgreSQL outlives its deadline");
        assert_eq!(
            exchange(&agent, 0, Request::Replaced),
            Some(Response::Accepted)
        );
        assert_eq!(guard.join().unwrap(), Ok(()));
    }

    #[test]
    fn every_message_of_a_dead_agent_is_handled() {
        let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let temporary = tempfile::tempdir().unwrap();
        let state = temporary.path().to_owned();
        let post = Post {
            data_dir: state.join("data"),
            state_dir: state.clone(),
        };
        let log = Log::start(place::log_path(&state));
        let mut guard = Guard::start(&post, &log).unwrap();
        let armed = |ms| FenceOrder::Armed {
            lease: pgherd_types::LeaseId::new(1),
            stop_at: pgherd_types::Instant::from_millis(ms),
            kill_at: pgherd_types::Instant::from_millis(ms),
        };
        let agent = connected(&state);
        for number in 1..=3 {
            let message = request(number, Request::Order(armed(number), StandInOrder::Off));
            send(&agent, &message, SendFlags::NOSIGNAL).unwrap();
            // The first response stays unread, which resets the connection when the agent dies.
            if number == 1 {
                guard.listen();
            }
        }
        drop(agent);
        guard.listen();
        assert_eq!(guard.watch.order(), armed(3));
        drop(guard);
        log.close();
    }

    #[test]
    fn the_guard_is_exclusive_and_exits_only_when_disarmed_or_replaced() {
        let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let temporary = tempfile::tempdir().unwrap();
        let data_dir = temporary.path().join("x".repeat(120));
        let state = data_dir.with_extension("pgherd");
        std::fs::create_dir(&state).unwrap();
        let post = Post {
            data_dir,
            state_dir: state.clone(),
        };
        let far = boottime() + Duration::from_secs(3600);
        let armed = Request::Order(
            FenceOrder::Armed {
                lease: pgherd_types::LeaseId::new(1),
                stop_at: far,
                kill_at: far,
            },
            StandInOrder::Off,
        );
        for last in [Request::Quit, Request::Replaced] {
            let its = post.clone();
            let guard = std::thread::spawn(move || run(&its));
            let agent = connected(&state);
            assert_eq!(exchange(&agent, 1, armed), Some(Response::Accepted));
            assert_eq!(exchange(&agent, 2, Request::Quit), Some(Response::Refused));
            assert_eq!(
                place::holder(&state),
                i32::try_from(std::process::id()).ok()
            );
            assert!(
                run(&post)
                    .unwrap_err()
                    .to_string()
                    .contains("another guard")
            );
            let number = if last == Request::Quit {
                assert_eq!(
                    exchange(
                        &agent,
                        3,
                        Request::Order(FenceOrder::Disarmed, StandInOrder::Off)
                    ),
                    Some(Response::Accepted)
                );
                4
            } else {
                0
            };
            assert_eq!(exchange(&agent, number, last), Some(Response::Accepted));
            assert_eq!(guard.join().unwrap(), Ok(()));
            assert!(!place::socket_path(&state).exists());
            assert_eq!(place::holder(&state), None);
        }
    }
}
