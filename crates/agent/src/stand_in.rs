//! The stand-in process, which the guard starts when the agent of a primary has died. It responds
//! to the primary's health checks, so that load balancers keep routing to a healthy PostgreSQL
//! until the fence deadline (`crates/guard/src/stand_in.rs`).

use actix::Actor;
use futures_util::StreamExt;
use futures_util::future::{OptionFuture, ready};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use pgherd_api::headers::{AllHeaders, ExtraHeaders, ServerTokens};
use pgherd_clock::{boottime, left_until, sleep_until};
use pgherd_guard::StandIn;
use pgherd_postgres::server_responds;
use pgherd_postmaster::{PidFileStatus, Postmaster, find_postmaster};
use pgherd_process::PidFd;
use pgherd_tls::ServerMaterial;
use pgherd_types::{Error, Instant, Result};
use pgherd_web::{ApiOptions, ApiServer, ListenerTls, StandInState, StopServing};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Less than the time after which the standbys suspect an unresponsive leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The standbys' probes take this long, however low `early_failover_timeout` is.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(1500);
const CONNECTIONS_MAX: usize = 256;

/// Written by the agent. The guard, and with it the stand-in, may be of another release, so fields
/// can be added with a default but not renamed.
#[derive(Serialize, Deserialize)]
pub struct Config {
    pub host: String,
    pub port: u16,
    pub tls: Option<ServerMaterial>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub also_plain: bool,
    pub tags: Vec<(String, String)>,
    pub http_headers: Vec<(String, String)>,
    pub https_headers: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<Voters>,
}

/// The standbys that can replace this primary before its lease expires. They do so only if they cannot
/// reach it for longer than [`CONTACT_TIMEOUT`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// The hosts and ports of their PostgreSQL servers.
    pub addresses: Vec<(String, u16)>,
    /// Without this many of them, the others cannot elect a successor.
    pub needed: usize,
}

impl Voters {
    async fn are_reachable(&self) -> bool {
        let connect =
            async |(host, port): &(String, u16)| TcpStream::connect((host.as_str(), *port)).await;
        let attempts = FuturesUnordered::from_iter(self.addresses.iter().map(connect));
        let connected = attempts.filter(|it| ready(it.is_ok()));
        connected.take(self.needed).count().await == self.needed
    }

    /// Returns once this primary may have been replaced. Until then, extends `valid_until`.
    async fn watch(&self, data_dir: &Path, valid_until: &Mutex<Instant>) {
        loop {
            let (began_at, deadline) = (boottime(), *valid_until.lock());
            let probe = async { self.are_reachable().await && server_responds(data_dir).await };
            let has_contact = timeout(left_until(deadline), probe).await == Ok(true);
            // The host may have been suspended.
            if boottime() >= deadline {
                return;
            }
            if has_contact {
                *valid_until.lock() = began_at + CONTACT_TIMEOUT;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }
}

impl Config {
    fn api_options(&self) -> Result<ApiOptions> {
        let headers = |pairs| ExtraHeaders::new(pairs, ServerTokens::Original);
        let tls = self.tls.as_ref().map(ListenerTls::new).transpose();
        Ok(ApiOptions {
            host: self.host.clone(),
            port: self.port,
            tls: tls?,
            also_plain: self.also_plain,
            headers: AllHeaders {
                every: headers(&self.http_headers)?,
                encrypted: headers(&self.https_headers)?,
            },
            max_connections: CONNECTIONS_MAX,
            stop_timeout_s: 0,
            ..ApiOptions::default()
        })
    }
}

pub fn run(stand_in: &StandIn) {
    stand_in.run(|config, log| {
        let served = actix::System::new().block_on(serve(stand_in, config, log));
        served.map_or_else(|error| error.to_string(), str::to_owned)
    });
}

/// Returns why the stand-in is no longer needed.
async fn serve(stand_in: &StandIn, config: &[u8], log: &dyn Fn(&str)) -> Result<&'static str> {
    // The parser's message could quote a secret.
    let config: Config = serde_json::from_slice(config)
        .map_err(|_| "could not parse the configuration from the agent".to_owned())?;
    let options = config.api_options()?;
    let (data_dir, until) = (stand_in.data_dir.clone(), stand_in.until);
    let postmaster = running_primary(&data_dir);
    let Some(process) = postmaster.and_then(|it| PidFd::of(it.pid, it.start_ticks)) else {
        return Ok("PostgreSQL is not running as a primary");
    };
    let valid_until = Arc::new(Mutex::new(match config.voters {
        Some(_) => boottime() + CONTACT_TIMEOUT,
        None => until,
    }));
    let limit = valid_until.clone();
    let state = StandInState {
        tags: config.tags,
        is_primary: Arc::new(move || {
            running_primary(&data_dir) == postmaster && boottime() < until.min(*limit.lock())
        }),
    };
    let watch = config
        .voters
        .as_ref()
        .map(|it| it.watch(&stand_in.data_dir, &valid_until));
    tokio::select! {
        Some(()) = OptionFuture::from(watch) => Ok("the standbys may have replaced this primary"),
        () = sleep_until(until) => Ok("the deadline has passed"),
        _ = process.exited() => Ok("the postmaster has exited"),
        error = listen_while_responsive(stand_in, &options, &state, log) => Err(Error::from(error)),
    }
}

/// The postmaster, unless it is a standby or is starting or shutting down.
fn running_primary(data_dir: &Path) -> Option<Postmaster> {
    let is_primary = matches!(data_dir.join("standby.signal").try_exists(), Ok(false));
    find_postmaster(data_dir).filter(|it| is_primary && it.status == PidFileStatus::Ready)
}

/// Closes the port while PostgreSQL is unresponsive. An agent of an older release takes any HTTP
/// response as a sign of life, and would not start an early failover.
async fn listen_while_responsive(
    stand_in: &StandIn,
    options: &ApiOptions,
    state: &StandInState,
    log: &dyn Fn(&str),
) -> io::Error {
    let is_responsive = async || {
        sleep(PROBE_INTERVAL).await;
        (state.is_primary)()
            && timeout(PROBE_TIMEOUT, server_responds(&stand_in.data_dir)).await == Ok(true)
    };
    // The agent can still have the port: it is exiting, or it has only disconnected from the guard.
    let bind = || ApiServer::bind_stand_in(options, state.clone());
    loop {
        let server = match bind_when_free(left_until(stand_in.until), bind).await {
            Ok(server) => server.start(),
            Err(error) => return error,
        };
        let left_ms = left_until(stand_in.until).as_millis();
        log(&format!(
            "responding to the primary's health checks for up to {left_ms} ms"
        ));
        while is_responsive().await {}
        let _ = server.send(StopServing).await;
        log("closed the REST port: PostgreSQL is unresponsive or shutting down");
        while !is_responsive().await {}
    }
}

/// Retries `bind` while the address is in use. Agent and stand-in take the port over from each
/// other.
pub async fn bind_when_free(
    limit: Duration,
    bind: impl Fn() -> io::Result<ApiServer>,
) -> io::Result<ApiServer> {
    let deadline = boottime() + limit;
    loop {
        match bind() {
            Err(e) if e.kind() == io::ErrorKind::AddrInUse && boottime() < deadline => {
                sleep(BIND_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_configuration_format_is_stable_across_releases() {
        let file = json!({"path": "/a.pem", "bytes": [45]});
        let document = json!({
            "host": "*",
            "port": 8008,
            "tls": {
                "identity": {"certificate": file, "key": file, "password": "secret"},
                "authorities": file,
                "verify_client": "Required",
                "ciphers": "HIGH",
            },
            "tags": [["zone", "1"]],
            "http_headers": [["server", "Patroni"]],
            "https_headers": [],
        });
        let config: Config = serde_json::from_value(document.clone()).unwrap();
        assert_eq!(serde_json::to_value(config).unwrap(), document);
    }
}
