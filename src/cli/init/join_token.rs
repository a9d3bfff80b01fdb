//! `join-token`: prints the token for a further member of a running cluster, for a replacement, or
//! for a standby cluster.

use super::invitation::Invitation;
use super::machine::Machine;
use super::replication::WithoutStandby;
use super::source_cluster::SourceCluster;
use super::standby_plan;
use super::token::Token;
use crate::cli::console::{Console, Stop};
use crate::cli::session::{CalledAs, Connection, Session};
use crate::cli::{member, variables};
use clap::Args;
use pgherd_api::requests::MemberChangeRequest;
use pgherd_node_config::yaml_text;
use pgherd_types::{Result, Tags, bail, err};
use serde_json::{Map, Value, json};
use std::path::Path;

#[derive(Args)]
pub struct JoinTokenArguments {
    /// The new machine. The name alone stands for a known machine at its present address.
    #[arg(
        value_name = "NAME[=HOST]",
        required_unless_present = "standby_cluster"
    )]
    machine: Option<String>,
    /// The machine also becomes a voter of the managed store.
    #[arg(long)]
    voter: bool,
    /// The machine is a witness, and so a voter. Its token contains neither database passwords nor
    /// the CA key. With --standby-cluster, the last machine is a witness.
    #[arg(long)]
    witness: bool,
    /// Whether commits wait while no standby is available, or continue on the primary alone.
    /// Required for the second database server, and for a standby cluster of two.
    #[arg(long, value_name = "ACTION")]
    without_standby: Option<WithoutStandby>,
    /// Set a tag of the member, such as nofailover=true.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag, conflicts_with = "witness")]
    tags: Vec<(String, Value)>,
    /// Print the token for a new standby cluster on these machines (NAME=HOST,...), with this
    /// cluster's passwords, CA and parameters.
    #[arg(long, value_name = "MACHINES", value_delimiter = ',', value_parser = Machine::parse, conflicts_with_all = ["machine", "voter", "tags"])]
    standby_cluster: Vec<Machine>,
    /// Name of the standby cluster [default: this cluster's name, followed by -standby].
    #[arg(long, value_name = "NAME", conflicts_with = "machine")]
    scope: Option<String>,
}

fn tag(text: &str) -> Result<(String, Value)> {
    let (name, value) = text.split_once('=').ok_or("must be NAME=VALUE")?;
    let pair = (name.to_owned(), yaml_text::read(name, value)?);
    match Tags::read(&Map::from_iter([pair.clone()])).1.is_empty() {
        true => Ok(pair),
        false => bail!("the value has the wrong type for this tag"),
    }
}

pub fn print(file: &Path, arguments: &JoinTokenArguments) -> Result<()> {
    let (console, connection) = (
        Console::process(),
        Connection::with_file(Some(file.to_owned())),
    );
    let work = async {
        let session = Session::begin(CalledAs::Pgherd, &connection, variables(), &console)?;
        let source = SourceCluster::read(&session, file).await?;
        let (token, machines) = match &arguments.machine {
            Some(text) => invite(&source, text, arguments).await?,
            None => {
                let plan = standby_plan::create(
                    &source,
                    &arguments.standby_cluster,
                    arguments.witness,
                    arguments.scope.clone(),
                    arguments.without_standby,
                )
                .await?;
                (
                    Token::NewCluster(plan.into()),
                    "each machine of the standby cluster".to_owned(),
                )
            }
        };
        token.print(&machines, file, source.settings.site.is_some());
        Ok(())
    };
    actix_rt::System::new()
        .block_on(work)
        .map_err(Stop::into_error)
}

/// Also returns the machine's name.
async fn invite(
    source: &SourceCluster<'_>,
    text: &str,
    arguments: &JoinTokenArguments,
) -> Result<(Token, String), Stop> {
    let machine = source.identify(text)?;
    let mut voters = source.voters();
    let is_new_voter = (arguments.voter || arguments.witness) && !voters.contains(&machine);
    match source.settings.dcs.managed() {
        Some(_) if voters.is_empty() => bail!(
            "the store has a single member, which listens only on the loopback interface",
            hint = "first set store.members and store.secret, and reload this member"
        ),
        Some(_) if voters.len() == 1 && !is_new_voter && voters[0] != machine => bail!(
            "the store has a single member, so the cluster could not fail over",
            hint = "first add two machines with --voter"
        ),
        _ => {}
    }
    let major = (!arguments.witness)
        .then(|| source.major_version())
        .transpose()?;
    let admission = source.admission([&machine].into_iter().filter(|_| major.is_some()))?;
    let dynamic = &source.dynamic;
    let is_standby = major.is_some() && machine.name != source.settings.name.as_str();
    let mode = match arguments.without_standby {
        Some(choice) => choice.change(dynamic)?,
        None if is_standby && dynamic.growth.needs_choice(&dynamic.text) => {
            return Err(WithoutStandby::required().into());
        }
        None => json!({}),
    };
    record(source, &machine, is_new_voter).await?;
    source.patch(&mode).await?;
    source.patch(&admission).await?;
    // A file cannot list two voters. The second one learns of its vote from its record.
    voters.extend((is_new_voter && voters.len() > 1).then(|| machine.clone()));
    if voters.len() == 2 {
        voters.retain(|it| *it != machine);
        voters.truncate(1);
    }
    let mut configuration = source.configuration.clone();
    if !voters.is_empty() {
        configuration["store"]["members"] = voters.iter().map(Machine::entry).collect();
    }
    let name = machine.name.clone();
    let invitation =
        Invitation::new(machine, major, &source.settings, configuration).with_tags(&arguments.tags);
    Ok((Token::RunningCluster(invitation.into()), name))
}

/// A replacement must also be possible while the cluster cannot record it.
async fn record(source: &SourceCluster<'_>, machine: &Machine, voter: bool) -> Result<(), Stop> {
    let is_required = voter
        || source
            .cluster
            .as_ref()
            .is_ok_and(|it| it.records.is_removed(&machine.name));
    if !is_required && source.voters().contains(machine) {
        return Ok(());
    }
    let body = MemberChangeRequest {
        member: machine.name.clone(),
        action: "add".to_owned(),
        address: Some(format!("{}:{}", machine.host, machine.rest_port)),
        voter,
        allow_degraded: false,
    };
    let change = async {
        member::change(
            source.session,
            &source.settings.scope,
            source.cluster()?,
            &body,
            |_| Ok(()),
        )
        .await
    };
    match change.await {
        Err(cause) if !is_required => {
            source.session.console.warn(err!(
                "the token is valid, but the new member was not recorded",
                source = cause.into_error().without_hint()
            ));
            Ok(())
        }
        result => result,
    }
}
