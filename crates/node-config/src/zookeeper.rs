//! `zookeeper`: the servers of the ensemble, TLS, credentials and the ACL of new nodes.

use super::address::host_port;
use super::error::SettingsError;
use super::section::Section;
use super::{identity, paths};
use pgherd_dcs::zookeeper::{Acl, Credential, PERMISSIONS, ZooKeeperServer};
use pgherd_dcs::{Backend, ClientTls};
use pgherd_tls::{ClientFiles, IdentityFiles, Password};
use pgherd_types::{HostPort, Result, ResultExt, bail, err};
use serde_json::Value;

const DEFAULT_PORT: u16 = 2181;
const TLS_KEYS: [&str; 5] = ["cacert", "cert", "key", "key_password", "verify"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZooKeeper {
    pub addresses: Vec<HostPort>,
    /// The path that precedes the namespace. It is empty, or begins with `/`.
    pub chroot: String,
    pub tls: Option<ClientFiles>,
    pub credentials: Vec<Credential>,
    /// Empty if every client may access new nodes.
    pub acl: Vec<Acl>,
}

impl ZooKeeper {
    /// The addresses as text, for messages.
    pub fn names(&self) -> String {
        let names: Vec<_> = self.addresses.iter().map(HostPort::to_string).collect();
        names.join(", ")
    }

    /// Blocks briefly to read the TLS files; an error names the file.
    pub fn backend(&self) -> Result<Backend> {
        let mut server = ZooKeeperServer::new(self.addresses.clone());
        if let Some(files) = &self.tls {
            let secured = ClientTls::read(files).and_then(|tls| server.with_tls(&tls));
            server = secured.context(
                "could not load the TLS files for ZooKeeper (zookeeper.cacert, cert, key)",
            )?;
        }
        server.credentials.clone_from(&self.credentials);
        if !self.acl.is_empty() {
            server.acl.clone_from(&self.acl);
        }
        Ok(Backend::ZooKeeper {
            server: server.shared(),
            chroot: self.chroot.clone(),
        })
    }
}

pub fn read(section: Section) -> Result<ZooKeeper, SettingsError> {
    let text = match section.raw("hosts") {
        Some(Value::Array(_)) => section.texts("hosts")?.unwrap_or_default().join(","),
        _ => section.required_text("hosts")?,
    };
    let (addresses, chroot) = hosts(&text).map_err(|cause| section.error("hosts", cause))?;
    let zookeeper = ZooKeeper {
        addresses,
        chroot,
        tls: tls(&section)?,
        credentials: credentials(&section.section("auth_data")?)?,
        acl: acl(&section.section("set_acls")?)?,
    };
    section.mark_known(&identity::DCS_KEYS);
    section.finish();
    Ok(zookeeper)
}

/// Parses `host[:port],...[/chroot]`.
fn hosts(text: &str) -> Result<(Vec<HostPort>, String)> {
    if text.contains('@') || text.contains("://") {
        let message = err!(
            "must be host:port without a scheme or credentials",
            hint = "set zookeeper.use_ssl or zookeeper.auth_data"
        );
        return Err(message.to_owned());
    }
    let (list, path) = text.split_once('/').unwrap_or((text, ""));
    if path.contains(',') {
        bail!("only the last address may be followed by a path");
    }
    let mut addresses = Vec::new();
    for item in list.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let address = host_port(item, Some(DEFAULT_PORT))?;
        if address.host.is_empty() || address.host.contains(char::is_whitespace) {
            bail!("{item:?} is not host:port");
        }
        addresses.push(address);
    }
    if addresses.is_empty() {
        bail!("must list at least one server");
    }
    let parts = path.trim().split('/').filter(|part| !part.is_empty());
    Ok((addresses, parts.flat_map(|part| ["/", part]).collect()))
}

fn tls(section: &Section) -> Result<Option<ClientFiles>, SettingsError> {
    if !section.flag("use_ssl")?.unwrap_or(false) {
        for key in TLS_KEYS.iter().filter(|key| section.raw(key).is_some()) {
            section.warn(
                key,
                err!("has no effect", hint = "set zookeeper.use_ssl: true"),
            );
        }
        return Ok(None);
    }
    let (certificate, key) = (paths::read(section, "cert")?, paths::read(section, "key")?);
    if certificate.is_none() && key.is_some() {
        return Err(section.error("cert", "missing, but required when key is set"));
    }
    let password = section.text("key_password")?.map(Password::new);
    let insecure = !section.flag("verify")?.unwrap_or(true);
    if insecure {
        let message = err!(
            "the certificates of the ZooKeeper servers are not verified",
            hint = "remove this key, and set zookeeper.cacert"
        );
        section.warn("verify", message);
    }
    Ok(Some(ClientFiles {
        authorities: paths::read(section, "cacert")?,
        identity: certificate.map(|certificate| IdentityFiles {
            certificate,
            key,
            password,
        }),
        insecure,
        ..ClientFiles::default()
    }))
}

fn credentials(section: &Section) -> Result<Vec<Credential>, SettingsError> {
    let credential = |scheme: &String| {
        let secret = section.required_text(scheme)?;
        if matches!(scheme.as_str(), "digest" | "sasl") && !secret.contains(':') {
            return Err(section.error(scheme, "must be user:password"));
        }
        let scheme = scheme.clone();
        Ok(Credential { scheme, secret })
    };
    let schemes = section.entries().map(|(scheme, _)| scheme);
    schemes.map(credential).collect()
}

/// A principal is the subject of a certificate, or `scheme:id`.
fn acl(section: &Section) -> Result<Vec<Acl>, SettingsError> {
    let entry = |principal: &String| {
        let mut permissions = 0;
        for name in section.texts(principal)?.unwrap_or_default() {
            let mut known = PERMISSIONS.iter();
            let Some((_, bits)) = known.find(|(it, _)| it.eq_ignore_ascii_case(&name)) else {
                let message = err!(
                    "unknown permission {name}",
                    hint = "use CREATE, READ, WRITE, DELETE, ADMIN or ALL"
                );
                return Err(section.error(principal, message));
            };
            permissions |= bits;
        }
        let prefixed = principal
            .split_once(':')
            .filter(|(it, _)| !it.contains('='));
        let (scheme, id) = prefixed.unwrap_or(("x509", principal));
        Ok(Acl {
            scheme: scheme.to_owned(),
            id: id.to_owned(),
            permissions,
        })
    };
    let principals = section.entries().map(|(principal, _)| principal);
    principals.map(entry).collect()
}
