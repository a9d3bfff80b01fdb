//! What all machines of a new cluster have in common. `init --members` creates it, and a join token
//! carries it to the other machines.

use super::access::Access;
use super::machine::Machine;
use super::passwords;
use super::replication::{Replication, WithoutStandby};
use super::resources::Resources;
use pgherd_dcs::is_loopback;
use pgherd_managed_store::Secret;
use pgherd_tls::PostgresCa;
use pgherd_types::{Result, bail, err};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub scope: String,
    /// The first one bootstraps the cluster.
    pub databases: Vec<Machine>,
    pub witness: Option<Machine>,
    pub port: u16,
    /// `store.port`, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_port: Option<u16>,
    /// PostgreSQL's major version; `None` if the plan was created on the witness.
    pub major: Option<u32>,
    #[serde(default)]
    pub replication: Replication,
    /// `None` until the choice is made, and in a token of an earlier format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_standby: Option<WithoutStandby>,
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
    /// `restapi.managed_tls`; false in a token of an earlier format.
    #[serde(default)]
    pub managed_tls: bool,
    #[serde(default)]
    pub access: Access,
    /// `pg_hba` is in the dynamic configuration; false in a token of an earlier format.
    #[serde(default)]
    pub shares_pg_hba: bool,
    /// Of the role that `access` names.
    #[serde(default)]
    pub application_password: String,
    #[serde(default)]
    pub resources: Resources,
    /// Replaces keys in the files of all database servers with those of an adopted server or of a
    /// source cluster. Null removes a key.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub inherited: Value,
    /// The same for the first server only.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub inherited_by_first: Value,
    /// Known only on the machine whose running server becomes the first member.
    #[serde(skip)]
    pub is_adopted: bool,
    /// Known only on the machine that restores the backup.
    #[serde(skip)]
    pub source_parameters: BTreeMap<String, String>,
}

impl Plan {
    /// Generates the passwords and the secret.
    pub fn new(
        scope: &str,
        databases: &[Machine],
        witness: Option<&Machine>,
        port: u16,
    ) -> Result<Self> {
        let plan = Self {
            scope: scope.to_owned(),
            databases: databases.to_vec(),
            witness: witness.cloned(),
            port,
            store_port: None,
            major: None,
            replication: Replication::Synchronous,
            without_standby: (databases.len() > 2).then_some(WithoutStandby::Wait),
            is_adopted: false,
            tolerated_stall_s: None,
            secret: Secret::generate().expose().to_owned(),
            api_password: passwords::generate()?,
            superuser_password: passwords::generate()?,
            replication_password: passwords::generate()?,
            ca_key: Some(PostgresCa::generate()?),
            backup: None,
            from_backup: None,
            managed_tls: true,
            shares_pg_hba: true,
            inherited: Value::Null,
            inherited_by_first: Value::Null,
            access: Access::default(),
            application_password: passwords::generate()?,
            resources: Resources::default(),
            source_parameters: BTreeMap::new(),
        };
        plan.check_layout().map(|()| plan)
    }

    fn check_layout(&self) -> Result<()> {
        match (self.databases.len(), &self.witness) {
            (1, Some(_)) => return Err("a witness requires at least two --members".into()),
            (2, None) => {
                let message = err!(
                    "two machines cannot keep a quorum when either fails",
                    hint = "add a third, which needs no PostgreSQL, with --witness NAME=HOST"
                );
                return Err(message);
            }
            _ => {}
        }
        for (index, machine) in self.machines().enumerate() {
            let Machine { name, host, .. } = machine;
            let is_same = |it: &Machine| it.name.eq_ignore_ascii_case(name) || it.host == *host;
            if self.machines().take(index).any(is_same) {
                bail!("{name} has the name or host of another machine");
            }
            if self.databases.len() > 1 && is_loopback(host) {
                bail!(
                    "{name} has the loopback address {host}",
                    hint = "use an address that the other machines can reach, or try a cluster on \
                            one host with pgherd demo"
                );
            }
        }
        Ok(())
    }

    /// Two databases cannot have both durability and unattended availability.
    pub fn require_choice(&self) -> Result<()> {
        match (self.replication, self.databases.len(), self.without_standby) {
            (Replication::Synchronous, 2, None) => Err(WithoutStandby::required()),
            _ => Ok(()),
        }
    }

    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.databases.iter().chain(&self.witness)
    }

    pub fn is_first(&self, machine: &Machine) -> bool {
        self.databases
            .first()
            .is_some_and(|it| it.name == machine.name)
    }

    pub fn is_standby_cluster(&self) -> bool {
        self.inherited_by_first["bootstrap"]["dcs"]["standby_cluster"].is_object()
    }

    pub fn is_tuned(&self) -> bool {
        self.inherited["postgresql"]
            .get("default_parameters")
            .is_none()
    }

    pub fn is_witness(&self, machine: &Machine) -> bool {
        self.witness
            .as_ref()
            .is_some_and(|it| it.name == machine.name)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn plan(databases: &str, witness: Option<&str>) -> Result<Plan> {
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
            assert!(error.to_string().contains(cause), "{databases}: {error}");
        }
    }
}
