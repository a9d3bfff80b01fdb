//! `restapi`: the addresses, the access rules and the certificates of the REST API.

use super::address::{host_port, is_wildcard};
use super::error::SettingsError;
use super::secret::Secret;
use super::section::Section;
use super::tls;
use pgherd_api::headers::{AllHeaders, ExtraHeaders, ServerTokens};
use pgherd_tls::{Issuer, ServerFiles, ServerIdentity};
use pgherd_types::{HostPort, Result, err};
use std::time::Duration;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BasicCredentials {
    pub username: String,
    pub password: Secret,
}

/// Operating systems limit the queue to about this length.
const QUEUE_MAX: u32 = 4096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestApi {
    /// The address to listen on. An empty host or `*` means all addresses of this machine.
    pub listen: HostPort,
    /// The address for other members and clients.
    pub connect_address: HostPort,
    /// Credentials required for unsafe (state-changing) requests.
    pub authentication: Option<BasicCredentials>,
    /// Networks, addresses and host names that may send such requests. Empty means all.
    pub allowlist: Vec<String>,
    /// Also accepted, while the password is being changed.
    pub other_passwords: Vec<Secret>,
    /// All members of the cluster may send such requests.
    pub allowlist_include_members: bool,
    /// Extra headers added to every response.
    pub headers: AllHeaders,
    /// The certificates for HTTPS. `None` means HTTP.
    pub tls: Option<ServerFiles>,
    /// The listen backlog. `None` means the default.
    pub request_queue_size: Option<u32>,
    /// How long a client may take for the TLS handshake.
    pub handshake_timeout: Option<Duration>,
    /// How long a client may take to send the headers of its request.
    pub request_timeout: Option<Duration>,
}

impl RestApi {
    /// Whether `managed_tls` provides the certificate. The port then also serves plain HTTP.
    pub fn has_managed_tls(&self) -> bool {
        self.tls
            .iter()
            .any(|tls| matches!(tls.identity, ServerIdentity::Managed { .. }))
    }

    /// The URL in the member key.
    pub fn api_url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}/patroni", self.connect_address)
    }
}

/// `issuer` replaces the certificate files.
pub fn read(section: Section, issuer: Option<Issuer>) -> Result<RestApi, SettingsError> {
    let listen = section.required_text("listen")?;
    let listen = host_port(&listen, None).map_err(|message| section.error("listen", message))?;
    let connect_address = connect_address(&section, &listen, None)?;
    let authentication = authentication(&section)?;
    let other_passwords = other_passwords(&section)?;
    let allowlist = section.texts("allowlist")?.unwrap_or_default();
    let allowlist_include_members = section.flag("allowlist_include_members")?.unwrap_or(false);
    let headers = headers(&section)?;
    let hosts = [connect_address.host.as_str(), "localhost", "127.0.0.1"].map(str::to_owned);
    let tls = tls::server(&section, issuer.map(|it| it.for_hosts(hosts.into())))?;
    if tls.is_some() {
        check_https_address(&section, &connect_address);
    }
    // `restapi_tls` reads them, because they depend on other sections.
    section.mark_known(&["managed_tls", "ca_certificate"]);
    let request_queue_size = request_queue_size(&section)?;
    let handshake_timeout = section.seconds("handshake_timeout")?;
    let request_timeout = section.seconds("request_timeout")?;
    // Accepted but ignored, because requests do not wait for a thread.
    section.integer("thread_pool_size")?;
    section.finish();
    Ok(RestApi {
        listen,
        connect_address,
        authentication,
        allowlist,
        other_passwords,
        allowlist_include_members,
        headers,
        tls,
        request_queue_size,
        handshake_timeout,
        request_timeout,
    })
}

pub(super) fn check_https_address(section: &Section, connect_address: &HostPort) {
    if connect_address.host.contains(':') {
        section.warn(
            "connect_address",
            err!(
                "is an IPv6 address, which other members cannot reach over https",
                hint = "use a host name"
            ),
        );
    }
}

fn request_queue_size(section: &Section) -> Result<Option<u32>, SettingsError> {
    let Some(size) = section.integer("request_queue_size")? else {
        return Ok(None);
    };
    match u32::try_from(size) {
        Ok(size) if size <= QUEUE_MAX => Ok(Some(size)),
        _ => Err(section.error(
            "request_queue_size",
            format!("must be between 0 and {QUEUE_MAX}"),
        )),
    }
}

fn headers(section: &Section) -> Result<AllHeaders, SettingsError> {
    let tokens = match section
        .text("server_tokens")?
        .map(|text| text.to_ascii_lowercase())
        .as_deref()
    {
        None | Some("original") => ServerTokens::Original,
        Some("minimal") => ServerTokens::Minimal,
        Some("productonly") => ServerTokens::ProductOnly,
        Some(_) => {
            section.warn(
                "server_tokens",
                "must be original, minimal or productonly; using original",
            );
            ServerTokens::Original
        }
    };
    let of = |key: &str, tokens| {
        ExtraHeaders::new(&section.parameters(key)?, tokens)
            .map_err(|message| section.error(key, message))
    };
    Ok(AllHeaders {
        every: of("http_extra_headers", tokens)?,
        encrypted: of("https_extra_headers", ServerTokens::Original)?,
    })
}

/// Reads `connect_address`. It defaults to the first address in `listen`, unless that is a wildcard
/// address.
pub fn connect_address(
    section: &Section,
    listen: &HostPort,
    default_port: Option<u16>,
) -> Result<HostPort, SettingsError> {
    let key = "connect_address";
    match section.text(key)? {
        Some(text) => {
            let address =
                host_port(&text, default_port).map_err(|message| section.error(key, message))?;
            match is_wildcard(&address.host) {
                true => Err(section.error(
                    key,
                    format!(
                        "must be a specific address that the other members can reach, not {text}"
                    ),
                )),
                false => Ok(address),
            }
        }
        None if is_wildcard(&listen.host) => Err(section.error(
            key,
            "missing, but required because `listen` is a wildcard address",
        )),
        None => Ok(listen.clone()),
    }
}

/// Reads the credentials of a section. `auth: user:password` is the legacy form.
pub fn authentication(section: &Section) -> Result<Option<BasicCredentials>, SettingsError> {
    if let Some(old) = section.text("auth")? {
        let (username, password) = old
            .split_once(':')
            .ok_or_else(|| section.error("auth", "must be username:password"))?;
        return Ok(Some(BasicCredentials {
            username: username.to_owned(),
            password: Secret::new(password),
        }));
    }
    let login = section.section("authentication")?;
    let credentials = match (login.text("username")?, login.text("password")?) {
        (None, None) => None,
        (None, Some(_)) => return Err(login.missing("username")),
        (Some(_), None) => return Err(login.missing("password")),
        (Some(username), Some(password)) => Some(BasicCredentials {
            username,
            password: Secret::new(password),
        }),
    };
    login.finish();
    Ok(credentials)
}

pub(crate) fn other_passwords(section: &Section) -> Result<Vec<Secret>, SettingsError> {
    Ok(section
        .texts("other_passwords")?
        .into_iter()
        .flatten()
        .map(Secret::new)
        .collect())
}
