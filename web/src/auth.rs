//! Access control for requests that change state: an address allowlist, client certificates and
//! basic authentication. Without any of these, only this host and the members are accepted. The
//! secrets in the configuration are protected, too. All checks run before the request body is read.

pub mod conditions;

use crate::connection::Client;
use crate::response::Response;
use actix_web::http::{StatusCode, Uri};
use arc_swap::ArcSwap;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ctutils::CtEq;
use futures_util::future::join_all;
use ipnet::IpNet;
use pgherd_types::{Cluster, Error, Result, bail, err, log_error};
use std::collections::BTreeSet;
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
    /// Networks, addresses and host names that may send changes.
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
    /// No access rule is configured, and the client is neither on this host nor a member.
    Stranger,
    /// No client certificate was presented.
    NoCertificate,
    /// No credentials were sent.
    NoCredentials,
    /// The credentials are wrong.
    WrongCredentials,
    /// The password is needed, and would cross the network unencrypted although HTTPS is available.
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
            Self::Stranger => Response::text(
                StatusCode::FORBIDDEN,
                err!(
                    "Access is denied: without a password, client certificates or an allowlist, \
                     only this host and the members may send changes",
                    hint = "set restapi.authentication or restapi.allowlist on all members, and \
                            reload them"
                ),
            ),
            Self::NoCertificate => {
                Response::text(StatusCode::FORBIDDEN, "client certificate required")
            }
            Self::PlainHttp => Response::text(
                StatusCode::FORBIDDEN,
                err!(
                    "not authenticated: the password is not accepted over plain HTTP",
                    hint = "use https on the same port, with the CA of pgherd tls ca"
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
    pub client: Client,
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
        let counted = match members {
            Members::Count(cluster) if self.include_members => Some(cluster),
            Members::Count(_) | Members::Failsafe(_) => None,
        };
        if (self.networks.is_some() || counted.is_some())
            && !self.lists(caller)
            && !is_member(counted.flatten(), caller).await
        {
            return Err(Denied::Address);
        }
        if self.is_unconfigured() && !caller.client.local && !members.include(caller).await {
            return Err(Denied::Stranger);
        }
        if self.certificate && !caller.client.verified {
            return Err(Denied::NoCertificate);
        }
        self.check_login(caller)
    }

    /// Whether the client may read the dynamic configuration at all. Scripts on this host always can.
    pub fn check_config_reader(&self, caller: Caller<'_>) -> Result<(), Denied> {
        match self.private_config && !caller.client.local {
            true => self.check_login(caller),
            false => Ok(()),
        }
    }

    /// Whether the client may see the secrets of all versions of the configuration: it has the password
    /// or, if none is configured, may send changes.
    pub async fn trusts(&self, caller: Caller<'_>, cluster: Option<&Cluster>) -> bool {
        match self.login {
            Some(_) => self.check_login(caller).is_ok(),
            None => self.check(caller, Members::Count(cluster)).await.is_ok(),
        }
    }

    /// Whether the client may see those of the current version. Patroni's tools send no password with
    /// that request, so a known host is sufficient unless the configuration is private.
    pub async fn shows_config(&self, caller: Caller<'_>, cluster: Option<&Cluster>) -> bool {
        let is_known = caller.client.local || caller.client.verified || self.lists(caller);
        self.trusts(caller, cluster).await
            || (!self.private_config && (is_known || is_member(cluster, caller).await))
    }

    fn is_unconfigured(&self) -> bool {
        self.login.is_none()
            && !self.certificate
            && self.networks.is_none()
            && !self.include_members
    }

    fn check_login(&self, caller: Caller<'_>) -> Result<(), Denied> {
        match (&self.login, caller.authorization) {
            (None, _) => Ok(()),
            // Without a challenge, browsers, wget and Ansible never send the password.
            (Some(_), _) if caller.client.is_exposed() => Err(Denied::PlainHttp),
            (Some(_), None) => Err(Denied::NoCredentials),
            (Some(login), Some(header)) if login.is(header) => Ok(()),
            (Some(_), Some(_)) => Err(Denied::WrongCredentials),
        }
    }

    fn lists(&self, caller: Caller<'_>) -> bool {
        let mut networks = self.networks.iter().flatten();
        (caller.canonical()).is_some_and(|from| networks.any(|network| network.contains(&from)))
    }
}

impl Caller<'_> {
    /// An IPv6 socket shows an IPv4 client as `::ffff:a.b.c.d`.
    fn canonical(self) -> Option<IpAddr> {
        self.address.map(|it| it.to_canonical())
    }
}

/// The cluster as last read, and how it applies to a request.
#[derive(Clone, Copy, Debug)]
pub enum Members<'a> {
    Count(Option<&'a Cluster>),
    /// A failsafe request must work on an agent that has never read the cluster, so
    /// `allowlist_include_members` does not apply to it.
    Failsafe(Option<&'a Cluster>),
}

impl Members<'_> {
    async fn include(self, caller: Caller<'_>) -> bool {
        match self {
            Self::Failsafe(None) => true,
            Self::Count(cluster) | Self::Failsafe(cluster) => is_member(cluster, caller).await,
        }
    }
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

/// True if a member has the client's address. Host names are resolved only if no address matches.
async fn is_member(cluster: Option<&Cluster>, caller: Caller<'_>) -> bool {
    let Some((cluster, from)) = cluster.zip(caller.canonical()) else {
        return false;
    };
    let docs = cluster.members.values().map(|member| &member.doc);
    // The key of a primary in failsafe mode may have expired.
    let urls = docs
        .flat_map(|doc| doc.api_url.iter().chain(&doc.conn_url))
        .chain(cluster.failsafe.iter().flat_map(|it| it.values()));
    let hosts: BTreeSet<String> = urls.filter_map(|url| host(url)).collect();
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
