//! Checks at startup whether another agent runs under this node's name. Two such agents would write
//! the same member key, stream through the same slot and count as one standby. The check runs
//! before this node writes to the DCS and before its REST API serves requests, so any response
//! under its name comes from another agent.
//!
//! A member key left by a previous agent on this machine must not delay a quick restart.
//!
//! The same read from the DCS determines this node's replication slot, and whether the `sync` key
//! lists the node under a former name.

use crate::fence_keeper::directory_identity;
use crate::peer_client::{PeerClient, SharedPeers};
use awc::http::{Method, StatusCode};
use pgherd_api::status::Status;
use pgherd_clock::boottime;
use pgherd_dcs::{Dcs, Reading};
use pgherd_kernel::Me;
use pgherd_state_file::names;
use pgherd_types::{
    Cluster, Error, LeaseId, Member, MemberDoc, MemberName, Result, SyncName, bail, err,
    log_warning,
};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time;

/// Timeout for one read from the DCS. The node starts anyway, because PostgreSQL may be running.
const DCS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the response of the member with this name.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// If the member key was written by an earlier agent on this machine, only an agent on this machine
/// could have the name.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_millis(500);
/// An address that has simply changed usually does not respond, and delays the start by this time.
const FORMER_ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// A proxy accepts connections for a server that is gone, and closes them at once.
const PROXY_CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
const BODY_LIMIT: usize = 1 << 20;

/// The file that describes the last agent of this data directory: boot id, `api_url` and
/// directory, replication slot, name, and a former name that the key `sync` still listed.
struct Predecessor(PathBuf);

impl Predecessor {
    fn read(&self) -> String {
        std::fs::read_to_string(&self.0).unwrap_or_default()
    }
    fn line(&self, api_url: &str) -> String {
        let directory = directory_identity(&self.0).unwrap_or_default();
        format!("{} {api_url} {directory}", pgherd_clock::boot_id())
    }
    /// This agent holds the state directory lock, so any agent that used the directory since boot
    /// has exited.
    fn ran_here_at(&self, api_url: Option<&str>) -> bool {
        let text = self.read();
        let found = text.lines().next().zip(api_url);
        found.is_some_and(|(found, api_url)| {
            // Older agents did not record the directory.
            found == self.line(api_url) || found == format!("{} {api_url}", pgherd_clock::boot_id())
        })
    }
    fn api_url(&self) -> Option<String> {
        let text = self.read();
        Some(text.lines().next()?.split(' ').nth(1)?.to_owned())
    }
    fn slot(&self) -> Option<String> {
        self.read().lines().nth(1).map(str::to_owned)
    }
    /// Former names of this node, the last one first.
    fn names(&self) -> Vec<MemberName> {
        self.read()
            .lines()
            .skip(2)
            .filter(|name| !name.is_empty())
            .map(MemberName::from)
            .collect()
    }
    fn replace(&self, me: &Me, slot: &str, former_name: Option<&MemberName>) {
        let former = former_name.map(MemberName::as_str).unwrap_or_default();
        if let Err(e) = std::fs::write(
            &self.0,
            format!(
                "{}\n{slot}\n{}\n{former}\n",
                self.line(&me.api_url),
                me.name
            ),
        ) {
            log_warning!(
                "could not write {}: {e}; after a restart, pgherd may have to wait until its old \
                 member key expires",
                self.0.display(),
                hint = "check disk space and permissions"
            );
        }
    }
}

/// The result of probing a member's address.
#[derive(PartialEq, Debug)]
enum Found {
    SameName,
    NotListening,
    /// Something else, or an error.
    Unclear(Error),
}

/// This node before it writes anything to the DCS.
pub struct Newcomer<'a> {
    pub me: &'a Me,
    pub scope: &'a str,
    pub peers: &'a SharedPeers,
    pub state_dir: &'a Path,
    /// The recorded lease under which the last agent was the leader.
    pub led_under: Option<LeaseId>,
    pub server_runs: bool,
}

/// The result of a successful name check.
pub struct Admitted {
    /// The replication slot that this node uses.
    pub slot: String,
    /// The lease of a member key with this name whose agent has exited.
    pub predecessor: Option<LeaseId>,
    /// The leader key names this node and belongs to the same lease.
    pub led: bool,
    /// The former name of this node, if the key `sync` may list only that.
    pub former_name: Option<MemberName>,
    /// The API URL of the previous agent, if it has certainly exited.
    pub former_api_url: Option<String>,
    pub dcs_responds: bool,
}

impl Newcomer<'_> {
    /// Fails if another agent has this name or may still be running, or if the DCS is incompatible.
    pub async fn check(&self, dcs: &dyn Dcs) -> Result<Admitted> {
        let predecessor = Predecessor(self.state_dir.join(names::AGENT));
        let recorded = predecessor.api_url();
        self.reject_original(recorded.as_ref()).await?;
        let former_api_url = recorded.clone();
        let former_api_url = former_api_url.filter(|url| predecessor.ran_here_at(Some(url)));
        match dcs.read(boottime() + DCS_TIMEOUT).await {
            Ok(Reading { cluster, .. }) => {
                self.peers.remember(&cluster);
                self.reject_case_conflict(&cluster)?;
                let left = cluster.members.get(&self.me.name);
                if let Some(member) = left {
                    self.reject_duplicate_name(member, &predecessor).await?;
                }
                let listed = cluster
                    .failsafe
                    .as_ref()
                    .and_then(|key| key.get(&self.me.name));
                self.reject_original(listed.filter(|url| Some(*url) != recorded.as_ref()))
                    .await?;
                let slot = own_slot(&cluster, &self.me.name);
                let former_name = self.listed_before(&cluster, predecessor.names());
                predecessor.replace(self.me, &slot, former_name.as_ref());
                let predecessor = left.and_then(|member| member.lease);
                let led = cluster.leader.as_ref().is_some_and(|key| {
                    key.name == self.me.name && key.lease.is_some() && key.lease == predecessor
                });
                Ok(Admitted {
                    slot,
                    predecessor,
                    led,
                    former_name,
                    former_api_url,
                    dcs_responds: true,
                })
            }
            Err(_) => {
                if let Some(cause) = dcs.incompatibility() {
                    return Err(cause);
                }
                self.reject_local_agent().await?;
                // A managed store has no quorum until other agents start. The DCS watcher reports a
                // lasting outage, and checks the name after it.
                log::info!(
                    "could not check whether another node is named '{}': {} is unreachable; starting anyway",
                    self.me.name,
                    dcs.description()
                );
                let slot = predecessor
                    .slot()
                    .filter(|_| {
                        predecessor
                            .names()
                            .first()
                            .is_none_or(|it| *it == self.me.name)
                    })
                    .unwrap_or_else(|| self.me.name.slot_name());
                let former_name = predecessor
                    .names()
                    .into_iter()
                    .find(|name| *name != self.me.name);
                predecessor.replace(self.me, &slot, former_name.as_ref());
                Ok(Admitted {
                    slot,
                    predecessor: None,
                    led: false,
                    former_name,
                    former_api_url,
                    dcs_responds: false,
                })
            }
        }
    }

    /// Patroni does not lock the state directory, so it may still manage the PostgreSQL that runs
    /// here.
    async fn reject_local_agent(&self) -> Result<()> {
        let (name, api_url) = (&self.me.name, &self.me.api_url);
        if !self.server_runs
            || self.probe_member(api_url, NEIGHBOUR_TIMEOUT).await != Found::SameName
        {
            return Ok(());
        }
        bail!(
            "Can't start; there is already a node named '{name}' running at {api_url}",
            hint = "stop that agent first"
        )
    }

    /// A member can keep running without its member key. Its address is then only in the `failsafe`
    /// key, and in the state directory of which this one is a copy.
    async fn reject_original(&self, api_url: Option<&String>) -> Result<()> {
        let name = &self.me.name;
        let Some(api_url) = api_url.filter(|url| **url != self.me.api_url) else {
            return Ok(());
        };
        if self.probe_member(api_url, FORMER_ADDRESS_TIMEOUT).await != Found::SameName {
            return Ok(());
        }
        bail!(
            "Can't start; there is already a node named '{name}' running at {api_url}",
            hint = "give this node a different name"
        )
    }

    /// The former name of this node that the key `sync` lists.
    fn listed_before(&self, cluster: &Cluster, names: Vec<MemberName>) -> Option<MemberName> {
        let key = cluster
            .sync
            .active()
            .filter(|key| !key.has_member(&SyncName::from(&self.me.name)))?;
        names
            .into_iter()
            .find(|name| *name != self.me.name && key.has_member(&SyncName::from(name)))
    }

    async fn reject_duplicate_name(
        &self,
        member: &Member,
        predecessor: &Predecessor,
    ) -> Result<()> {
        let api_url = member.doc.api_url.as_deref().unwrap_or_default();
        let running = format!(
            "Can't start; there is already a node named '{}' running",
            self.me.name
        );
        let led_here = member.lease.is_some() && member.lease == self.led_under;
        let left_here = led_here || predecessor.ran_here_at(member.doc.api_url.as_deref());
        let found = self
            .probe_member(
                api_url,
                if left_here {
                    NEIGHBOUR_TIMEOUT
                } else {
                    MEMBER_TIMEOUT
                },
            )
            .await;
        if found == Found::SameName {
            bail!(
                "{running} at {api_url}",
                hint = "give this node a different name"
            );
        }
        // a key without a lease was not written by an agent, and never expires
        if member.lease.is_none() || left_here || self.has_exited(&member.doc, &found).await {
            return Ok(());
        }
        let found = if let Found::Unclear(cause) = found {
            cause
        } else {
            err!("connection refused")
        };
        Err(found.reword(|found| format!(
            "{running}, or it has stopped and its member key has not expired yet ({api_url}: \
             {found})"
        )).with_hint("if it has stopped, start this node again after the ttl"))
    }

    /// Names of standbys and slots are not case-sensitive in PostgreSQL, so two members must not
    /// differ only in case.
    fn reject_case_conflict(&self, cluster: &Cluster) -> Result<()> {
        let (name, own) = (&self.me.name, SyncName::from(&self.me.name));
        match cluster
            .members
            .keys()
            .find(|other| *other != name && SyncName::from(*other) == own)
        {
            Some(other) => bail!(
                "Can't start; the name '{name}' differs from that of the member '{other}' only in \
                 upper and lower case, which PostgreSQL does not distinguish",
                hint = "give this node a different name"
            ),
            None => Ok(()),
        }
    }

    /// True if the member key names this machine's address and neither its agent nor its PostgreSQL
    /// is listening. This happens after the machine is reinstalled, or if an older version left no
    /// record.
    async fn has_exited(&self, key: &MemberDoc, found: &Found) -> bool {
        let api_url = key.api_url.as_deref().unwrap_or_default();
        if *found != Found::NotListening || !(api_url == self.me.api_url || is_local(api_url).await)
        {
            return false;
        }
        let own_server = self.server_runs && key.conn_url.as_ref() == Some(&self.me.conn_url);
        match key.endpoint() {
            Some((host, port)) if !own_server => {
                connect(&format!("{host}:{port}")).await == Err(Found::NotListening)
            }
            _ => true,
        }
    }

    async fn probe_member(&self, api_url: &str, timeout: Duration) -> Found {
        let Some(address) = address_of(api_url) else {
            return Found::Unclear(err!("no address"));
        };
        let asked = async {
            if let Err(found) = connect(&address).await {
                return found;
            }
            match ask(&self.me.name, api_url, self.peers).await {
                Ok(status) => self.identify(&status),
                Err(cause) => Found::Unclear(cause),
            }
        };
        time::timeout(timeout, asked)
            .await
            .unwrap_or_else(|_| Found::Unclear(err!("no response")))
    }

    /// Old versions do not report their name.
    fn identify(&self, status: &Status) -> Found {
        let (scope, name) = (status.scope(), status.name());
        if scope == Some(self.scope) && name.is_none_or(|name| name == self.me.name.as_str()) {
            return Found::SameName;
        }
        Found::Unclear(err!(
            "the response is from {} of {}",
            name.unwrap_or("an unnamed member"),
            scope.unwrap_or("an unknown cluster")
        ))
    }
}

/// Patroni derives the slot name from the member name. Different names can map to the same slot:
/// `a-b` and `a.b`, or long names with a common prefix. Each such member gets a unique slot and
/// keeps the one it had. Members that know only Patroni's rule expect the derived name, so it is
/// used as long as no other member shares it.
fn own_slot(cluster: &Cluster, name: &MemberName) -> String {
    let (derived, own) = (name.slot_name(), name.unique_slot_name());
    let others = || cluster.members.values().filter(|other| other.name != *name);
    if others().any(|other| other.slot_name() == derived) {
        return own;
    }
    if let Some(before) = cluster.members.get(name) {
        return before.slot_name();
    }
    let kept = |slot: &String| {
        cluster.status.slots.contains_key(slot) || cluster.status.retain_slots.contains(slot)
    };
    let expects_derived_slot =
        |other: &Member| other.doc.version.is_some() && other.doc.slot.is_none();
    let use_derived = name.fits_slot_name() || kept(&derived) || others().any(expects_derived_slot);
    if use_derived && !kept(&own) {
        derived
    } else {
        own
    }
}

async fn connect(address: &str) -> Result<(), Found> {
    match time::timeout(MEMBER_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(mut stream)) => match time::timeout(PROXY_CLOSE_TIMEOUT, stream.read_u8()).await {
            Ok(Err(_)) => Err(Found::NotListening),
            Ok(Ok(_)) | Err(_) => Ok(()),
        },
        Ok(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => Err(Found::NotListening),
        Ok(Err(e)) => Err(Found::Unclear(Error::from(e))),
        Err(_) => Err(Found::Unclear(err!("no response"))),
    }
}

/// The request names the intended member. Any other member rejects it and identifies itself.
async fn ask(name: &MemberName, api_url: &str, peers: &SharedPeers) -> Result<Status> {
    let request = PeerClient::new(peers.clone()).request(Method::GET, name, api_url)?;
    let mut response = request
        .timeout(MEMBER_TIMEOUT)
        .send()
        .await
        .map_err(Error::new)?;
    let body = response
        .body()
        .limit(BODY_LIMIT)
        .await
        .map_err(Error::new)?;
    if response.status() == StatusCode::MISDIRECTED_REQUEST {
        return Err(String::from_utf8_lossy(&body).into_owned().into());
    }
    serde_json::from_slice(&body).map_err(|_| err!("the response is not a status document"))
}

/// True if this machine can bind the address.
async fn is_local(api_url: &str) -> bool {
    let Some(address) = address_of(api_url) else {
        return false;
    };
    let Ok(Ok(found)) = time::timeout(MEMBER_TIMEOUT, lookup_host(address)).await else {
        return false;
    };
    for mut socket in found {
        socket.set_port(0);
        if UdpSocket::bind(socket).await.is_err() {
            return false;
        }
    }
    true
}

/// `host:port` of `http(s)://host:port/patroni`.
fn address_of(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let authority = rest
        .split('/')
        .next()
        .filter(|authority| !authority.is_empty())?;
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let port = if scheme == "https" { 443 } else { 80 };
    Some(if has_port {
        authority.to_owned()
    } else {
        format!("{authority}:{port}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::eventually::{PATIENCE, eventually};
    use pgherd_testkit::patroni_strings;
    use pgherd_testkit::ports::lasting_port;
    use pgherd_types::{SyncKey, SyncSeen};
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Starts a server that returns this status document, or never responds. Returns its port.
    fn answering(status: Option<&'static str>) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            let mut unanswered = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let Some(status) = status else {
                    unanswered.push(stream);
                    continue;
                };
                let _ = stream.read(&mut [0; 1000]);
                let head = format!(
                    "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n",
                    status.len()
                );
                let _ = stream.write_all((head + status).as_bytes());
            }
        });
        port
    }

    /// The verdict of node `b`, with its API on port 1, on a live member key with its name.
    /// `recorded` means that the previous agent here wrote the key.
    async fn verdict(api: u16, server: u16, recorded: bool) -> Result<()> {
        let url = |port: u16| format!("http://127.0.0.1:{port}/patroni");
        let me = Me {
            name: "b".into(),
            api_url: url(1),
            ..Me::default()
        };
        let conn_url = Some(format!("postgres://127.0.0.1:{server}/postgres"));
        let doc = MemberDoc {
            conn_url,
            api_url: Some(url(api)),
            ..MemberDoc::default()
        };
        let temporary = tempfile::tempdir().unwrap();
        let state_dir = temporary.path().to_owned();
        let predecessor = Predecessor(state_dir.join("agent"));
        if recorded {
            predecessor.replace(
                &Me {
                    api_url: url(api),
                    ..me.clone()
                },
                "b",
                None,
            );
        }
        let peers = SharedPeers::default();
        let newcomer = Newcomer {
            me: &me,
            scope: "main",
            peers: &peers,
            state_dir: &state_dir,
            led_under: None,
            server_runs: false,
        };
        let member = Member {
            name: "b".into(),
            lease: Some(LeaseId::new(7)),
            doc,
        };
        newcomer.reject_duplicate_name(&member, &predecessor).await
    }

    #[test]
    fn names_that_map_to_the_same_slot_get_unique_slots() {
        let host = |number: u8| MemberName(format!("{}{number}", "long-host-name-".repeat(5)));
        let cluster = |members: &[(u8, Option<String>)]| {
            let version = Some("4.1.4".to_owned());
            let doc = |slot: &Option<String>| MemberDoc {
                version: version.clone(),
                slot: slot.clone(),
                ..MemberDoc::default()
            };
            let member = |(n, slot): &(u8, Option<String>)| {
                (
                    host(*n),
                    Member {
                        name: host(*n),
                        lease: None,
                        doc: doc(slot),
                    },
                )
            };
            Cluster {
                members: members.iter().map(member).collect(),
                ..Cluster::default()
            }
        };
        let (derived, own) = (host(1).slot_name(), host(1).unique_slot_name());
        assert_eq!(own_slot(&cluster(&[]), &host(1)), own);
        assert_eq!(
            own_slot(&cluster(&[(2, Some(host(2).unique_slot_name()))]), &host(1)),
            own
        );
        assert_eq!(
            own_slot(&cluster(&[(2, None)]), &host(1)),
            own,
            "the other member uses the derived name"
        );
        assert_eq!(
            own_slot(&cluster(&[(1, None)]), &host(1)),
            derived,
            "as its predecessor had it"
        );
        let mut among_others = cluster(&[]);
        let doc = MemberDoc {
            version: Some("4.1.4".into()),
            ..MemberDoc::default()
        };
        among_others.members.insert(
            "x".into(),
            Member {
                name: "x".into(),
                lease: None,
                doc,
            },
        );
        assert_eq!(
            own_slot(&among_others, &host(1)),
            derived,
            "the other members know only Patroni's rule"
        );
        among_others.status.retain_slots = vec![own.clone()];
        assert_eq!(
            own_slot(&among_others, &host(1)),
            own,
            "the leader keeps it"
        );
        assert_eq!(own_slot(&among_others, &"a-b".into()), "a_b");
        among_others.members.insert(
            "a.b".into(),
            Member {
                name: "a.b".into(),
                lease: None,
                doc: MemberDoc::default(),
            },
        );
        assert_eq!(
            own_slot(&among_others, &"a-b".into()),
            MemberName::from("a-b").unique_slot_name()
        );
    }

    #[test]
    fn a_former_name_is_remembered_as_long_as_the_sync_key_has_it() {
        let temporary = tempfile::tempdir().unwrap();
        let state_dir = temporary.path().to_owned();
        let (record, peers) = (Predecessor(state_dir.join("agent")), SharedPeers::default());
        let starts = |name: &str, listed: &str| {
            let me = Me {
                name: name.into(),
                ..Me::default()
            };
            let newcomer = Newcomer {
                me: &me,
                scope: "main",
                peers: &peers,
                state_dir: &state_dir,
                led_under: None,
                server_runs: false,
            };
            let key = SyncKey {
                leader: Some(listed.into()),
                ..SyncKey::default()
            };
            let cluster = Cluster {
                sync: SyncSeen::Valid(key),
                ..Cluster::default()
            };
            let former = newcomer.listed_before(&cluster, record.names());
            record.replace(&me, "slot", former.as_ref());
            former
        };
        assert_eq!(starts("old", "old"), None);
        assert_eq!(starts("new", "old"), Some("old".into()));
        assert_eq!(
            starts("new", "old"),
            Some("old".into()),
            "the node has not been the leader since"
        );
        assert_eq!(starts("new", "new"), None);
        assert_eq!(
            starts("other", "old"),
            None,
            "the name is no longer recorded"
        );
    }

    #[actix_rt::test]
    async fn a_name_is_free_only_if_its_agent_has_certainly_exited() {
        let namesake = answering(Some(r#"{"patroni": {"scope": "main", "name": "b"}}"#));
        let another = answering(Some(r#"{"patroni": {"scope": "main", "name": "c"}}"#));
        let elsewhere = answering(Some(r#"{"patroni": {"scope": "other", "name": "b"}}"#));
        let (frozen, gone) = (answering(None), lasting_port());
        for recorded in [false, true] {
            // The timeout is short if the previous agent here wrote the key.
            let cause = eventually(PATIENCE, "the namesake is found", async || {
                verdict(namesake, gone, recorded).await.err()
            });
            let cause = cause.await;
            assert!(
                cause
                    .to_string()
                    .starts_with(patroni_strings::NODE_B_ALREADY_RUNNING),
                "{cause}"
            );
        }
        for unclear in [another, elsewhere, frozen] {
            let cause = verdict(unclear, gone, false).await.unwrap_err();
            assert!(
                cause
                    .to_string()
                    .starts_with(patroni_strings::NODE_B_ALREADY_RUNNING)
                    && cause.to_string().contains("stopped"),
                "{cause}"
            );
            assert_eq!(
                verdict(unclear, gone, true).await,
                Ok(()),
                "the agent that ran here before"
            );
        }
        assert_eq!(
            verdict(gone, lasting_port(), false).await,
            Ok(()),
            "a reinstalled machine"
        );
        assert!(
            verdict(gone, frozen, false).await.is_err(),
            "a PostgreSQL of another node is there"
        );
    }
}
