//! Access control for requests that change state: an address allowlist, client certificates and
//! basic authentication. Reading the configuration can require the password, too. All checks run
//! before the request body is read.

pub mod conditions;

use crate::response::Response;
use actix_web::http::{StatusCode, Uri};
use arc_swap::ArcSwap;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ctutils::CtEq;
use futures_util::future::join_all;
use ipnet::IpNet;
use pgherd_types::{Cluster, Error, Result, bail, err, log_error};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for resolving a host name when the configuration is loaded.
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for resolving the members' host names during a request.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AccessOptions {
    pub login: Option<BasicLogin>,
    /// Networks, addresses and host names that may send changes. Empty: all.
    pub allowlist: Vec<String>,
    /// Members of the cluster may send changes.
    pub allowlist_include_members: bool,
    /// Changes need a verified client certificate.
    pub certificate: bool,
    /// Other hosts need the password to read the dynamic configuration.
    pub private_config: bool,
}

/// User name and password, as the headers of which a client must send one.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("***")]
pub struct BasicLogin(Vec<String>);

impl BasicLogin {
    pub fn new(username: &str, password: &str) -> Self {
        Self::any_of(username, [password])
    }

    pub fn any_of<'a>(username: &str, passwords: impl IntoIterator<Item = &'a str>) -> Self {
        let header = |password| {
            format!(
                "Basic {}",
                BASE64_STANDARD.encode(format!("{username}:{password}"))
            )
        };
        Self(passwords.into_iter().map(header).collect())
    }
    /// Compares in constant time to prevent timing attacks.
    fn is(&self, header: &[u8]) -> bool {
        self.0
            .iter()
            .any(|it| it.as_bytes().ct_eq(header).to_bool())
    }
}

/// Why a request is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denied {
    /// A browser sent the request for a page from another origin.
    Origin,
    /// The client's address is not in the allowlist.
    Address,
    /// No client certificate was presented.
    NoCertificate,
    /// No credentials were sent.
    NoCredentials,
    /// The credentials are wrong.
    WrongCredentials,
    /// A browser lacks valid credentials, and would send them unencrypted.
    PlainHttp,
}

impl Denied {
    pub fn response(self) -> Response {
        let unauthorized = |text: &str| {
            Response::text(StatusCode::UNAUTHORIZED, text)
                .with_header("WWW-Authenticate", r#"Basic realm="Patroni""#.to_owned())
        };
        match self {
            Self::Origin => Response::text(
                StatusCode::FORBIDDEN,
                err!(
                    "cross-origin request rejected: the Origin header does not match this server",
                    hint = "a reverse proxy must forward the Host header or set X-Forwarded-Host"
                ),
            ),
            Self::Address => Response::text(StatusCode::FORBIDDEN, "Access is denied"),
            Self::NoCertificate => {
                Response::text(StatusCode::FORBIDDEN, "client certificate required")
            }
            Self::PlainHttp => Response::text(
                StatusCode::FORBIDDEN,
                err!(
                    "not authenticated",
                    hint = "open this address with https, and enter the password there"
                ),
            ),
            Self::NoCredentials => unauthorized("no auth header received"),
            Self::WrongCredentials => unauthorized("not authenticated"),
        }
    }
}

/// The access rules, with the host names of the allowlist resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Access {
    login: Option<BasicLogin>,
    /// `None` without an allowlist. Empty, denying every client, if no entry is usable.
    networks: Option<Vec<IpNet>>,
    include_members: bool,
    certificate: bool,
    private_config: bool,
}

/// The client that sends a change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller<'a> {
    pub address: Option<IpAddr>,
    /// It has a verified client certificate.
    pub verified: bool,
    pub authorization: Option<&'a [u8]>,
}

pub type SharedAccess = Arc<ArcSwap<Access>>;

impl Access {
    /// The rules before the host names are resolved.
    pub fn without_names(options: &AccessOptions) -> Self {
        let networks = options
            .allowlist
            .iter()
            .filter_map(|item| network(item))
            .collect();
        Self {
            login: options.login.clone(),
            networks: (!options.allowlist.is_empty()).then_some(networks),
            include_members: options.allowlist_include_members,
            certificate: options.certificate,
            private_config: options.private_config,
        }
    }

    /// The rules with all host names resolved. Entries that cannot be used are reported and ignored.
    /// Also returns the number and the error of each ignored entry.
    pub async fn with_names(options: AccessOptions) -> (Self, Vec<(usize, Error)>) {
        let mut access = Self::without_names(&options);
        let Some(networks) = &mut access.networks else {
            return (access, Vec::new());
        };
        let entries = options.allowlist.iter().zip(1_usize..);
        let lookups = entries
            .filter(|(item, _)| network(item).is_none())
            .map(|(name, number)| async move { (name, number, look_up(name).await) });
        let mut ignored = Vec::new();
        for (name, number, found) in join_all(lookups).await {
            match found {
                Ok(addresses) => networks.extend(addresses.into_iter().map(IpNet::from)),
                Err(cause) => {
                    log::error!("restapi.allowlist: ignoring {name}: {cause}");
                    // Conditions are public, and a third party that registers the name would gain access.
                    let text = err!(
                        "entry {number} of restapi.allowlist is ignored",
                        source = cause
                    );
                    ignored.push((number, text));
                }
            }
        }

        if networks.is_empty() {
            log_error!(
                "restapi.allowlist: no entry is usable, so all changes through the REST API are \
                 rejected",
                hint = "correct the entries and reload"
            );
        }
        (access, ignored)
    }

    pub async fn check(&self, caller: Caller<'_>, members: Members<'_>) -> Result<(), Denied> {
        if !self.allows_address(caller.address, members).await {
            return Err(Denied::Address);
        }
        if self.certificate && !caller.verified {
            return Err(Denied::NoCertificate);
        }
        self.check_login(caller.authorization)
    }

    /// Whether the client may read the current dynamic configuration in full.
    pub fn check_config_reader(&self, authorization: Option<&[u8]>) -> Result<(), Denied> {
        match self.private_config {
            true => self.check_login(authorization),
            false => Ok(()),
        }
    }

    /// Whether the client may see secrets: it has the password or, if none is configured, may send
    /// changes.
    pub async fn trusts(&self, caller: Caller<'_>, members: Members<'_>) -> bool {
        match self.login {
            Some(_) => self.check_login(caller.authorization).is_ok(),
            None => self.check(caller, members).await.is_ok(),
        }
    }

    fn check_login(&self, authorization: Option<&[u8]>) -> Result<(), Denied> {
        match (&self.login, authorization) {
            (None, _) => Ok(()),
            (Some(_), None) => Err(Denied::NoCredentials),
            (Some(login), Some(header)) if login.is(header) => Ok(()),
            (Some(_), Some(_)) => Err(Denied::WrongCredentials),
        }
    }

    async fn allows_address(&self, from: Option<IpAddr>, members: Members<'_>) -> bool {
        let counted = match members {
            Members::Count(cluster) if self.include_members => Some(cluster),
            Members::Count(_) | Members::Ignore => None,
        };
        if self.networks.is_none() && counted.is_none() {
            return true;
        }
        // an IPv6 socket shows IPv4 clients as ::ffff:a.b.c.d
        let Some(from) = from.map(|from| from.to_canonical()) else {
            return false;
        };
        if self
            .networks
            .iter()
            .flatten()
            .any(|network| network.contains(&from))
        {
            return true;
        }
        match counted.flatten() {
            Some(cluster) => is_member(cluster, from).await,
            None => false,
        }
    }
}

/// Whether `allowlist_include_members` applies to a request.
#[derive(Clone, Copy, Debug)]
pub enum Members<'a> {
    /// It applies, with the cluster as last read.
    Count(Option<&'a Cluster>),
    /// It does not, because the request must work without a known cluster.
    Ignore,
}

/// Reads a network or an address. `None` for a host name.
fn network(item: &str) -> Option<IpNet> {
    let item = item.trim();
    match item.parse::<IpAddr>() {
        Ok(address) => Some(address.to_canonical().into()),
        Err(_) => item.parse().ok(),
    }
}

async fn look_up(name: &str) -> Result<Vec<IpAddr>> {
    let name = name.trim();
    if name.is_empty() || name.contains(['/', ' ']) {
        bail!("it is not a network, an address or a host name");
    }
    let found = tokio::time::timeout(NAME_TIMEOUT, tokio::net::lookup_host((name, 0))).await;
    match found {
        Ok(Ok(addresses)) => Ok(addresses
            .map(|address| address.ip().to_canonical())
            .collect()),
        Ok(Err(e)) => bail!(
            "could not resolve the name",
            source = e,
            hint = "reload the configuration once it resolves"
        ),
        Err(_) => bail!(
            "could not resolve the name within {NAME_TIMEOUT:?}",
            hint = "reload the configuration once it resolves"
        ),
    }
}

/// True if a member's API has this address. Host names are resolved only if no address matches.
async fn is_member(cluster: &Cluster, from: IpAddr) -> bool {
    let urls = cluster
        .members
        .values()
        .filter_map(|member| member.doc.api_url.as_deref());
    let hosts: Vec<String> = urls.filter_map(host).collect();
    let (addresses, names): (Vec<_>, Vec<_>) = hosts
        .into_iter()
        .partition(|host| host.parse::<IpAddr>().is_ok());
    if addresses.iter().any(|host| {
        host.parse::<IpAddr>()
            .is_ok_and(|address| address.to_canonical() == from)
    }) {
        return true;
    }
    let looked_up = join_all(names.iter().map(|name| look_up(name)));
    let found = tokio::time::timeout(MEMBERS_TIMEOUT, looked_up)
        .await
        .unwrap_or_default();
    found
        .into_iter()
        .flatten()
        .flatten()
        .any(|address| address == from)
}

fn host(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    Some(
        uri.host()?
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned(),
    )
}

#[cfg(test)]
mod tests;
