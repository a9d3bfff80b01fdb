//! `consul`: the local Consul agent, its credentials, and service registration. The environment
//! variables of Consul's own tools provide the defaults.

use super::address::host_port;
use super::error::SettingsError;
use super::secret::Secret;
use super::section::{Section, boolean};
use super::{files, identity, paths};
use pgherd_dcs::consul::{self, Consistency, ConsulServer, Service};
use pgherd_dcs::{Backend, ClientTls, Endpoint, Token};
use pgherd_tls::{ClientFiles, IdentityFiles};
use pgherd_types::{HostPort, Result, ResultExt, bail, err};
use std::path::{Path, PathBuf};

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 8500;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Consul {
    pub endpoint: Endpoint,
    pub tls: ClientFiles,
    pub token: Option<Secret>,
    /// The file that `token` was read from, and that has the current token.
    pub token_file: Option<PathBuf>,
    pub datacenter: Option<String>,
    pub consistency: Consistency,
    pub checks: Vec<String>,
    pub service: Option<Service>,
}

impl Consul {
    /// Blocks briefly to read the TLS and token files; an error names the file.
    pub fn backend(&self) -> Result<Backend> {
        let tls = self.endpoint.is_tls().then(|| ClientTls::read(&self.tls));
        let token = match &self.token_file {
            Some(path) => Some(read_token(path)?),
            None => self.token.clone(),
        };
        let token = token.map(|token| Token::new(token.expose()));
        let server = ConsulServer {
            endpoint: self.endpoint.clone(),
            tls: tls
                .transpose()
                .context("could not load the TLS files for Consul (consul.cacert, cert, key)")?,
            token: token.transpose()?,
            datacenter: self.datacenter.clone(),
            consistency: self.consistency,
            checks: self.checks.clone(),
            service: self.service.clone(),
        };
        Ok(Backend::Consul(server.shared()))
    }
}

pub fn read(section: Section) -> Result<Consul, SettingsError> {
    let endpoint = endpoint(&section)?;
    let (token, token_file) = token(&section)?;
    let consul = Consul {
        tls: tls(&section, endpoint.is_tls())?,
        endpoint,
        token,
        token_file,
        datacenter: section.text("dc")?,
        consistency: consistency(&section)?,
        checks: section.texts("checks")?.unwrap_or_default(),
        service: service(&section)?,
    };
    if !consul.checks.is_empty() {
        section.warn(
            "checks",
            err!(
                "a failing check ends this member's session without notice, but does not shorten a \
                 failover, because pgherd members wait until ttl has passed",
                hint = "remove this key"
            ),
        );
    }
    section.mark_known(&identity::DCS_KEYS);
    section.finish();
    Ok(consul)
}

fn endpoint(section: &Section) -> Result<Endpoint, SettingsError> {
    const ADDRESS: &str = "CONSUL_HTTP_ADDR";
    if let Some(url) = section.text("url")? {
        for key in ["host", "port", "scheme"] {
            if section.raw(key).is_some() {
                section.warn(key, "has no effect: url takes precedence");
            }
        }
        let (scheme, address) = split_url(&url).map_err(|e| section.error("url", e))?;
        return join_url(scheme.unwrap_or("http"), &address).map_err(|e| section.error("url", e));
    }
    let host = section.text("host")?;
    let (in_url, mut address) = match (&host, section.variable(ADDRESS)) {
        (Some(host), _) => split_url(host).map_err(|e| section.error("host", e))?,
        (None, Some(text)) => split_url(text).map_err(|e| SettingsError::at(ADDRESS, e))?,
        (None, None) => split_url(DEFAULT_HOST).map_err(|e| section.error("host", e))?,
    };
    if let Some(port) = section.port("port")? {
        address.port = port;
    }
    let configured = section.text("scheme")?;
    let scheme = match (configured.as_deref(), in_url) {
        (Some(scheme @ ("http" | "https")), _) | (None, Some(scheme)) => scheme,
        (Some(other), _) => {
            return Err(section.error("scheme", format!("must be http or https, not {other}")));
        }
        (None, None) if flag_variable(section, "CONSUL_HTTP_SSL")? == Some(true) => "https",
        (None, None) => "http",
    };
    join_url(scheme, &address).map_err(|e| section.error("host", e))
}

/// Splits `[scheme://]host[:port]`.
fn split_url(text: &str) -> Result<(Option<&str>, HostPort)> {
    if text.contains('@') {
        bail!("must not contain credentials", hint = "set consul.token");
    }
    let (scheme, bare) = match text.split_once("://") {
        Some((scheme @ ("http" | "https"), bare)) => (Some(scheme), bare),
        Some((other, _)) => bail!("the scheme must be http or https, not {other}"),
        None => (None, text),
    };
    if bare.contains(',') {
        bail!(
            "must be a single address",
            hint = "use the Consul agent on this host"
        );
    }
    let bare = bare.trim_end_matches('/');
    if bare.contains(['/', '?']) {
        bail!("must not contain a path or a query");
    }
    Ok((scheme, host_port(bare, Some(DEFAULT_PORT))?))
}

fn join_url(scheme: &str, address: &HostPort) -> Result<Endpoint> {
    consul::endpoint(&format!("{scheme}://{address}"))
}

fn flag_variable(section: &Section, name: &str) -> Result<Option<bool>, SettingsError> {
    let invalid = || SettingsError::at(name, "must be true or false");
    let parse = |text| boolean(text).ok_or_else(invalid);
    section.variable(name).map(parse).transpose()
}

/// The token, and the file that it comes from.
fn token(section: &Section) -> Result<(Option<Secret>, Option<PathBuf>), SettingsError> {
    const TOKEN: &str = "CONSUL_HTTP_TOKEN";
    const TOKEN_FILE: &str = "CONSUL_HTTP_TOKEN_FILE";
    let valid = |text: &str| Token::new(text).map(|_| (Some(Secret::new(text.trim())), None));
    if let Some(text) = section.text("token")? {
        return valid(&text).map_err(|e| section.error("token", e));
    }
    if let Some(text) = section.variable(TOKEN) {
        return valid(text).map_err(|e| SettingsError::at(TOKEN, e));
    }
    let Some(path) = section.variable(TOKEN_FILE) else {
        return Ok((None, None));
    };
    let token = read_token(Path::new(path)).map_err(|e| SettingsError::at(TOKEN_FILE, e))?;
    Ok((Some(token), Some(path.into())))
}

fn read_token(path: &Path) -> Result<Secret> {
    let text = files::read_text(path)?;
    Token::new(&text).map(|_| Secret::new(text.trim()))
}

fn tls(section: &Section, is_used: bool) -> Result<ClientFiles, SettingsError> {
    for key in ["cacert", "cert", "key"] {
        if !is_used && section.raw(key).is_some() {
            let message = err!(
                "has no effect: the address of Consul does not use https",
                hint = "set consul.scheme: https, or begin consul.url with https://"
            );
            section.warn(key, message);
        }
    }
    let variable = |name| section.variable(name).map(PathBuf::from);
    let (certificate, key) = match (paths::read(section, "cert")?, paths::read(section, "key")?) {
        (None, Some(_)) => {
            return Err(section.error("cert", "missing, but required when key is set"));
        }
        (None, None) => (
            variable("CONSUL_CLIENT_CERT"),
            variable("CONSUL_CLIENT_KEY"),
        ),
        configured => configured,
    };
    let cacert = paths::read(section, "cacert")?;
    let verify = match section.flag("verify")? {
        Some(verify) => verify,
        None => flag_variable(section, "CONSUL_HTTP_SSL_VERIFY")?.unwrap_or(true),
    };
    let insecure = !verify && cacert.is_none();
    if insecure && is_used {
        let message = err!(
            "the certificate of the Consul agent is not verified",
            hint = "set consul.cacert"
        );
        section.warn("verify", message);
    }
    Ok(ClientFiles {
        authorities: cacert.or_else(|| variable("CONSUL_CACERT")),
        identity: certificate.map(|certificate| IdentityFiles {
            certificate,
            key,
            password: None,
        }),
        insecure,
        ..ClientFiles::default()
    })
}

fn consistency(section: &Section) -> Result<Consistency, SettingsError> {
    match section.text("consistency")?.as_deref() {
        None | Some("default") => Ok(Consistency::Default),
        Some("consistent") => Ok(Consistency::Consistent),
        Some("stale") => Ok(Consistency::Stale),
        Some(other) => Err(section.error(
            "consistency",
            format!("must be default, consistent or stale, not {other}"),
        )),
    }
}

fn service(section: &Section) -> Result<Option<Service>, SettingsError> {
    let interval = section.text("service_check_interval")?;
    let service = Service {
        tags: section.texts("service_tags")?.unwrap_or_default(),
        check_interval: interval.unwrap_or_else(|| "5s".to_owned()),
        check_tls_server_name: section.text("service_check_tls_server_name")?,
    };
    if !section.flag("register_service")?.unwrap_or(false) {
        return Ok(None);
    }
    if !is_positive_duration(&service.check_interval) {
        let message = "must be a positive duration with a unit, such as 5s or 500ms";
        return Err(section.error("service_check_interval", message));
    }
    Ok(Some(service))
}

/// Consul's syntax: one or more numbers, each with a unit, as in `1m30s`.
fn is_positive_duration(text: &str) -> bool {
    const UNITS: &str = "ns us µs ms s m h";
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut numbers = text.split(|c| !is_numeric(c)).filter(|it| !it.is_empty());
    let mut units = text.split(is_numeric).filter(|it| !it.is_empty());
    text.starts_with(is_numeric)
        && !text.ends_with(is_numeric)
        && text.contains(|c| ('1'..='9').contains(&c))
        && numbers.all(|number| number.parse::<f64>().is_ok())
        && units.all(|unit| UNITS.split(' ').any(|known| known == unit))
}
