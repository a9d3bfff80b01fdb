//! `join-token`: prints the token for a further member of a running cluster, or for a replacement.

use super::access::excludes_replication;
use super::invitation::Invitation;
use super::machine::Machine;
use super::token::Token;
use crate::cli::variables;
use clap::Args;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::server::control_data;
use pgherd_types::{Error, Result, ResultExt, bail, err};
use std::path::Path;

#[derive(Args)]
pub struct JoinTokenArguments {
    /// The new machine. The name alone replaces a machine of store.members, at the same address.
    #[arg(value_name = "NAME[=HOST]")]
    machine: String,
    /// The machine is a witness. Its token contains neither database passwords nor the CA key.
    #[arg(long)]
    witness: bool,
}

pub fn print(file: &Path, arguments: &JoinTokenArguments) -> Result<()> {
    let unusable =
        |e| Error::from(e).with_hint("run this command on a database server, as postgres");
    let settings = pgherd_node_config::load(file, variables())
        .map_err(unusable)?
        .settings;
    let tree = pgherd_node_config::merged(Some(file), variables()).map_err(unusable)?;
    let machine = machine(arguments, &settings)?;
    let major = match arguments.witness {
        true => None,
        false => {
            check_pg_hba(&machine, &settings)?;
            Some(major_version(&settings.postgresql.data_dir)?)
        }
    };
    let (name, configuration) = (
        machine.name.clone(),
        tree.as_object().cloned().unwrap_or_default(),
    );
    let invitation = Invitation::new(machine, major, &settings, configuration);
    Token::RunningCluster(invitation.into()).print(&name, settings.site.is_some());
    Ok(())
}

/// A voter must have the name and the address that the other members expect.
fn machine(arguments: &JoinTokenArguments, settings: &NodeSettings) -> Result<Machine> {
    const HINT: &str = "first change store.members on all machines, and reload them";
    let text = &arguments.machine;
    let machine = Machine::parse(text).with_context(|| format!("invalid machine {text}"))?;
    let Some(store) = settings.dcs.managed() else {
        return Ok(machine);
    };
    let voters = &store.access.members;
    for voter in voters {
        let voter = Machine::parse(&format!("{}={}", voter.name, voter.address))?;
        if voter == machine || voter.name == *text {
            return Ok(voter);
        }
        if voter.name.eq_ignore_ascii_case(&machine.name)
            || (&voter.host, voter.rest_port) == (&machine.host, machine.rest_port)
        {
            bail!(
                "{text} conflicts with the member {}",
                voter.entry(),
                hint = "{HINT}"
            );
        }
    }
    if arguments.witness {
        bail!(
            "the witness {} is not in store.members",
            machine.name,
            hint = "{HINT}"
        );
    }
    if voters.len() <= 1 {
        bail!(
            "the store has a single member, so the cluster could not fail over",
            hint = "first list three machines in store.members, and reload this member"
        );
    }
    Ok(machine)
}

fn check_pg_hba(machine: &Machine, settings: &NodeSettings) -> Result<()> {
    let pg_hba = settings.postgresql.pg_hba.as_deref().unwrap_or_default();
    match excludes_replication(pg_hba, &machine.addresses()?) {
        false => Ok(()),
        true => bail!(
            "postgresql.pg_hba does not admit {}",
            machine.host,
            hint = "first add its address on all members, for all databases and for replication, \
                    and reload them"
        ),
    }
}

fn major_version(data_dir: &Path) -> Result<u32> {
    control_data::major_version(data_dir).ok_or_else(|| {
        err!(
            "could not read the PostgreSQL version in {}",
            data_dir.display(),
            hint = "run this command on a running member"
        )
    })
}
