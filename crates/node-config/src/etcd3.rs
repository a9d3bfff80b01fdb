//! `etcd3` or `etcd`: the DCS endpoints and credentials. Both sections have the same keys; `etcd`
//! selects the legacy v2 API.

use super::address::host_port;
use super::dcs_kind::Kind;
use super::error::SettingsError;
use super::secret::Secret;
use super::section::Section;
use super::{identity, paths};
use pgherd_dcs::etcd::{self, EtcdApi, EtcdLogin, EtcdServer, Srv};
use pgherd_dcs::{Backend, ClientTls, Endpoint};
use pgherd_tls::{ClientFiles, IdentityFiles};
use pgherd_types::{Result, ResultExt, bail, err};
use serde_json::Value;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Etcd3 {
    /// In configuration order. Empty only if the endpoints are discovered through DNS.
    pub endpoints: Vec<Endpoint>,
    /// The DNS records that provide the endpoints.
    pub srv: Option<Srv>,
    /// Use only these endpoints, for example because they are proxies. Otherwise the remaining etcd
    /// members are discovered.
    pub use_proxies: bool,
    /// CA certificates and the client certificate, for `https` endpoints.
    pub tls: ClientFiles,
    /// The user name and password in etcd.
    pub login: Option<(String, Secret)>,
    /// Move etcd's leadership away from the primary's host.
    pub move_leader: bool,
    pub api: EtcdApi,
}

impl Etcd3 {
    /// Builds the etcd client options. Blocks briefly to read the TLS files; an error names the
    /// file.
    pub fn backend(&self) -> Result<Backend> {
        let login = self.login.as_ref();
        let section = Kind::Etcd(self.api).section();
        let maybe_tls = self.srv.is_some() || self.endpoints.iter().any(Endpoint::is_tls);
        let tls = maybe_tls.then(|| ClientTls::read(&self.tls));
        let server = EtcdServer {
            endpoints: self.endpoints.clone(),
            first_is_local: false,
            srv: self.srv.clone(),
            discover: !self.use_proxies,
            tls: tls.transpose().with_context(|| {
                format!("could not load the TLS files for etcd ({section}.cacert, cert, key)")
            })?,
            login: login.map(|(username, password)| EtcdLogin {
                username: username.clone(),
                password: password.expose().to_owned(),
            }),
            move_leader: self.move_leader,
        };
        Ok(Backend::Etcd {
            api: self.api,
            server: server.shared(),
        })
    }
    /// The endpoints as text, for messages.
    pub fn names(&self) -> String {
        match &self.srv {
            Some(srv) => format!("the SRV records of {}", srv.domain),
            None => self
                .endpoints
                .iter()
                .map(Endpoint::to_string)
                .collect::<Vec<_>>()
                .join(", "),
        }
    }
}

/// Keys that provide the endpoints. As in Patroni, the first one that is set is used.
const SOURCES: [&str; 7] = [
    "proxy",
    "srv",
    "discovery_srv",
    "srv_domain",
    "hosts",
    "host",
    "url",
];
/// The keys in `SOURCES` that name a DNS domain.
const DOMAINS: [&str; 3] = ["srv", "discovery_srv", "srv_domain"];

pub fn read(section: Section, api: EtcdApi) -> Result<Etcd3, SettingsError> {
    let protocol = section
        .text("protocol")?
        .unwrap_or_else(|| "http".to_owned());
    if !matches!(protocol.as_str(), "http" | "https") {
        return Err(section.error("protocol", format!("must be http or https, not {protocol}")));
    }
    let (mut endpoints, mut srv, mut in_url) = (Vec::new(), None, None);
    let suffix = section.text("srv_suffix")?;
    for (key, text) in sources(&section)? {
        if DOMAINS.contains(&key) {
            let domain =
                srv_domain(&text, suffix.clone()).map_err(|message| section.error(key, message))?;
            srv = Some(Srv {
                always_tls: protocol == "https",
                ..domain
            });
            continue;
        }
        let (bare, login) = split_credentials(&text);
        in_url = in_url.or(login);
        endpoints.push(endpoint(&bare, &protocol).map_err(|message| section.error(key, message))?);
    }
    if srv.is_none() && suffix.is_some() {
        let srv = section.path_of("srv");
        section.warn(
            "srv_suffix",
            format!("has no effect: DNS discovery ({srv}) is not in use"),
        );
    }
    if endpoints.is_empty() && srv.is_none() {
        let mut hint =
            "specify the etcd endpoints as host:port, in a list or separated by commas".to_owned();
        if !section.exists() {
            hint.push_str(", add a consul, kubernetes or zookeeper section, or add a store section so that pgherd runs etcd itself");
        }
        let message = err!("missing required key").with_hint(hint);
        return Err(section.error("hosts", message));
    }
    let use_proxies =
        section.flag("use_proxies")?.unwrap_or(false) || section.text("proxy")?.is_some();
    let login = login(&section)?.or(in_url);
    let move_leader = section.flag("move_leader")?.unwrap_or(false);
    if move_leader && api == EtcdApi::V2 {
        section.warn(
            "move_leader",
            "has no effect: etcd's v2 API cannot transfer etcd leadership, and no lease depends on it",
        );
    }
    let maybe_tls = srv.is_some() || endpoints.iter().any(Endpoint::is_tls);
    let tls = tls(&section, maybe_tls)?;
    section.mark_known(&identity::DCS_KEYS);
    section.finish();
    Ok(Etcd3 {
        endpoints,
        srv,
        use_proxies,
        tls,
        login,
        move_leader,
        api,
    })
}

/// The values of the first key in `SOURCES` that is set, each with the name of that key. Warns
/// about the others.
fn sources(section: &Section) -> Result<Vec<(&'static str, String)>, SettingsError> {
    let mut found = Vec::new();
    for source in SOURCES {
        let texts = match section.raw(source) {
            Some(Value::Array(_)) if source == "hosts" => {
                section.texts(source)?.unwrap_or_default()
            }
            _ if source == "hosts" => section
                .text(source)?
                .map(|text| parts(&text))
                .unwrap_or_default(),
            _ => section.text(source)?.into_iter().collect(),
        };
        match found.is_empty() {
            true => found = texts.into_iter().map(|text| (source, text)).collect(),
            false if !texts.is_empty() => {
                section.warn(
                    source,
                    format!("has no effect: {} takes precedence", found[0].0),
                );
            }
            false => {}
        }
    }
    Ok(found)
}

fn parts(text: &str) -> Vec<String> {
    text.split(',')
        .map(|host| host.trim().to_owned())
        .filter(|host| !host.is_empty())
        .collect()
}

fn login(section: &Section) -> Result<Option<(String, Secret)>, SettingsError> {
    match (section.text("username")?, section.text("password")?) {
        (Some(username), Some(password)) => Ok(Some((username, Secret::new(password)))),
        (None, None) => Ok(None),
        (Some(_), None) => {
            Err(section.error("password", "missing, but required when username is set"))
        }
        (None, Some(_)) => {
            Err(section.error("username", "missing, but required when password is set"))
        }
    }
}

/// Warns about TLS files if no endpoint uses TLS.
fn tls(section: &Section, maybe_used: bool) -> Result<ClientFiles, SettingsError> {
    let path = |key: &str| paths::read(section, key);
    let (authorities, certificate, key) = (path("cacert")?, path("cert")?, path("key")?);
    if !maybe_used {
        for name in ["cacert", "cert", "key"]
            .into_iter()
            .filter(|name| section.raw(name).is_some())
        {
            let protocol = section.path_of("protocol");
            section.warn(
                name,
                err!(
                    "has no effect: no endpoint uses https",
                    hint = "set {protocol}: https"
                ),
            );
        }
    }
    if certificate.is_none() && key.is_some() {
        return Err(section.error("cert", "missing, but required when key is set"));
    }
    let identity = certificate.map(|certificate| IdentityFiles {
        certificate,
        key,
        password: None,
    });
    let is_off = |key| section.flag(key).map(|it| it == Some(false));
    Ok(ClientFiles {
        authorities,
        identity,
        insecure: is_off("verify")?,
        any_name: is_off("verify_hostname")?,
        ..ClientFiles::default()
    })
}

/// Splits the credentials from a URL such as `http://user:password@host`.
fn split_credentials(text: &str) -> (String, Option<(String, Secret)>) {
    let (scheme, rest) = text
        .split_once("://")
        .map_or(("", text), |(scheme, rest)| (scheme, rest));
    let Some((user, host)) = rest.rsplit_once('@') else {
        return (text.to_owned(), None);
    };
    let bare = if scheme.is_empty() {
        host.to_owned()
    } else {
        format!("{scheme}://{host}")
    };
    let login = user
        .split_once(':')
        .map(|(name, password)| (decoded(name), Secret::new(decoded(password))));
    (bare, login)
}

/// Decodes percent-encoded characters of a URL.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let code = after
            .get(..2)
            .filter(|_| *first == b'%')
            .and_then(|hex| std::str::from_utf8(hex).ok());
        match code.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Validates the domain and suffix of the SRV records.
fn srv_domain(text: &str, suffix: Option<String>) -> Result<Srv> {
    let is_name = |text: &str| {
        text.chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
    };
    if text.is_empty() || text.len() > 200 || !is_name(text) {
        bail!("must be a domain name, not {text}");
    }
    if suffix
        .as_deref()
        .is_some_and(|suffix| suffix.is_empty() || suffix.len() > 40 || !is_name(suffix))
    {
        bail!("srv_suffix must be the part of the SRV record name that follows _etcd-client-");
    }
    Ok(Srv {
        domain: text.to_owned(),
        suffix,
        always_tls: false,
        name_server: None,
    })
}

fn endpoint(text: &str, protocol: &str) -> Result<Endpoint> {
    let (scheme, bare) = text.split_once("://").unwrap_or((protocol, text));
    if !matches!(scheme, "http" | "https") {
        bail!("must begin with http:// or https://, or be host:port, not {text}");
    }
    let address = host_port(bare.trim_end_matches('/'), Some(2379))?;
    if address.host.is_empty() || address.host.contains(['/', ' ']) {
        bail!("must be host:port, not {text}");
    }
    etcd::endpoint(&format!("{scheme}://{address}"))
}
