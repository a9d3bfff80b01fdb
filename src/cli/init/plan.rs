//! What all machines of a new cluster have in common. `init --members` creates it, and a join token
//! carries it to the other machines.

use super::passwords;
use super::replication::Replication;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use pgherd_dcs::is_loopback;
use pgherd_managed_store::Secret;
use pgherd_node_config::address::{host_port, is_wildcard};
use pgherd_tls::PostgresCa;
use pgherd_types::HostPort;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

const REST_PORT: u16 = 8008;
/// The digit is the version of the format. A binary that would ignore `ca_key` must reject the
/// token, because the other members could not replicate from its server.
const TOKEN_PREFIX: &str = "pgherd2-";
/// Likewise for `backup`, because a member without it would leave a gap in the archive.
const BACKUP_TOKEN_PREFIX: &str = "pgherd3-";
const FIRST_TOKEN_PREFIX: &str = "pgherd1-";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub name: String,
    pub host: String,
    pub rest_port: u16,
    /// Known only for the machine that is being configured.
    #[serde(skip)]
    pub site: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub scope: String,
    /// The first one bootstraps the cluster.
    pub databases: Vec<Machine>,
    pub witness: Option<Machine>,
    pub port: u16,
    /// PostgreSQL's major version; `None` if the plan was created on the witness.
    pub major: Option<u32>,
    #[serde(default)]
    pub replication: Replication,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tolerated_stall_s: Option<u16>,
    pub secret: String,
    pub api_password: String,
    pub superuser_password: String,
    pub replication_password: String,
    /// The CA for PostgreSQL's certificates; `None` in a token of the first format.
    pub ca_key: Option<String>,
    /// The section `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Value>,
    /// The section `bootstrap.from_backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_backup: Option<Value>,
    /// Known only on the machine that restores the backup.
    #[serde(skip)]
    pub source_parameters: BTreeMap<String, String>,
}

impl Machine {
    /// Parses `NAME` or `NAME=HOST[:PORT]`, like an entry of `store.members`.
    pub fn parse(entry: &str) -> Result<Self, String> {
        let (name, address) = entry.split_once('=').unwrap_or((entry, entry));
        let HostPort { host, port } = host_port(address, Some(REST_PORT))?;
        if host.contains(':') {
            return Err("the managed store needs a host name in place of an IPv6 address".into());
        }
        let is_plain = |text: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
            !text.is_empty() && text.chars().all(is_allowed)
        };
        let name = name.trim().to_owned();
        if !is_plain(&name) || !is_plain(&host) || is_wildcard(&host) {
            return Err("must be NAME or NAME=HOST, such as pg1=10.0.0.1".into());
        }
        Ok(Self {
            name,
            host,
            rest_port: port,
            site: None,
        })
    }

    /// The entry for `store.members`.
    pub fn entry(&self) -> String {
        format!("{}={}:{}", self.name, self.host, self.rest_port)
    }
}

impl Plan {
    /// Generates the passwords and the secret.
    pub fn new(
        scope: &str,
        databases: &[Machine],
        witness: Option<&Machine>,
        port: u16,
    ) -> Result<Self, String> {
        let plan = Self {
            scope: scope.to_owned(),
            databases: databases.to_vec(),
            witness: witness.cloned(),
            port,
            major: None,
            replication: match databases.len() {
                1 => Replication::Unspecified,
                _ => Replication::Synchronous,
            },
            tolerated_stall_s: None,
            secret: Secret::generate().expose().to_owned(),
            api_password: passwords::generate()?,
            superuser_password: passwords::generate()?,
            replication_password: passwords::generate()?,
            ca_key: Some(PostgresCa::generate().map_err(|e| e.to_string())?),
            backup: None,
            from_backup: None,
            source_parameters: BTreeMap::new(),
        };
        plan.check_layout().map(|()| plan)
    }

    fn check_layout(&self) -> Result<(), String> {
        match (self.databases.len(), &self.witness) {
            (1, Some(_)) => return Err("a witness requires at least two --members".into()),
            (2, None) => {
                let message = "two machines cannot keep a quorum when either fails; hint: add a \
                               third, which needs no PostgreSQL, with --witness NAME=HOST";
                return Err(message.into());
            }
            _ => {}
        }
        for (index, machine) in self.machines().enumerate() {
            let Machine { name, host, .. } = machine;
            let is_same = |it: &Machine| it.name.eq_ignore_ascii_case(name) || it.host == *host;
            if self.machines().take(index).any(is_same) {
                return Err(format!("{name} has the name or host of another machine"));
            }
            if self.databases.len() > 1 && is_loopback(host) {
                return Err(format!(
                    "{name} has the loopback address {host}; hint: use an address that the other \
                     machines can reach, or try a cluster on one host with pgherd demo"
                ));
            }
        }
        Ok(())
    }

    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.databases.iter().chain(&self.witness)
    }

    pub fn is_witness(&self, machine: &Machine) -> bool {
        self.witness
            .as_ref()
            .is_some_and(|it| it.name == machine.name)
    }

    /// One line, which contains the passwords and the secret.
    pub fn token(&self) -> String {
        let document = serde_json::json!(self).to_string();
        let prefix = match self.backup.as_ref().or(self.from_backup.as_ref()) {
            Some(_) => BACKUP_TOKEN_PREFIX,
            None => TOKEN_PREFIX,
        };
        format!("{prefix}{}", BASE64.encode(document))
    }

    /// The error does not contain the text.
    pub fn from_token(text: &str) -> Result<Self, String> {
        let decode = || {
            let text: String = text.split_whitespace().collect();
            let prefixes = [FIRST_TOKEN_PREFIX, TOKEN_PREFIX, BACKUP_TOKEN_PREFIX];
            let encoded = prefixes.iter().find_map(|it| text.strip_prefix(it))?;
            let document = BASE64.decode(encoded).ok()?;
            serde_json::from_slice(&document).ok()
        };
        decode().ok_or_else(|| {
            format!(
                "the join token is missing, incomplete or invalid; hint: provide the whole line \
                 that begins with {TOKEN_PREFIX} or {BACKUP_TOKEN_PREFIX} on standard input"
            )
        })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn plan(databases: &str, witness: Option<&str>) -> Result<Plan, String> {
        let databases: Result<Vec<_>, _> = databases.split(',').map(Machine::parse).collect();
        let witness = witness.map(Machine::parse).transpose()?;
        Plan::new("demo", &databases?, witness.as_ref(), 5432)
    }

    #[test]
    fn unusable_layouts_are_rejected() {
        for (databases, witness, cause) in [
            ("a,b", None, "--witness"),
            ("a", Some("w"), "at least two"),
            ("a,b", Some("A=w"), "another machine"),
            ("a=h,b=h:8009,c", None, "another machine"),
            ("a,b,c=localhost", None, "loopback"),
            ("a,b,c=[2001:db8::1]", None, "IPv6"),
            ("a,b,c=0.0.0.0", None, "NAME=HOST"),
            ("a,b,c:8008", None, "NAME=HOST"),
            ("a,b,c\nd=h", None, "NAME=HOST"),
            ("a,b,", None, "NAME=HOST"),
        ] {
            let error = plan(databases, witness).err().expect(databases);
            assert!(error.contains(cause), "{databases}: {error}");
        }
    }

    #[test]
    fn a_token_of_the_first_format_keeps_its_meaning() {
        let document = r#"{"scope":"s","databases":[],"witness":null,"port":1,"major":15,
            "secret":"a","api_password":"b","superuser_password":"c","replication_password":"d"}"#;
        let plan = Plan::from_token(&format!("pgherd1-{}", BASE64.encode(document))).unwrap();
        assert!(plan.replication == Replication::Unspecified && plan.ca_key.is_none());
    }

    #[test]
    fn a_token_survives_line_wrapping_but_not_truncation() {
        let plan = plan("a,b", Some("w")).unwrap();
        let token = plan.token();
        let (head, tail) = token.split_at(80);
        assert!(Plan::from_token(&format!(" {head}\r\n{tail}\n")) == Ok(plan));
        for end in 0..token.len() {
            assert!(Plan::from_token(&token[..end]).is_err(), "{end}");
        }
    }
}
