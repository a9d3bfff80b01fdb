//! The agent's side of the connection. Sends every deadline to the guard and records its
//! acknowledgement. This code runs on the fence thread and must not block: the socket is
//! non-blocking, and a short-lived thread finds or starts the guard, which may require disk access.

use crate::message::{LEN, Request, Response, StandInOrder, read_response, request};
use crate::post::Post;
use crate::stand_in::StandInConfigFile;
use crate::{log_file, place, socket};
use pgherd_clock::{Waker, boottime};
use pgherd_postmaster::GuardedUntil;
use pgherd_process::PidFd;
use pgherd_types::{Error, FenceOrder, Instant, Result, ResultExt, bail, err};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::sockopt::socket_peercred;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::process::Signal;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A guard that does not respond within this time is disconnected. It may recover later.
const GUARD_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between attempts to find or start a guard.
const GUARD_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(5);
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A guard is killed after this many consecutive timeouts, because it could resume later and
/// enforce a stale deadline.
const TIMEOUTS_MAX: u32 = 4;

#[derive(Clone, Debug)]
pub struct GuardProgram {
    pub program: PathBuf,
    pub post: Post,
}

pub struct Link {
    program: GuardProgram,
    waker: Waker,
    guarded: GuardedUntil,
    stand_in_config: StandInConfigFile,
    connection: Option<Connection>,
    search: Arc<Mutex<Search>>,
    /// A guard that has been started but is not listening yet. While a disk hangs it can neither
    /// proceed nor exit, and a second guard would block in the same way. Only the search thread
    /// takes this lock.
    starting: Arc<Mutex<Option<Child>>>,
    try_at: Instant,
    timeouts: u32,
    is_unavailable: bool,
}

struct Connection {
    socket: OwnedFd,
    guard: i32,
    number: u64,
    last_request: Option<Request>,
    /// The stand-in configuration that was last sent.
    stand_in_config: Option<Arc<OwnedFd>>,
    /// When the oldest unacknowledged request was sent.
    pending_since: Option<Instant>,
    known: bool,
}

enum Search {
    Idle,
    Running,
    Finished(Result<OwnedFd>),
}

impl Link {
    /// `waker` wakes the fence thread when a guard has been found. `guarded` publishes whether the
    /// guard is armed.
    pub fn new(
        program: GuardProgram,
        waker: Waker,
        guarded: GuardedUntil,
        stand_in_config: StandInConfigFile,
    ) -> Self {
        let search = Arc::new(Mutex::new(Search::Idle));
        let (connection, try_at) = (None, Instant::default());
        Self {
            program,
            waker,
            guarded,
            stand_in_config,
            connection,
            search,
            starting: Arc::default(),
            try_at,
            timeouts: 0,
            is_unavailable: false,
        }
    }

    /// The socket, which the fence thread must include in its poll set.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.connection.as_ref().map(|c| c.socket.as_fd())
    }

    /// True from a failure until a guard has acknowledged an order.
    pub fn is_unavailable(&self) -> bool {
        self.is_unavailable
    }

    /// Ensures that the guard receives this order. Returns the time of the next call.
    pub fn tend(&mut self, order: FenceOrder, stand_in: StandInOrder) -> Option<Instant> {
        self.find();
        self.receive_responses();
        self.send_request(Request::Order(order, stand_in));
        self.tend_again_at()
    }

    /// Terminates the guard at shutdown. Returns true once the guard has exited.
    pub fn dismiss(&mut self) -> bool {
        self.take_found();
        self.receive_responses();
        let disarmed = Request::Order(FenceOrder::Disarmed, StandInOrder::Off);
        if self
            .connection
            .as_ref()
            .is_some_and(|c| c.last_request != Some(Request::Quit))
        {
            self.send_request(disarmed);
            self.send_request(Request::Quit);
        }
        self.connection.is_none() && !matches!(*self.lock(), Search::Running)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Search> {
        self.search.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time of the next call of `tend`, unless an event occurs earlier.
    pub fn tend_again_at(&self) -> Option<Instant> {
        match &self.connection {
            Some(connection) => connection
                .pending_since
                .map(|since| since + GUARD_RESPONSE_TIMEOUT),
            None if matches!(*self.lock(), Search::Running) => None,
            None => Some(self.try_at),
        }
    }

    fn find(&mut self) {
        self.take_found();
        let now = boottime();
        if self.connection.is_some() || now < self.try_at || matches!(*self.lock(), Search::Running)
        {
            return;
        }
        self.try_at = now + GUARD_RETRY_INTERVAL;
        *self.lock() = Search::Running;
        let (program, search, waker) = (
            self.program.clone(),
            self.search.clone(),
            self.waker.clone(),
        );
        let starting = self.starting.clone();
        let work = move || {
            let mut starting = starting.lock().unwrap_or_else(PoisonError::into_inner);
            let found = find_or_start(&program, &mut starting);
            *search.lock().unwrap_or_else(PoisonError::into_inner) = Search::Finished(found);
            waker.wake();
        };
        if let Err(e) = std::thread::Builder::new()
            .name("guard-start".to_owned())
            .stack_size(256 << 10)
            .spawn(work)
        {
            *self.lock() = Search::Idle;
            self.log_unavailable(&err!("could not start a thread", source = e));
        }
    }

    fn take_found(&mut self) {
        let mut search = self.lock();
        if !matches!(*search, Search::Finished(_)) {
            return;
        }
        let found = std::mem::replace(&mut *search, Search::Idle);
        drop(search);
        match found {
            Search::Finished(Ok(socket)) => {
                let guard =
                    socket_peercred(&socket).map_or(0, |peer| peer.pid.as_raw_nonzero().get());
                let connection = Connection {
                    socket,
                    guard,
                    number: 0,
                    last_request: None,
                    stand_in_config: None,
                    pending_since: None,
                    known: false,
                };
                self.connection = Some(connection);
            }
            Search::Finished(Err(cause)) => self.log_unavailable(&cause),
            Search::Idle | Search::Running => {}
        }
    }

    fn send_request(&mut self, wanted: Request) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        let sent_config = connection.stand_in_config.as_ref().map(Arc::as_ptr);
        let new_config = self
            .stand_in_config
            .current()
            .filter(|file| Some(Arc::as_ptr(file)) != sent_config);
        if connection.last_request == Some(wanted) && new_config.is_none() {
            return;
        }
        if let Request::Order(order, _) = wanted {
            self.guarded.limit(deadline(order));
        }
        connection.number += 1;
        connection.last_request = Some(wanted);
        connection.pending_since = Some(connection.pending_since.unwrap_or_else(boottime));
        let message = request(connection.number, wanted);
        let send_plain = || send(&connection.socket, &message, SendFlags::NOSIGNAL);
        let sent = match new_config {
            // The kernel limits the files in transit, and the deadline must arrive regardless.
            Some(file) => {
                let file = connection.stand_in_config.insert(file);
                socket::send_with_file(&connection.socket, &message, file).or_else(|_| send_plain())
            }
            None => send_plain(),
        };
        match sent {
            Ok(_) => {}
            Err(Errno::AGAIN) => self.disconnect("its message queue is full"),
            Err(_) => self.disconnect("connection closed"),
        }
    }

    fn receive_responses(&mut self) {
        let mut bytes = [0; LEN + 1];
        while let Some(connection) = &mut self.connection {
            match recv(&connection.socket, &mut bytes, RecvFlags::empty()) {
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Err(_) | Ok((0, _)) => return self.disconnect("connection closed"),
                Ok((len, _)) => match read_response(&bytes[..len]) {
                    Some((number, Response::Accepted)) if number == connection.number => {
                        self.on_accepted()
                    }
                    // The guard is alive, but has not acknowledged the latest order yet.
                    Some((_, Response::Accepted)) => connection.pending_since = Some(boottime()),
                    Some((_, Response::Refused)) => {
                        return self.disconnect("exit request rejected");
                    }
                    None => return self.disconnect("invalid response"),
                },
            }
        }
        let overdue = |c: &Connection| {
            c.pending_since
                .is_some_and(|since| boottime() >= since + GUARD_RESPONSE_TIMEOUT)
        };
        if self.connection.as_ref().is_some_and(overdue) {
            self.on_timeout();
        }
    }

    fn on_accepted(&mut self) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        connection.pending_since = None;
        if let Some(Request::Order(order, _)) = connection.last_request {
            self.guarded.set(deadline(order));
        }
        if !std::mem::replace(&mut connection.known, true) {
            log::info!("the guard process is ready (pid {})", connection.guard);
            let state_dir = self.program.post.state_dir.clone();
            let thread = std::thread::Builder::new()
                .name("guard-others".to_owned())
                .stack_size(256 << 10);
            let _ = thread.spawn(move || place::replace_others(&state_dir));
        }
        (self.timeouts, self.is_unavailable) = (0, false);
    }

    fn on_timeout(&mut self) {
        self.timeouts += 1;
        let guard = self.connection.as_ref().map_or(0, |c| c.guard);
        if self.timeouts >= TIMEOUTS_MAX
            && PidFd::open(guard).is_ok_and(|fd| fd.signal(Signal::KILL).is_ok())
        {
            log::error!("killed the unresponsive guard process (pid {guard}); starting a new one");
            self.timeouts = 0;
        }
        self.disconnect("no response");
    }

    fn disconnect(&mut self, cause: &str) {
        let leaving = self
            .connection
            .as_ref()
            .is_some_and(|c| c.last_request == Some(Request::Quit));
        let guard = self.connection.take().map_or(0, |c| c.guard);
        self.guarded.set(None);
        if leaving {
            return log::debug!("the guard process (pid {guard}) has exited");
        }
        self.log_unavailable(&err!("lost the connection to pid {guard}: {cause}"));
    }

    fn log_unavailable(&mut self, cause: &Error) {
        if !std::mem::replace(&mut self.is_unavailable, true) {
            log::error!(
                "the guard process is unavailable ({cause}); retrying, and this node cannot be \
                 promoted in the meantime"
            );
        }
    }
}

fn deadline(order: FenceOrder) -> Option<Instant> {
    match order {
        FenceOrder::Disarmed => None,
        FenceOrder::Armed { stop_at, .. } => Some(stop_at),
    }
}

fn find_or_start(program: &GuardProgram, starting: &mut Option<Child>) -> Result<OwnedFd> {
    let state_dir = &program.post.state_dir;
    let mut child = match starting.take() {
        Some(child) => child,
        None => match place::connected(state_dir) {
            Ok(socket) => return Ok(socket),
            Err(_) => spawn(program)
                .with_context(|| format!("could not start {}", program.program.display()))?,
        },
    };
    let start_deadline = boottime() + START_TIMEOUT;
    let socket = loop {
        match place::connected(state_dir) {
            Ok(socket) => break socket,
            Err(e) if boottime() >= start_deadline => {
                *starting = Some(child);
                bail!("could not connect to the new process: {e}");
            }
            Err(_) => {}
        }
        if let Ok(Some(status)) = child.try_wait() {
            bail!(
                "the new process failed to start ({status}): {}",
                log_file::last_line(&place::log_path(state_dir))
            );
        }
        std::thread::sleep(START_POLL_INTERVAL);
    };
    // Reap the guard when it exits. If the thread cannot be started, the zombie is harmless.
    let _ = std::thread::Builder::new()
        .name("guard-reaper".to_owned())
        .stack_size(64 << 10)
        .spawn(move || drop(child.wait()));
    Ok(socket)
}

/// The guard inherits neither the environment, which may contain passwords, nor open files. It does
/// inherit the agent's capabilities for removing virtual IP addresses.
fn spawn(program: &GuardProgram) -> std::io::Result<Child> {
    pgherd_virtual_ip::pass_to_children();
    let mut command = Command::new(&program.program);
    command.arg0("pgherd").args(program.post.arguments());
    command
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn()
}
