//! The agent that a configuration file belongs to, for commands that must work without the DCS.

use super::identity::Identity;
use super::section::Section;
use super::{address, paths, restapi};
use pgherd_types::{HostPort, MemberName};
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalAgent {
    pub name: MemberName,
    /// The URL that the agent publishes in its member key.
    pub api_url: String,
    pub address: HostPort,
    /// The certificate of the REST API.
    pub certificate: Option<PathBuf>,
}

/// `None` unless the file has a valid member name and address. A client's file needs neither.
/// `has_issuer` means that the REST API uses a certificate that the agent issues.
pub fn read(identity: &Identity, section: &Section, has_issuer: bool) -> Option<LocalAgent> {
    let listen = address::host_port(&section.text("listen").ok()??, None).ok()?;
    let address = restapi::connect_address(section, &listen, None).ok()?;
    let certificate = paths::read(section, "certfile").ok()?;
    let scheme = if certificate.is_some() || has_issuer {
        "https"
    } else {
        "http"
    };
    Some(LocalAgent {
        name: identity.name().ok()?,
        api_url: format!("{scheme}://{address}/patroni"),
        address,
        certificate,
    })
}
