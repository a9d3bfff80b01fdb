//! The agent's side of the stand-in: configures the next one, and takes the REST port over from
//! the previous one without failing a health check.

use crate::stand_in::{Config, Voters, bind_when_free};
use crate::tls::Certificates;
use pgherd_actors::fence_keeper::FenceHandle;
use pgherd_actors::start_up::Inherited;
use pgherd_clock::boottime;
use pgherd_node_config::NodeSettings;
use pgherd_types::{NodeStatus, SyncName};
use pgherd_web::{ApiServer, PublishedStatus};
use std::io;
use std::time::Duration;

/// How soon the next stand-in learns of a change of the synchronous standbys.
pub const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The port is normally free within milliseconds. This also covers replacing a frozen guard.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long connections may wait in the backlog while an adopted primary's lock is verified.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);
const ADOPTION_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Keeps the guard process supplied with the stand-in's configuration.
pub struct StandInSettings {
    fence: FenceHandle,
    status: PublishedStatus,
    config: Config,
}

impl StandInSettings {
    pub fn new(
        fence: FenceHandle,
        status: PublishedStatus,
        settings: &NodeSettings,
        certificates: &Certificates,
    ) -> Self {
        let config = Config {
            host: settings.restapi.listen.host.clone(),
            port: settings.restapi.listen.port,
            tls: certificates.server_material(),
            also_plain: settings.restapi.has_managed_tls(),
            tags: Vec::new(),
            http_headers: Vec::new(),
            https_headers: Vec::new(),
            voters: None,
        };
        let mut new = Self {
            fence,
            status,
            config,
        };
        new.reload(settings, certificates);
        new
    }

    /// As in the agent, a reload neither changes the address nor turns TLS on or off.
    pub fn reload(&mut self, settings: &NodeSettings, certificates: &Certificates) {
        let config = &mut self.config;
        if let (Some(tls), Some(new)) = (&mut config.tls, certificates.server_material()) {
            *tls = new;
        }
        config.tags.clone_from(&settings.tags.shown);
        config.http_headers = settings.restapi.headers.every.pairs();
        config.https_headers = settings.restapi.headers.encrypted.pairs();
        self.send();
    }

    /// Call this every [`REFRESH_INTERVAL`].
    pub fn refresh(&mut self) {
        let voters = voters(&self.status.load());
        if std::mem::replace(&mut self.config.voters, voters) != self.config.voters {
            self.send();
        }
    }

    fn send(&self) {
        let bytes = serde_json::to_vec(&self.config).map_err(io::Error::from);
        if let Err(e) = bytes.and_then(|bytes| self.fence.configure_stand_in(&bytes)) {
            log::warn!(
                "could not pass the REST API's configuration to the guard process: {e}; health \
                 checks may fail while the agent is down"
            );
        }
    }
}

/// `None` if only the expiry of the lease can end this member's leadership.
fn voters(status: &NodeStatus) -> Option<Voters> {
    let cluster = status.cluster().filter(|it| it.is_led_by(&status.name))?;
    let key = cluster.sync.active_in(status.settings.sync_mode())?;
    let members = cluster.members.values();
    let voting = members.filter(|it| key.standbys.contains(&SyncName::from(&it.name)));
    let addresses = Vec::from_iter(voting.filter_map(|it| it.doc.endpoint()));
    // A successor needs the votes of `quorum` other standbys.
    let needed = addresses.len().saturating_sub(key.quorum as usize);
    (needed > 0 && status.settings.allows_early_failover()).then_some(Voters { addresses, needed })
}

/// Stops the stand-in and binds the REST port. Only a former leader can have a stand-in, so any
/// other agent reports an address in use immediately.
pub async fn take_port_over(
    inherited: &Inherited,
    bind: impl Fn() -> io::Result<ApiServer>,
) -> io::Result<ApiServer> {
    inherited.fence.stop_stand_in();
    let limit = inherited
        .leader_grant
        .map_or(Duration::ZERO, |_| RELEASE_TIMEOUT);
    bind_when_free(limit, bind).await
}

/// Waits briefly until an adopted primary passes its health checks. A 503 in the first moments
/// could make a load balancer close its sessions.
pub async fn await_adoption(status: &PublishedStatus) {
    let deadline = boottime() + ADOPTION_TIMEOUT;
    let is_adopted = || {
        let status = status.load();
        status.leader_until.is_some() && status.postgres.is_some()
    };
    while !is_adopted() && boottime() < deadline {
        tokio::time::sleep(ADOPTION_POLL_INTERVAL).await;
    }
}
