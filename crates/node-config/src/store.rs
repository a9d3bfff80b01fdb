//! `store`: the etcd cluster that pgherd runs itself.

use super::address::{host_port, is_wildcard};
use super::ctl::Ctl;
use super::error::SettingsError;
use super::paths;
use super::restapi::RestApi;
use super::section::Section;
use pgherd_managed_store::{Access, Agent, DEFAULT_PORT, MemberOptions, Secret, saved_records};
use pgherd_state_file::names;
use pgherd_tls::{ClientFiles, Issuer};
use pgherd_types::{Error, HostPort, MemberName, Result, err};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const DEFAULT_REST_PORT: u16 = 8008;
/// etcd's recommendation. Every write waits for a majority.
const MEMBERS_MAX: usize = 7;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    pub access: Access,
    pub port: u16,
    pub data_dir: Option<PathBuf>,
    pub binary: PathBuf,
    pub secure_restapi: bool,
}

/// The node that a configuration file belongs to.
pub struct Node<'a> {
    pub name: &'a MemberName,
    /// Of its REST API.
    pub address: &'a HostPort,
    pub directory: PathBuf,
}

/// The directory for the store's files on a node with a database.
pub fn directory_beside(data_dir: &Path, state_dir: Option<&Path>) -> PathBuf {
    pgherd_postgres::state_dir_for(data_dir, state_dir).join(names::STORE_DIR)
}

/// The directory for the store's files on a witness, which has no state directory.
pub fn witness_directory(
    section: &Section,
    scope: &str,
    name: &MemberName,
) -> Result<PathBuf, SettingsError> {
    let at_home = || Some(std::env::home_dir()?.join(".pgherd/witness").join(scope));
    let directory = paths::read(section, "data_dir")?;
    let directory = directory.or_else(|| Some(at_home()?.join(name.as_str())));
    directory.ok_or_else(|| section.missing("data_dir"))
}

/// The CA for the REST API, if `secure_restapi` is set.
pub fn restapi_issuer(section: &Section) -> Result<Option<Issuer>, SettingsError> {
    if section.flag("secure_restapi")? != Some(true) {
        return Ok(None);
    }
    let missing = || section.error("secure_restapi", "requires store.secret");
    Ok(Some(secret(section)?.ok_or_else(missing)?.restapi_issuer()))
}

/// `https` has the client certificate if the REST APIs use HTTPS.
pub fn read(
    section: Section,
    node: Option<Node>,
    https: Option<ClientFiles>,
) -> Result<Store, SettingsError> {
    let rest_port = node
        .as_ref()
        .map_or(DEFAULT_REST_PORT, |it| it.address.port);
    let (members, secret) = (members(&section, rest_port)?, secret(&section)?);
    if !members.is_empty() && secret.is_none() {
        let message = err!(
            "is required with store.members",
            hint = "generate one with pgherd store secret, and use it on all nodes"
        );
        return Err(section.error("secret", message));
    }
    if let Some(node) = &node {
        check_node(&section, node, &members)?;
    }
    let own = node.map(|node| {
        let agent = Agent {
            name: node.name.to_string(),
            address: node.address.to_string(),
        };
        (agent, node.directory)
    });
    let mut store = Store {
        access: Access {
            members,
            secret,
            own,
            https,
        },
        port: port(&section)?,
        data_dir: paths::read(&section, "data_dir")?,
        binary: binary(&section)?,
        secure_restapi: section.flag("secure_restapi")?.unwrap_or(false),
    };
    if let Some((_, directory)) = &store.access.own {
        store.access.apply(&saved_records(directory));
    }
    section.finish();
    Ok(store)
}

impl Store {
    /// Whether this node runs etcd. Other nodes are only clients.
    pub fn lists(&self, name: &MemberName) -> bool {
        let listed = self.access.listed();
        listed.iter().any(|agent| agent.name == name.as_str())
    }

    /// `None` for the configuration of a command, which belongs to no node.
    pub fn member_options(
        &self,
        (namespace, scope): (&str, &str),
        site: Option<String>,
        restapi: &RestApi,
        ctl: &Ctl,
    ) -> Option<MemberOptions> {
        let (own, directory) = self.access.own.clone()?;
        Some(MemberOptions {
            access: self.access.clone(),
            namespace: namespace.to_owned(),
            scope: scope.to_owned(),
            name: own.name,
            site,
            data_dir: self.data_dir.as_ref().unwrap_or(&directory).clone(),
            directory,
            binary: self.binary.clone(),
            host: restapi.connect_address.host.clone(),
            listen_host: Some(restapi.listen.host.clone()).filter(|host| !is_wildcard(host)),
            port: self.port,
            ctl: for_patronictl(ctl),
        })
    }
}

fn for_patronictl(ctl: &Ctl) -> Value {
    let mut section = json!({});
    if let Some(login) = &ctl.login {
        let password = login.password.expose();
        section["authentication"] = json!({"username": login.username, "password": password});
    }
    let tls = ctl.tls.clone().unwrap_or_default();
    let (certificate, key) = tls.identity.map(|it| (it.certificate, it.key)).unzip();
    let files = [
        ("cacert", tls.authorities),
        ("certfile", certificate),
        ("keyfile", key.flatten()),
    ];
    for (key, path) in files {
        if let Some(path) = path {
            section[key] = path.display().to_string().into();
        }
    }
    if let Some(ca) = tls.inline.first() {
        section["ca_certificate"] = String::from_utf8_lossy(&ca.bytes).into();
    }
    if tls.insecure {
        section["insecure"] = true.into();
    }
    section
}

fn members(section: &Section, default_port: u16) -> Result<Vec<Agent>, SettingsError> {
    let invalid = |message: Error| section.error("members", message);
    let Some(entries) = section.texts("members")? else {
        return Ok(Vec::new());
    };
    let mut members: Vec<Agent> = Vec::new();
    for entry in &entries {
        let agent = member(entry, default_port).map_err(invalid)?;
        let is_repeated = |it: &&Agent| it.name == agent.name || it.address == agent.address;
        if let Some(earlier) = members.iter().find(is_repeated) {
            let earlier = &earlier.name;
            return Err(invalid(err!(
                "{entry} has the name or address of {earlier}"
            )));
        }
        members.push(agent);
    }
    match members.len() {
        0 => Err(invalid(err!(
            "is empty",
            hint = "list the members, or omit the key for a single node"
        ))),
        2 => Err(invalid(err!(
            "has two members, and the loss of either would stop the cluster",
            hint = "add a third machine that runs pgherd witness"
        ))),
        1 | 3..=MEMBERS_MAX => Ok(members),
        _ => Err(invalid(err!(
            "has more than {MEMBERS_MAX} members",
            hint = "list three or five; other nodes are clients"
        ))),
    }
}

/// Parses `NAME` or `NAME=HOST[:PORT]`.
fn member(entry: &str, default_port: u16) -> Result<Agent> {
    let (name, address) = entry.split_once('=').unwrap_or((entry, entry));
    let (name, is_bare) = (name.trim(), !entry.contains('='));
    let malformed = || format!("must have entries like NAME or NAME=HOST:PORT, not \"{entry}\"");
    let address = host_port(address, Some(default_port)).map_err(|_| malformed())?;
    let is_host = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
    if name.is_empty()
        || is_bare && name.contains(':')
        || is_wildcard(&address.host)
        || !address.host.chars().all(is_host)
    {
        return Err(malformed().into());
    }
    Ok(Agent {
        name: name.to_owned(),
        address: address.to_string(),
    })
}

fn check_node(section: &Section, node: &Node, members: &[Agent]) -> Result<(), SettingsError> {
    let name = node.name.as_str();
    if name.contains('=') {
        let message = format!(
            "cannot be used by a node named {name}, because etcd does not allow `=` in a name"
        );
        return Err(section.error("members", message));
    }
    let is_listed = members.iter().any(|member| member.name == name);
    if is_listed && node.address.host.contains(':') {
        let message = err!(
            "includes this node, whose restapi.connect_address is an IPv6 address, which other \
             members cannot reach over TLS",
            hint = "use a host name"
        );
        return Err(section.error("members", message));
    }
    let address = node.address.to_string();
    match members
        .iter()
        .find(|it| it.address == address && it.name != name)
    {
        Some(other) => {
            let other = &other.name;
            let message = err!(
                "lists {other} at this node's address {address}, but this node is named {name}",
                hint = "correct name or restapi.connect_address"
            );
            Err(section.error("members", message))
        }
        None => Ok(()),
    }
}

fn secret(section: &Section) -> Result<Option<Secret>, SettingsError> {
    let invalid = |message: Error| section.error("secret", message);
    let others = section.texts("other_secrets")?.unwrap_or_default();
    let others: Result<_> = others.iter().map(|it| Secret::new(it)).collect();
    let others = others.map_err(|message| section.error("other_secrets", message))?;
    match section.raw("secret") {
        None => Ok(None),
        Some(Value::String(text)) => Secret::new(text)
            .map(|it| Some(it.also_accepting(others)))
            .map_err(invalid),
        Some(_) => Err(invalid(err!("must be a string", hint = "put it in quotes"))),
    }
}

fn port(section: &Section) -> Result<u16, SettingsError> {
    let port = section.integer("port")?.unwrap_or(DEFAULT_PORT.into());
    let port = u16::try_from(port)
        .ok()
        .filter(|port| (1..u16::MAX).contains(port));
    let message = "must be between 1 and 65534, because etcd's peers use the next port";
    port.ok_or_else(|| section.error("port", message))
}

/// A bare name is searched in `PATH`.
fn binary(section: &Section) -> Result<PathBuf, SettingsError> {
    match section.text("binary")? {
        Some(path) if path.contains('/') => Ok(paths::read(section, "binary")?.unwrap_or_default()),
        name => Ok(name.as_deref().unwrap_or("etcd").into()),
    }
}

#[cfg(test)]
mod tests;
