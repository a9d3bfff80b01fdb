//! The leader's part of a rotation. Each attempt starts from the `operation` key and from this
//! member's file, so the next leader can continue.

use super::protocol::{Inventory, Message};
use pgherd_managed_store::{Agent, Agents};
use pgherd_membership::Role;
use pgherd_node_config::rotation::{NewSecrets, SharedSecret};
use pgherd_node_config::{NodeSettings, Source};
use pgherd_postgres::{Postgres, change_passwords};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{
    Error, NodeStatus, PhaseResult, RecordedState, Result, ResultExt, Rotation, RotationPhase,
    bail, err,
};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Leader {
    pub source: Source,
    pub postgres: Arc<Postgres>,
}

/// The machines that have completed the current phase, by name.
pub(super) type Completed = BTreeMap<String, Inventory>;

impl Leader {
    /// An error begins with the name of the machine for which the rotation waits.
    pub async fn attempt(
        &self,
        status: &NodeStatus,
        rotation: &Rotation,
        completed: &mut Completed,
    ) -> Result<PhaseResult> {
        let (phase, me) = (rotation.phase, status.name.as_str());
        let settings = self.load().await.context(me)?;
        let (agents, machines) = machines(&settings, status, rotation).context(me)?;
        let is_usable = |it: &NewSecrets| match phase {
            RotationPhase::Distributing => it.phase < RotationPhase::Retiring,
            RotationPhase::Confirming => it.phase >= RotationPhase::Retiring,
            _ => rotation.secrets_id.as_ref() == Some(&it.id),
        };
        let secrets = match settings.rotation.clone().filter(is_usable) {
            Some(secrets) => NewSecrets { phase, ..secrets },
            None if phase != RotationPhase::Distributing => return Ok(PhaseResult::SecretsMissing),
            None => {
                let mut checked = Completed::new();
                for machine in &machines {
                    checked.insert(
                        machine.name.clone(),
                        send(&agents, machine, |_| Message::Check).await?,
                    );
                }
                match generate(&settings, status, &checked) {
                    Ok(secrets) => secrets,
                    Err(cause) => return Ok(PhaseResult::Refused(cause)),
                }
            }
        };
        if completed.is_empty() {
            self.change_passwords(&settings, &secrets)
                .await
                .context(me)?;
        }
        // One machine at a time, because etcd may restart. A failed one does not hold up the others,
        // which may need the new replication password.
        let mut result = Ok(());
        for machine in &machines {
            if completed.contains_key(&machine.name) {
                continue;
            }
            let tls = self.postgres.current().tls.clone();
            match send(&agents, machine, |role| {
                apply(secrets.clone(), role, tls.map(|it| it.ca_certificates()))
            })
            .await
            {
                Ok(inventory) => _ = completed.insert(machine.name.clone(), inventory),
                Err(cause) if machine.name == me => return Err(cause),
                Err(cause) => result = result.and(Err(cause)),
            }
        }
        result.map(|()| PhaseResult::Completed {
            notes: notes(&settings, status, rotation, completed),
            secrets_id: secrets.id,
        })
    }

    async fn load(&self) -> Result<NodeSettings> {
        let source = self.source.clone();
        let invalid = |_| {
            err!(
                "the configuration file is invalid",
                hint = "run pgherd check there"
            )
        };
        let loaded = spawn_blocking(move || source.load().map_err(invalid)).await;
        Ok(loaded.map_err(Error::new)??.settings)
    }

    /// Each later phase repeats this, because a failover may have lost the change.
    async fn change_passwords(&self, settings: &NodeSettings, secrets: &NewSecrets) -> Result<()> {
        let due = secrets
            .values
            .iter()
            .filter(|(it, _)| it.used_from() <= secrets.phase);
        let passwords: Vec<_> = due
            .filter_map(|(it, password)| Some((role_name(settings, *it)?, password.as_str())))
            .collect();
        if !passwords.is_empty() {
            change_passwords(&self.postgres, &passwords).await?;
        }
        Ok(())
    }
}

/// This machine, the voters, and the other members that have a key.
fn machines(
    settings: &NodeSettings,
    status: &NodeStatus,
    rotation: &Rotation,
) -> Result<(Agents, Vec<Agent>)> {
    let access = &settings
        .dcs
        .managed()
        .ok_or("the store section is missing")?
        .access;
    let mut machines = access.listed();
    for member in status.cluster().iter().flat_map(|it| it.members.values()) {
        let address = member
            .doc
            .api_url
            .as_ref()
            .and_then(|it| it.split('/').nth(2));
        machines.extend(address.map(|it| Agent {
            name: member.name.to_string(),
            address: it.to_owned(),
        }));
    }
    // The store's copy of the records can be a few seconds behind.
    machines.retain(|it| {
        let is_removed = status
            .cluster()
            .is_some_and(|cluster| cluster.records.is_removed(&it.name));
        !is_removed && !rotation.withdrawn.contains(&it.name.as_str().into())
    });
    machines.sort_by_key(|it| (it.name != status.name.as_str(), it.name.clone()));
    machines.dedup_by(|a, b| a.name == b.name);
    Ok((
        Agents::open(access, &settings.scope)?.with_probe_timeout(),
        machines,
    ))
}

async fn send(
    agents: &Agents,
    machine: &Agent,
    message: impl FnOnce(Role) -> Message,
) -> Result<Inventory> {
    let response = agents.deliver(machine, |role| json!(message(role))).await;
    response
        .and_then(|it| Ok(serde_json::from_value(it)?))
        .context(&machine.name)
}

fn apply(mut secrets: NewSecrets, role: Role, ca_certificates: Option<String>) -> Message {
    let is_witness = role == Role::Witness;
    secrets
        .values
        .retain(|it, _| !(is_witness && it.belongs_to_database()));
    Message::Apply {
        secrets,
        ca_certificates: ca_certificates.filter(|_| is_witness),
    }
}

fn role_name(settings: &NodeSettings, secret: SharedSecret) -> Option<&str> {
    let section = &settings.postgresql;
    let role = match secret {
        SharedSecret::Superuser => &section.superuser,
        SharedSecret::Replication => &section.replication,
        SharedSecret::Rewind => &section.rewind,
        SharedSecret::Application => section.application.as_ref()?,
        SharedSecret::Store | SharedSecret::Restapi | SharedSecret::Ca => return None,
    };
    role.password.as_ref().map(|_| role.username.as_str())
}

/// New values for the secrets that every machine can change.
fn generate(
    settings: &NodeSettings,
    status: &NodeStatus,
    checked: &Completed,
) -> Result<NewSecrets> {
    if let Some(cause) = checked
        .iter()
        .find_map(|(name, it)| Some(it.obstacle.clone()?.context(name)))
    {
        return Err(cause);
    }
    let mut values = BTreeMap::new();
    for secret in SharedSecret::ALL {
        let role = role_name(settings, secret);
        // Several keys may have the password of one role.
        let is_same = |it: &SharedSecret| {
            *it == secret || (role.is_some() && role_name(settings, *it) == role)
        };
        let is_inherited =
            secret.belongs_to_database() && status.settings.standby_cluster.is_some();
        let is_used = match secret {
            SharedSecret::Ca => settings.postgresql.tls.is_some(),
            _ => role.is_some() || !secret.belongs_to_database(),
        };
        if is_used && !is_inherited && !checked.values().flat_map(|it| it.fixed.keys()).any(is_same)
        {
            let known = values
                .iter()
                .find(|(it, _)| is_same(it))
                .map(|(_, it)| String::clone(it));
            values.insert(secret, known.map_or_else(|| secret.generate(), Ok)?);
        }
    }
    if values.is_empty()
        || !checked
            .get(status.name.as_str())
            .is_some_and(|it| it.is_generated)
    {
        bail!(
            "no secret was changed",
            source = Error::join(&unchanged(checked)),
            hint = "change them as described in the manual's page on secrets"
        );
    }
    Ok(NewSecrets {
        follows_confirmed: false,
        id: format!("{} {}", status.name, jiff::Timestamp::now()),
        phase: RotationPhase::Distributing,
        values,
    })
}

fn unchanged(machines: &Completed) -> Vec<Error> {
    let note = |secret: SharedSecret| {
        let (name, reason) = machines
            .iter()
            .find_map(|(name, it)| Some((name, it.fixed.get(&secret)?)))?;
        Some(err!(
            "{} is unchanged, because on {name} it {reason}",
            secret.key()
        ))
    };
    SharedSecret::ALL.into_iter().filter_map(note).collect()
}

fn notes(
    settings: &NodeSettings,
    status: &NodeStatus,
    rotation: &Rotation,
    completed: &Completed,
) -> Vec<Error> {
    let mut notes = unchanged(completed);
    notes.extend(rotation.withdrawn.iter().map(|name| {
        err!(
            "the unused join token of {name} was withdrawn",
            hint = "if the machine is still to join, print a new one with pgherd join-token"
        )
    }));
    let own = [
        ("backup", settings.backup.is_some()),
        ("pgbouncer", settings.pgbouncer.settings.count > 0),
        ("events.webhooks", !settings.webhooks.is_empty()),
    ];
    notes.extend(own.iter().filter(|(_, is_set)| *is_set).map(|(key, _)| {
        err!("any credentials in the section {key} are unchanged, and a join token contains them")
    }));
    if status.settings.standby_cluster.is_some() {
        notes.push(err!(
            "the database passwords and the CA are unchanged",
            hint = "rotate them in the source cluster"
        ));
    } else if status.settings.remote_site.is_some() {
        notes.push(err!("the standby cluster needs the new passwords before its next connection", hint = "repeat pgherd join-token --standby-cluster, and there run pgherd init --join --update-secrets"));
    }
    for (name, record) in status.cluster().iter().flat_map(|it| &it.records.by_name) {
        if record.state != RecordedState::Removed && !completed.contains_key(name.as_str()) {
            notes.push(err!(
                "{name} is down or has not joined yet, and has the old secrets",
                hint = "run pgherd join-token {}, and there pgherd init --join --update-secrets",
                pgherd_types::shell_word(name)
            ));
        }
    }
    notes
}
