//! `postgresql.tls`: the CAs from which the agent issues PostgreSQL's certificate.

use super::error::SettingsError;
use super::section::Section;
use pgherd_postgres::ManagedTls;
use pgherd_tls::PostgresCa;
use pgherd_types::err;
use std::net::IpAddr;

const KEY_HINT: &str = "copy the whole value from another member, or generate the first one \
                        with pgherd tls new-key";

pub fn read(section: Section) -> Result<Option<ManagedTls>, SettingsError> {
    let tls = read_keys(&section)?;
    section.finish();
    Ok(tls)
}

/// Like `read`, without warnings about unknown keys.
pub fn read_keys(section: &Section) -> Result<Option<ManagedTls>, SettingsError> {
    if !section.exists() {
        return Ok(None);
    }
    let invalid = |cause: &str| section.error("ca_keys", err!("{cause}", hint = "{KEY_HINT}"));
    let texts = section.texts("ca_keys")?.unwrap_or_default();
    let mut keys = texts.iter().zip(1..).map(|(text, number)| {
        PostgresCa::parse(text)
            .ok_or_else(|| invalid(&format!("item {number} is incomplete or invalid")))
    });
    let tls = ManagedTls {
        issuer: keys
            .next()
            .ok_or_else(|| invalid("must list at least one key"))??,
        also_trusted: keys.collect::<Result<_, _>>()?,
        extra_hosts: section.texts("extra_hosts")?.unwrap_or_default(),
    };
    if !tls.extra_hosts.iter().all(|host| is_host(host)) {
        let message = "every item must be a host name or an IP address, without a port";
        return Err(section.error("extra_hosts", message));
    }
    Ok(Some(tls))
}

fn is_host(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_label = |label: &str| (1..64).contains(&label.len()) && label.chars().all(is_allowed);
    let name = text.strip_prefix("*.").unwrap_or(text);
    text.parse::<IpAddr>().is_ok() || name.split('.').all(is_label)
}
