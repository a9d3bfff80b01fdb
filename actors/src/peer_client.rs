//! HTTP client for the REST APIs of other members: credentials, trusted certificates, and the
//! header that names the addressee. Configuration changes apply to the next request.

pub(crate) mod connect;
pub(crate) mod failure;

use crate::conditions::host::HOST_NAME_UNRESOLVED;
use actix_tls::connect::{ConnectError, ConnectInfo, Connection};
use arc_swap::ArcSwap;
use awc::http::header::HeaderValue;
use awc::http::{Method, Uri};
use pgherd_http_client::resolver::{Resolution, Resolver};
use pgherd_tls::{ClientConfig, MemberTls};
use pgherd_types::{Cluster, MEMBER_HEADER, MemberName, Result, addressee, err, log_warning};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Credentials for the members' REST APIs. Has no `Debug`, so it cannot be logged.
#[derive(Clone)]
pub struct PeerLogin {
    pub username: String,
    pub password: String,
}

#[derive(Clone, Default)]
pub struct PeerAccess {
    pub login: Option<PeerLogin>,
    /// The trusted certificates, required for HTTPS.
    pub tls: Option<MemberTls>,
}

/// What requests to all members share.
#[derive(Default)]
pub struct Peers {
    scope: String,
    access: ArcSwap<PeerAccess>,
    /// Each member's certificate fingerprints. They outlive the member key, because the member may
    /// still be probed.
    certificates: ArcSwap<BTreeMap<MemberName, Vec<String>>>,
    resolver: Resolver,
}

pub type SharedPeers = Arc<Peers>;

impl Peers {
    pub fn new(scope: &str, access: PeerAccess) -> Self {
        Self {
            scope: scope.to_owned(),
            access: ArcSwap::from_pointee(access),
            ..Self::default()
        }
    }

    pub(crate) fn access(&self) -> Arc<PeerAccess> {
        self.access.load_full()
    }

    pub fn change_access(&self, access: PeerAccess) {
        self.access.store(Arc::new(access));
    }

    /// Remembers the fingerprints in the member keys, and the addresses of their hosts.
    pub fn remember(&self, cluster: &Cluster) {
        let mut unresolved = BTreeMap::new();
        for doc in cluster.members.values().map(|member| &member.doc) {
            let agent = doc.api_url.as_deref().and_then(host_of);
            let server = doc.endpoint().map(|(host, _)| host);
            for host in agent.iter().chain(&server) {
                self.resolver.prefetch(host);
                unresolved.extend(self.resolver.failure(host).map(|text| (host.clone(), text)));
            }
        }
        HOST_NAME_UNRESOLVED.set_all(unresolved);
        let known = self.certificates.load();
        let is_new = |(name, member): &(&MemberName, &pgherd_types::Member)| {
            known
                .get(*name)
                .is_none_or(|known| *known != member.doc.certificates)
        };
        if cluster.members.iter().any(|member| is_new(&member)) {
            let mut certificates = BTreeMap::clone(&known);
            let of = |(name, member): (&MemberName, &pgherd_types::Member)| {
                (name.clone(), member.doc.certificates.clone())
            };
            certificates.extend(cluster.members.iter().map(of));
            self.certificates.store(Arc::new(certificates));
        }
    }

    pub fn scope(&self) -> &str {
        &self.scope
    }

    #[cfg(test)]
    pub(crate) fn with_resolver(resolver: Resolver) -> SharedPeers {
        Arc::new(Self {
            resolver,
            ..Self::default()
        })
    }
}

fn host_of(url: &str) -> Option<String> {
    Some(url.parse::<Uri>().ok()?.host()?.to_owned())
}

/// After a network partition an idle connection may be dead without an error, so most requests open
/// a new one.
const NO_KEEP_ALIVE: Duration = Duration::ZERO;
/// Probes sent twice a second reuse their connection until one fails. A TLS handshake costs the
/// leader about as much as hundreds of probes, and the connection may still work when no new one
/// can be opened.
const PROBE_KEEP_ALIVE: Duration = Duration::from_secs(2);

/// A keep-alive client and the configuration it was built for.
struct Kept {
    access: Arc<PeerAccess>,
    fingerprints: Vec<String>,
    client: awc::Client,
}

/// An HTTP client for requests to other members. It cannot move to another thread.
pub struct PeerClient {
    peers: SharedPeers,
    /// The client for members without TLS.
    plain: awc::Client,
    /// The client for repeated probes of members without TLS.
    plain_kept: awc::Client,
    /// The clients for repeated probes of members with TLS.
    secure_kept: RefCell<BTreeMap<MemberName, Kept>>,
    /// Members whose certificates are not verified, to log that once.
    unverified: RefCell<BTreeSet<MemberName>>,
}

impl PeerClient {
    pub fn new(peers: SharedPeers) -> Self {
        Self {
            plain: client(&peers, None, NO_KEEP_ALIVE),
            plain_kept: client(&peers, None, PROBE_KEEP_ALIVE),
            peers,
            secure_kept: RefCell::default(),
            unverified: RefCell::default(),
        }
    }

    pub fn scope(&self) -> &str {
        self.peers.scope()
    }

    pub(crate) fn resolver(&self) -> &Resolver {
        &self.peers.resolver
    }

    /// What is known about the addresses of the host in `url`.
    pub(crate) fn resolution(&self, url: &str) -> Resolution {
        host_of(url).map_or(Resolution::Unknown, |host| {
            self.resolver().resolution(&host)
        })
    }

    /// A request that names this member, so that any other member refuses it.
    pub fn request(
        &self,
        method: Method,
        member: &MemberName,
        url: &str,
    ) -> Result<awc::ClientRequest> {
        let request = self.client_for(member, url)?.request(method, url);
        Ok(self.addressed(request, member))
    }

    /// Like `request`, but reuses the connection, which suits repeated probes.
    pub fn repeated_request(
        &self,
        method: Method,
        member: &MemberName,
        url: &str,
    ) -> Result<awc::ClientRequest> {
        let request = self
            .keep_alive_client_for(member, url)?
            .request(method, url);
        Ok(self.addressed(request, member))
    }

    fn addressed(&self, request: awc::ClientRequest, member: &MemberName) -> awc::ClientRequest {
        match HeaderValue::from_bytes(addressee(self.scope(), member).as_bytes()) {
            Ok(value) => request.insert_header((MEMBER_HEADER, value)),
            Err(_) => request, // not a valid header value: the response is checked instead
        }
    }

    /// Like `request`, with the configured credentials.
    pub fn request_with_login(
        &self,
        method: Method,
        member: &MemberName,
        url: &str,
    ) -> Result<awc::ClientRequest> {
        let request = self.request(method, member, url)?;
        Ok(match &self.peers.access.load().login {
            Some(PeerLogin { username, password }) => request.basic_auth(username, password),
            None => request,
        })
    }

    fn client_for(&self, member: &MemberName, url: &str) -> Result<awc::Client> {
        if !url.starts_with("https:") {
            return Ok(self.plain.clone());
        }
        let certificates = self.peers.certificates.load();
        let fingerprints = fingerprints_of(&certificates, member);
        self.secure(
            member,
            &self.peers.access.load(),
            fingerprints,
            NO_KEEP_ALIVE,
        )
    }

    fn keep_alive_client_for(&self, member: &MemberName, url: &str) -> Result<awc::Client> {
        if !url.starts_with("https:") {
            return Ok(self.plain_kept.clone());
        }
        let (access, certificates) = (
            self.peers.access.load_full(),
            self.peers.certificates.load(),
        );
        let fingerprints = fingerprints_of(&certificates, member);
        let is_for =
            |kept: &&Kept| Arc::ptr_eq(&kept.access, &access) && kept.fingerprints == fingerprints;
        if let Some(kept) = self.secure_kept.borrow().get(member).filter(is_for) {
            return Ok(kept.client.clone());
        }
        let client = self.secure(member, &access, fingerprints, PROBE_KEEP_ALIVE)?;
        let kept = Kept {
            access,
            fingerprints: fingerprints.to_owned(),
            client: client.clone(),
        };
        self.secure_kept.borrow_mut().insert(member.clone(), kept);
        Ok(client)
    }

    fn secure(
        &self,
        member: &MemberName,
        access: &PeerAccess,
        fingerprints: &[String],
        keep_alive: Duration,
    ) -> Result<awc::Client> {
        let tls = access.tls.as_ref().ok_or(err!(
            "no CA certificate is configured for https",
            hint = "set ctl.cacert"
        ))?;
        if tls.takes_any(fingerprints) && self.unverified.borrow_mut().insert(member.clone()) {
            log_warning!(
                "the certificate of {member} is not verified: its member key has no fingerprint \
                 and no CA is configured",
                hint = "set ctl.cacert or restapi.cafile, or run pgherd on that member"
            );
        }
        Ok(client(
            &self.peers,
            Some(tls.for_member(fingerprints)),
            keep_alive,
        ))
    }
}

fn fingerprints_of<'c>(
    certificates: &'c BTreeMap<MemberName, Vec<String>>,
    member: &MemberName,
) -> &'c [String] {
    certificates
        .get(member)
        .map(Vec::as_slice)
        .unwrap_or_default()
}

fn client(
    peers: &SharedPeers,
    tls: Option<Arc<ClientConfig>>,
    keep_alive: Duration,
) -> awc::Client {
    let peers = peers.clone();
    let open = actix_service::fn_service(move |to: ConnectInfo<Uri>| {
        let peers = peers.clone();
        async move {
            let stream = connect::connect(&peers.resolver, to.hostname(), to.port()).await;
            let stream = stream.map_err(ConnectError::Io)?;
            Ok(Connection::new(to.request().clone(), stream))
        }
    });
    let connector = awc::Connector::new()
        .connector(open)
        .conn_keep_alive(keep_alive)
        .conn_lifetime(Duration::MAX);
    pgherd_http_client::builder(connector, tls).finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_tls::{ClientFiles, Unnamed};
    use std::cell::Cell;
    use std::rc::Rc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    async fn answer_each_request(mut stream: TcpStream) {
        let (mut read, mut buffer) = (Vec::new(), [0; 1024]);
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            read.extend_from_slice(&buffer[..count]);
            if read.ends_with(b"\r\n\r\n") {
                read.clear();
                let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
                stream.write_all(response).await.unwrap();
            }
        }
    }

    #[actix_rt::test]
    async fn only_repeated_probes_share_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/liveness", listener.local_addr().unwrap());
        let opened = Rc::new(Cell::new(0));
        let count = opened.clone();
        actix_rt::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.set(count.get() + 1);
                actix_rt::spawn(answer_each_request(stream));
            }
        });
        let (client, pg1) = (PeerClient::new(Default::default()), MemberName::from("pg1"));
        for _ in 0..3 {
            let probe = client.repeated_request(Method::GET, &pg1, &url).unwrap();
            probe.send().await.unwrap();
        }
        assert_eq!(opened.get(), 1);
        for _ in 0..2 {
            let request = client.request(Method::GET, &pg1, &url).unwrap();
            request.send().await.unwrap();
        }
        assert_eq!(opened.get(), 3);
    }

    #[actix_rt::test]
    async fn the_next_request_uses_the_current_configuration() {
        let peers = SharedPeers::new(Peers::new("demo", PeerAccess::default()));
        let (client, name) = (PeerClient::new(peers.clone()), MemberName::from("ä"));
        let request = |url| client.request_with_login(Method::GET, &name, url);
        let head = |request: awc::ClientRequest, key: &str| {
            request.headers().get(key).map(|v| v.as_bytes().to_vec())
        };
        assert_eq!(
            head(request("http://a/patroni").unwrap(), MEMBER_HEADER),
            Some("demo/ä".into())
        );
        assert_eq!(
            head(request("http://a/patroni").unwrap(), "authorization"),
            None
        );
        assert!(
            request("https://a/patroni")
                .is_err_and(|cause| cause.to_string().contains("ctl.cacert"))
        );
        let tls = Some(
            ClientFiles::default()
                .read()
                .unwrap()
                .for_members(Unnamed::Taken)
                .unwrap(),
        );
        let login = Some(PeerLogin {
            username: "u".into(),
            password: "p".into(),
        });
        peers.change_access(PeerAccess { login, tls });
        assert_eq!(
            head(request("https://a/patroni").unwrap(), "authorization"),
            Some("Basic dTpw".into())
        );
    }
}
