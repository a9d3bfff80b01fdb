//! The running cluster for which `join-token` prints a token.

use super::machine::Machine;
use crate::cli::console::Stop;
use crate::cli::session::Session;
use crate::cli::variables;
use pgherd_agent::wire::postgres_options;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::server::control_data;
use pgherd_postgres::{admits_member, cached_dynamic};
use pgherd_types::{Cluster, Error, RecordedState, Result, ResultExt, bail, err, suggestion};
use serde_json::{Map, Value, json};
use std::path::Path;

pub struct SourceCluster<'a> {
    pub session: &'a Session<'a>,
    /// This member's file, in two forms.
    pub settings: NodeSettings,
    pub configuration: Map<String, Value>,
    pub cluster: Result<Cluster>,
    pub dynamic: DynamicConfig,
}

impl<'a> SourceCluster<'a> {
    /// Succeeds without the DCS, whose quorum may need the new machine.
    pub async fn read(session: &'a Session<'a>, file: &Path) -> Result<Self> {
        let unusable =
            |e| Error::from(e).with_hint("run this command on a database server, as postgres");
        let settings = pgherd_node_config::load(file, variables())
            .map_err(unusable)?
            .settings;
        let tree = pgherd_node_config::merged(Some(file), variables()).map_err(unusable)?;
        let cluster = session
            .cluster(&settings.scope)
            .await
            .map_err(Stop::into_error);
        let stored = cluster
            .as_ref()
            .ok()
            .and_then(|it| Some(it.config.as_ref()?.text.clone()));
        let text = stored.or_else(|| cached_dynamic(&settings.postgresql.data_dir));
        let dynamic = DynamicConfig::first(text.as_ref().unwrap_or(&settings.bootstrap.dcs))
            .unwrap_or_default();
        Ok(Self {
            session,
            configuration: tree.as_object().cloned().unwrap_or_default(),
            settings,
            cluster,
            dynamic,
        })
    }

    pub fn cluster(&self) -> Result<&Cluster> {
        self.cluster.as_ref().map_err(Error::clone)
    }

    pub fn major_version(&self) -> Result<u32> {
        let data_dir = &self.settings.postgresql.data_dir;
        control_data::major_version(data_dir).ok_or_else(|| {
            err!(
                "could not read the PostgreSQL version in {}",
                data_dir.display(),
                hint = "run this command on a running member"
            )
        })
    }

    pub fn voters(&self) -> Vec<Machine> {
        let Some(mut access) = self.settings.dcs.managed().map(|it| it.access.clone()) else {
            return Vec::new();
        };
        if let Ok(cluster) = &self.cluster {
            access.apply(&cluster.records);
        }
        access
            .members
            .iter()
            .filter_map(|it| machine(&it.name, &it.address))
            .collect()
    }

    /// The voters, the running members and the recorded ones, in that order.
    pub fn machines(&self) -> Vec<Machine> {
        let mut all = self.voters();
        if let Ok(Cluster {
            members, records, ..
        }) = &self.cluster
        {
            all.extend(members.values().filter_map(|it| {
                machine(
                    it.name.as_str(),
                    it.doc.api_url.as_ref()?.split('/').nth(2)?,
                )
            }));
            let recorded = records
                .by_name
                .iter()
                .filter(|(_, it)| it.state != RecordedState::Removed);
            all.extend(
                recorded.filter_map(|(name, it)| machine(name.as_str(), it.address.as_ref()?)),
            );
        }
        all
    }

    /// Parses `NAME[=HOST]`. A known machine must keep both its name and its address.
    pub fn identify(&self, text: &str) -> Result<Machine> {
        let new = Machine::parse_with_port(text, self.settings.restapi.connect_address.port)
            .with_context(|| format!("invalid machine {text}"))?;
        let machines = self.machines();
        let is_meant = |it: &&Machine| {
            it.name == text || Machine::parse_with_port(text, it.rest_port).is_ok_and(|m| m == **it)
        };
        if let Some(known) = machines.iter().find(is_meant) {
            return Ok(known.clone());
        }
        // A name alone is a typo, unless this cluster's names are host names.
        let names_are_hosts = machines.is_empty() || machines.iter().any(|it| it.name == it.host);
        if !text.contains('=') && !names_are_hosts {
            return Err(err!("the cluster has no machine {text}")
                .with_hints(suggestion(text, machines.iter().map(|it| &it.name)))
                .with_hint(format!("a new machine needs its address, as {text}=HOST")));
        }
        self.require_unused(&new).map(|()| new)
    }

    pub fn require_unused(&self, new: &Machine) -> Result<()> {
        let conflicts = |it: &Machine| {
            it.name.eq_ignore_ascii_case(&new.name)
                || (&it.host, it.rest_port) == (&new.host, new.rest_port)
        };
        if let Some(other) = self.machines().into_iter().find(conflicts) {
            bail!(
                "{} conflicts with the member {}",
                new.entry(),
                other.entry(),
                hint = "choose another name and address, or first run pgherd member remove {}",
                pgherd_types::shell_word(&other.name)
            );
        }
        if self
            .settings
            .virtual_ips
            .iter()
            .any(|it| new.host.parse() == Ok(it.address))
        {
            bail!(
                "{} is the virtual IP address",
                new.host,
                hint = "use the machine's own address"
            );
        }
        Ok(())
    }

    /// The change of the dynamic configuration that lets these machines replicate.
    pub fn admission<'m>(&self, machines: impl Iterator<Item = &'m Machine>) -> Result<Value> {
        let (options, before) = (
            postgres_options(&self.settings),
            &self.dynamic.postgresql.networks,
        );
        let mut networks = before.clone();
        for machine in machines.filter(|it| !admits_member(&options, &self.dynamic.text, &it.host))
        {
            if !self
                .cluster
                .as_ref()
                .is_ok_and(|it| it.members.values().all(|member| member.doc.reads_records))
            {
                bail!(
                    "postgresql.pg_hba does not admit {}",
                    machine.host,
                    hint = "start or upgrade all agents, or first add its address for all databases and for replication"
                );
            }
            machine
                .addresses()?
                .into_iter()
                .try_for_each(|it| networks.allow(it.into()))?;
            eprintln!(
                "note: adding {} to postgresql.allowed_networks",
                machine.host
            );
        }
        Ok(if networks == *before {
            json!({})
        } else {
            networks.patch()
        })
    }

    pub async fn patch(&self, change: &Value) -> Result<(), Stop> {
        if *change == json!({}) {
            return Ok(());
        }
        match self.session.patch_config(self.cluster()?, change).await? {
            response if response.status == 200 => Ok(()),
            response => bail!(
                "could not change the dynamic configuration: {}",
                response.summary()
            ),
        }
    }
}

fn machine(name: &str, address: &str) -> Option<Machine> {
    let parsed = Machine::parse(&format!("_={address}")).ok()?;
    Some(Machine {
        name: name.to_owned(),
        ..parsed
    })
}
