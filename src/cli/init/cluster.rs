//! `init --members` and `init --join`: configure one machine of a cluster.

use super::access::Access;
use super::adoption::Adoption;
use super::backups::{self, BackupArguments};
use super::host::{self, Host};
use super::invitation::Invitation;
use super::listener::Listener;
use super::machine::Machine;
use super::plan::Plan;
use super::ports::{self, Ports};
use super::replication::{Replication, WithoutStandby};
use super::resources::Resources;
use super::service_user::{ServiceUser, is_sample};
use super::token::Token;
use super::tuning::Tuning;
use super::{host_name, repetition, template};
use crate::cli::host_files::OF_AGENT;
use crate::cli::installed_postgres;
use crate::host_agents::{instance_of, own_service};
use clap::{ArgGroup, Args};
use pgherd_agent::wire;
use pgherd_node_config::generated::GeneratedFile;
use pgherd_node_config::rotation::set;
use pgherd_node_config::{Source, environment, yaml_text};
use pgherd_postgres::require_backup_support;
use pgherd_types::{Result, ResultExt, bail, err};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

const DEFAULT_SCOPE: &str = "main";

#[derive(Args)]
#[command(group = ArgGroup::new("cluster").conflicts_with_all(["dsn", "sample"]))]
pub struct ClusterArguments {
    /// Configure this machine for a new cluster with these database servers, and print the join
    /// token for the other machines. The first server becomes the primary.
    #[arg(long, group = "cluster", value_name = "NAME=HOST,...", value_delimiter = ',', value_parser = machine_entry)]
    members: Vec<String>,
    /// A machine without PostgreSQL that completes the quorum of two database servers.
    #[arg(long, requires = "cluster", conflicts_with = "join", value_name = "NAME=HOST", value_parser = machine_entry)]
    witness: Option<String>,
    /// Name of the new cluster [default: the name of a FILE in /etc/pgherd other than pgherd.yml, or
    /// main].
    #[arg(
        long,
        requires = "cluster",
        conflicts_with = "join",
        value_name = "NAME"
    )]
    scope: Option<String>,
    /// Replicate asynchronously: commits do not wait for a standby, and a failover can lose them.
    #[arg(long = "async", requires = "cluster", conflicts_with = "join")]
    asynchronous: bool,
    /// Whether commits wait while no standby is available, or continue on the primary alone.
    /// Required for two database servers; more default to wait.
    #[arg(long, requires = "cluster", conflicts_with_all = ["join", "asynchronous"], value_name = "ACTION")]
    without_standby: Option<WithoutStandby>,
    /// Keep a primary that is frozen or unreachable for up to this time (at most 300), as during a
    /// live migration. Every failover after a power loss takes at least as long.
    #[arg(long, requires = "cluster", conflicts_with = "join", value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(..=300))]
    tolerate_stalls: Option<u16>,
    /// Make the PostgreSQL server that is running on this machine the first member. The cluster keeps
    /// its parameters and access rules.
    #[arg(long, requires = "cluster", conflicts_with_all = ["join", "from_backup", "database", "memory_mb", "bin_dir"])]
    adopt: bool,
    /// Configure this machine from a join token, which is read from standard input.
    #[arg(long, group = "cluster")]
    join: bool,
    /// Replace the secrets in the existing file with those of the join token, after this machine has
    /// missed a rotation.
    #[arg(long, requires = "cluster", conflicts_with = "members")]
    update_secrets: bool,
    /// Which of the listed machines this is [default: the one with this host's name or address].
    #[arg(long, requires = "cluster", value_name = "NAME")]
    name: Option<String>,
    /// Availability zone or data center of this machine. Specify it on every machine, so that
    /// commits wait for a standby in another site.
    #[arg(long, requires = "cluster", value_name = "NAME", value_parser = site_name)]
    site: Option<String>,
    #[command(flatten)]
    ports: Ports,
    /// Directory of the PostgreSQL binaries [default: the newest installed version, or the version
    /// in the join token].
    #[arg(long, requires = "cluster", value_name = "DIRECTORY")]
    bin_dir: Option<PathBuf>,
    #[command(flatten)]
    access: Box<Access>,
    #[command(flatten)]
    resources: Box<Resources>,
    #[command(flatten)]
    pub backups: Box<BackupArguments>,
}

fn site_name(text: &str) -> Result<String> {
    pgherd_types::site::validate(text).map(|()| text.to_owned())
}

/// The entry is parsed again once the default port is known.
fn machine_entry(text: &str) -> Result<String> {
    Machine::parse(text).map(|_| text.to_owned())
}

impl ClusterArguments {
    pub fn is_requested(&self) -> bool {
        self.join || !self.members.is_empty()
    }

    /// Applies the options for this machine, and returns it.
    fn adapt_plan(&self, plan: &mut Plan, host: &Host) -> Result<Machine> {
        let machine = this_machine(plan, self.name.as_deref(), &host_name())?.clone();
        plan.port = self.ports.port.unwrap_or(plan.port);
        let taken = [plan.port, machine.rest_port];
        let store_port = self.ports.of_store(plan.store_port, host, &taken);
        plan.store_port = Some(store_port).filter(|it| *it != Listener::Store.default_port());
        plan.resources = self.resources.or(&plan.resources, host);
        Ok(Machine {
            site: self.site.clone(),
            ..machine
        })
    }

    fn adapt_invitation(&self, invitation: &mut Invitation, host: &Host) {
        invitation.machine.site.clone_from(&self.site);
        invitation.port = self.ports.port.unwrap_or(invitation.port);
        let taken = [invitation.port, invitation.machine.rest_port];
        invitation.set_store_port(self.ports.of_store(invitation.store_port(), host, &taken));
        invitation.resources = self.resources.or(&invitation.resources, host);
        invitation.resources.data_dir = Some(invitation.resources.data_dir(host));
    }
}

/// The validated configuration of this machine.
struct Generated {
    text: String,
    is_witness: bool,
    /// To be created for the service user.
    directories: Vec<PathBuf>,
    data_dir: Option<PathBuf>,
    tuning: Option<Tuning>,
}

impl Generated {
    fn witness(text: String, store_dir: PathBuf) -> Result<Self> {
        source(&text).load_witness().map_err(invalid)?;
        Ok(Self {
            text,
            is_witness: true,
            directories: vec![store_dir],
            data_dir: None,
            tuning: None,
        })
    }

    fn install(
        &self,
        host: &Host,
        user: &ServiceUser,
        (name, scope): (&str, &str),
        is_adopted: bool,
    ) -> Result<()> {
        let (file, tree) = (&host.file, yaml_text::read("the template", &self.text)?);
        host.require_exclusive(&tree)?;
        ports::require_free(&tree, host, is_adopted)?;
        wire::check_mounts(&self.directories)?;
        user.create_home()?;
        self.directories
            .iter()
            .try_for_each(|it| user.claim_directory(it))?;
        user.write(file, &self.text)?;
        if let Err(cause) = wire::check_etcd_binary(Path::new("etcd")) {
            eprintln!("warning: {cause}");
        }
        if let Some(dir) = self.data_dir.as_deref().filter(|dir| !user.can_rename(dir)) {
            let (dir, file) = (dir.display(), file.display());
            let warning = err!(
                "PostgreSQL's user cannot rename {dir}, so a restore could not keep damaged data",
                hint = "remove {file}, and repeat the command with --data-dir {dir}/data"
            );
            eprintln!("warning: {warning}");
        }
        if let Some(tuning) = &self.tuning {
            tuning.print();
            host.warn_if_overcommitted(tuning.memory_mb);
        }
        eprintln!("The ports are {}.\n", ports::describe(&tree));
        let (role, command) = match self.is_witness {
            true => ("witness", "witness"),
            false => ("member", "run"),
        };
        let path = file.display();
        eprintln!("Wrote {path} for {role} {name} of cluster {scope}. Start it with:\n");
        match own_service(file, self.is_witness) {
            Some(unit) => eprintln!("    sudo systemctl enable --now {unit}\n"),
            None => eprintln!("    pgherd {command} {path}\n"),
        }
        Ok(())
    }
}

/// The file is written only after all checks have passed.
pub fn init(file: Option<&Path>, arguments: &ClusterArguments) -> Result<()> {
    check_access(file.unwrap_or(Path::new(OF_AGENT)))?;
    let user = ServiceUser::find()?;
    let token = arguments.join.then(Token::read).transpose()?;
    let given = (token.as_ref().map(Token::scope)).or(arguments.scope.as_deref());
    let file = match file {
        Some(file) => file.to_owned(),
        None => host::default_file(given.unwrap_or(DEFAULT_SCOPE), !arguments.update_secrets)?,
    };
    let existing = GeneratedFile::open(&file).ok().flatten();
    let tree = existing.as_ref().map(|it| it.tree.clone());
    if existing.is_none() && file.symlink_metadata().is_ok() && !is_sample(&file) {
        bail!(
            "{} already exists",
            file.display(),
            hint = "if no cluster uses its passwords, remove it first"
        );
    }
    let has_default_scope = tree.as_ref().is_some_and(|it| it["scope"] == DEFAULT_SCOPE);
    let of_file = instance_of(&file).filter(|_| !has_default_scope);
    let scope = given.or(of_file).unwrap_or(DEFAULT_SCOPE).to_owned();
    if existing.is_none() {
        host::require_new_name(&file, &scope)?;
    }
    let host = Host::new(&file, &scope, &user.home, tree);
    let token = match token {
        Some(token) => token,
        None => Token::NewCluster(new_plan(&scope, &host, arguments)?.into()),
    };
    match (existing, token) {
        (Some(existing), token) => repeat(existing, token, &host, arguments)
            .with_context(|| format!("{} already exists", file.display())),
        (None, Token::NewCluster(plan)) => new_cluster(*plan, &host, &user, arguments),
        (None, Token::RunningCluster(invitation)) => {
            running_cluster(*invitation, &host, &user, arguments)
        }
    }
}

/// Skips the checks of the machine, on which the cluster may be running.
fn repeat(
    existing: GeneratedFile,
    token: Token,
    host: &Host,
    arguments: &ClusterArguments,
) -> Result<()> {
    let own_bin_dir = existing.tree["postgresql"]["bin_dir"]
        .as_str()
        .unwrap_or_default();
    let bin_dir = arguments
        .bin_dir
        .clone()
        .unwrap_or_else(|| own_bin_dir.into());
    let witness_dir = arguments.resources.witness_dir(host);
    let (text, planned) = match token {
        Token::NewCluster(mut plan) => {
            let machine = arguments.adapt_plan(&mut plan, host)?;
            if !arguments.join {
                repetition::restore(&mut plan, &existing.tree);
                if arguments.without_standby.is_none() {
                    repetition::restore_mode(&mut plan, &existing.tree)?;
                }
            }
            let text = match plan.is_witness(&machine) {
                true => template::witness(&plan, &machine, &witness_dir),
                false => template::database(
                    &plan,
                    &machine,
                    host,
                    &bin_dir,
                    &plan.resources.tuning(host),
                )?,
            };
            (text, Some((*plan, machine)))
        }
        Token::RunningCluster(mut invitation) => {
            arguments.adapt_invitation(&mut invitation, host);
            match invitation.major {
                Some(_) => (
                    invitation.database(host, &bin_dir, &invitation.resources.tuning(host)),
                    None,
                ),
                None => (invitation.witness(&witness_dir), None),
            }
        }
    };
    let mut generated = yaml_text::read("the template", &text)?;
    if arguments.update_secrets {
        if planned
            .as_ref()
            .is_some_and(|(plan, _)| !plan.is_standby_cluster())
        {
            bail!(
                "this is the token with which the cluster was created",
                hint = "print a current one with pgherd join-token"
            );
        }
        return repetition::update_secrets(existing, &generated, planned.is_some());
    }
    if planned.is_none() {
        // The voters may have changed since the first token.
        set(&mut generated, "store.members", Value::Null);
    }
    if let Some(key) = repetition::difference(
        &existing.tree,
        generated,
        arguments.resources.memory_mb.is_some(),
    ) {
        bail!(
            "its {key} differs",
            hint = "after a missed rotation, add --update-secrets; if no cluster uses the file, remove it"
        );
    }
    eprintln!("The configuration file already has these options, and is unchanged.");
    // A witness lacks the passwords for the token.
    if let Some((mut plan, machine)) = planned.filter(|(plan, machine)| !plan.is_witness(machine)) {
        plan.major = installed_postgres::find(Some(&bin_dir), None)
            .ok()
            .map(|it| it.major);
        print_token(plan, &machine, host, arguments);
    }
    Ok(())
}

fn new_plan(scope: &str, host: &Host, arguments: &ClusterArguments) -> Result<Plan> {
    let machine = |entry: &String| arguments.ports.machine(entry, host);
    let databases: Result<Vec<_>> = arguments.members.iter().map(machine).collect();
    let witness = arguments.witness.as_ref().map(machine).transpose()?;
    let port = Ports::default_of_postgres(host, arguments.adopt);
    let mut plan = Plan::new(scope, &databases?, witness.as_ref(), port)?;
    if arguments.asynchronous {
        (plan.replication, plan.without_standby) = (Replication::Asynchronous, None);
    }
    plan.without_standby = arguments.without_standby.or(plan.without_standby);
    plan.is_adopted = arguments.adopt;
    plan.tolerated_stall_s = arguments.tolerate_stalls;
    plan.backup = arguments.backups.backup()?;
    plan.from_backup = arguments.backups.source()?;
    plan.access = Access::clone(&arguments.access);
    Ok(plan)
}

fn new_cluster(
    mut plan: Plan,
    host: &Host,
    user: &ServiceUser,
    arguments: &ClusterArguments,
) -> Result<()> {
    if !arguments.join {
        plan.require_choice()?;
    }
    let machine = arguments.adapt_plan(&mut plan, host)?;
    if arguments.adopt && !plan.is_first(&machine) {
        bail!(
            "the adopted server must be the first of --members",
            hint = "list {} first",
            machine.name
        );
    }
    let adoption = arguments
        .adopt
        .then(|| Adoption::survey(plan.port, user))
        .transpose()?;
    adoption.iter().try_for_each(|it| it.extend(&mut plan))?;
    let bin_dir = adoption
        .as_ref()
        .map(Adoption::bin_dir)
        .or(arguments.bin_dir.as_deref());
    let generated = if plan.is_witness(&machine) {
        // A witness does not have the volumes of the database servers.
        let store_dir = arguments.resources.witness_dir(host);
        Generated::witness(template::witness(&plan, &machine, &store_dir), store_dir)?
    } else {
        let tuning = plan.resources.tuning(host);
        Generated {
            text: database_text(
                &mut plan,
                &machine,
                (host, user),
                (&tuning, bin_dir),
                arguments,
            )?,
            is_witness: false,
            directories: match adoption {
                Some(_) => Vec::from_iter(plan.resources.store_dir.clone()),
                None => plan.resources.directories(host, None)?,
            },
            data_dir: plan
                .resources
                .data_dir
                .clone()
                .filter(|_| adoption.is_none()),
            tuning: plan.is_tuned().then_some(tuning),
        }
    };
    generated.install(host, user, (&machine.name, &plan.scope), arguments.adopt)?;
    if let Some(adoption) = adoption {
        // Without the file, the command can be repeated.
        adoption
            .prepare(&plan, user)
            .inspect_err(|_| drop(std::fs::remove_file(&host.file)))?;
    }
    print_summary(&plan, &machine, host);
    print_token(plan, &machine, host, arguments);
    Ok(())
}

fn print_token(mut plan: Plan, machine: &Machine, host: &Host, arguments: &ClusterArguments) {
    if arguments.adopt {
        // The token must never create an empty database in place of the adopted one.
        plan.inherited_by_first = json!({"bootstrap": null});
    }
    let others = plan.machines().filter(|other| other.name != machine.name);
    let others: Vec<_> = others.map(|other| other.name.clone()).collect();
    if !arguments.join && !others.is_empty() {
        Token::NewCluster(plan.into()).print(
            &others.join(" and "),
            &host.file,
            machine.site.is_some(),
        );
    }
}

fn running_cluster(
    mut invitation: Invitation,
    host: &Host,
    user: &ServiceUser,
    arguments: &ClusterArguments,
) -> Result<()> {
    arguments.adapt_invitation(&mut invitation, host);
    let (name, address) = (&invitation.machine.name, &invitation.machine.host);
    if !arguments
        .name
        .as_ref()
        .map_or_else(|| is_local(address), |it| it == name)
    {
        bail!(
            "the join token is for {name} at {address}, which is not this machine",
            hint = "print another with pgherd join-token, or behind NAT use --name {name}"
        );
    }
    let generated = if invitation.major.is_none() {
        let store_dir = arguments.resources.witness_dir(host);
        Generated::witness(invitation.witness(&store_dir), store_dir)?
    } else {
        let installed = installed_postgres::find(arguments.bin_dir.as_deref(), invitation.major)?;
        let tuning = invitation.resources.tuning(host);
        let text = invitation.database(host, &installed.bin_dir, &tuning);
        let settings = source(&text).load().map_err(invalid)?.settings;
        backups::check(&settings, user, true)?;
        Generated {
            text,
            is_witness: false,
            directories: invitation
                .resources
                .directories(host, settings.postgresql.state_dir)?,
            data_dir: invitation.resources.data_dir.clone(),
            tuning: invitation.is_tuned().then_some(tuning),
        }
    };
    generated.install(host, user, (name, &invitation.scope), false)
}

fn is_local(host: &str) -> bool {
    UdpSocket::bind((host, 0)).is_ok()
}

fn check_access(file: &Path) -> Result<()> {
    match file.symlink_metadata() {
        Err(e) if e.kind() == ErrorKind::PermissionDenied => bail!(
            "could not access {}",
            file.display(),
            source = e,
            hint = "run the command with sudo"
        ),
        _ => Ok(()),
    }
}

fn this_machine<'a>(plan: &'a Plan, name: Option<&str>, host: &str) -> Result<&'a Machine> {
    let only = |is_match: &dyn Fn(&Machine) -> bool| {
        let mut matches = plan.machines().filter(|machine| is_match(machine));
        matches.next().filter(|_| matches.next().is_none())
    };
    let names: Vec<_> = plan.machines().map(|it| it.name.as_str()).collect();
    let names = names.join(", ");
    if let Some(name) = name {
        let found = only(&|it| it.name == name);
        return found.ok_or_else(|| err!("--name {name} is not one of {names}"));
    }
    // The address takes precedence, because cloned machines often share a host name. Behind NAT no
    // address is local.
    let short_name = host.split('.').next().unwrap_or(host);
    only(&|it| is_local(&it.host))
        .or_else(|| only(&|it| it.name == host || it.name == short_name))
        .ok_or_else(|| {
            err!(
                "could not determine which of {names} this machine is from its addresses and its \
                 host name {host}",
                hint = "correct the list, or use --name"
            )
        })
}

/// Records PostgreSQL's major version in the plan.
fn database_text(
    plan: &mut Plan,
    machine: &Machine,
    (host, user): (&Host, &ServiceUser),
    (tuning, bin_dir): (&Tuning, Option<&Path>),
    arguments: &ClusterArguments,
) -> Result<String> {
    let generate = |plan: &Plan, major| -> Result<_> {
        let installed = installed_postgres::find(bin_dir, major)?;
        Ok((
            installed.major,
            template::database(plan, machine, host, &installed.bin_dir, tuning)?,
        ))
    };
    let (major, text) = generate(plan, plan.major)?;
    let settings = source(&text).load().map_err(invalid)?.settings;
    // This precedes the checks whose hints would advise creating or moving a directory.
    host.require_exclusive(&yaml_text::read("the template", &text)?)?;
    // A backup determines the version.
    let report = backups::check(&settings, user, arguments.join)?;
    let major = report.as_ref().map_or(major, |it| it.major_version);
    if let Some(repository) = &settings.backup {
        require_backup_support(repository, major)?;
    }
    if let Some(report) = report {
        backups::print_source(&report);
        plan.source_parameters = report.parameters;
    }
    if let Some(section) = plan.backup.as_mut().filter(|_| !arguments.join) {
        backups::enable_block_incremental(section, major);
    }
    let (_, text) = generate(plan, Some(major))?;
    plan.major = Some(major);
    if arguments.adopt {
        return Ok(text);
    }
    let data_dir = settings.postgresql.data_dir;
    if !arguments.join && data_dir.join("PG_VERSION").exists() {
        bail!(
            "{} already contains a database, which would reject the new passwords",
            data_dir.display(),
            hint = "add --adopt, restore its configuration file, or move the directory away"
        );
    }
    Ok(text)
}

/// The generated text as the agent would read it.
pub(super) fn source(text: &str) -> Source {
    Source {
        path: None,
        variables: vec![(environment::CONFIGURATION.to_owned(), text.to_owned())],
    }
}

/// Removes the location, which is in a file that does not exist.
fn invalid(error: impl std::fmt::Display) -> String {
    let text = error.to_string();
    let located = text.strip_prefix(environment::CONFIGURATION);
    let cause = located.and_then(|rest| Some(rest.split_once(": ")?.1));
    format!(
        "the configuration would be invalid: {}",
        cause.unwrap_or(&text)
    )
}

fn print_summary(plan: &Plan, machine: &Machine, host: &Host) {
    let option = instance_of(&host.file).map(|it| format!(" -c {it}"));
    let option = option.unwrap_or_default();
    if let Some(consequences) = plan.replication.consequences(
        plan.databases.len(),
        plan.without_standby,
        plan.tolerated_stall_s,
    ) {
        eprintln!("{consequences}\n");
    }
    if plan.ca_key.is_some() && !plan.is_witness(machine) {
        eprintln!("`pgherd tls ca{option}` prints the CA certificate for clients.");
        if plan.access.database.is_some() {
            eprintln!(
                "`pgherd dsn --application{option}` prints the application's connection string."
            );
        }
    }
    if plan.databases.len() > 1 {
        eprintln!("The cluster is created once all machines have started.");
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::plan;
    use super::*;

    #[test]
    fn a_machine_is_identified_by_option_then_address_then_host_name() {
        let mut plan = plan("a=192.0.2.1,b=192.0.2.2,c=192.0.2.3", None).unwrap();
        let name =
            |plan: &Plan, name, host| this_machine(plan, name, host).map(|it| it.name.clone());
        // Every address is local, so none identifies the machine.
        for (index, machine) in plan.databases.iter_mut().enumerate() {
            machine.host = format!("127.0.0.{}", index + 1);
        }
        assert_eq!(name(&plan, Some("c"), "a").unwrap(), "c");
        assert_eq!(name(&plan, None, "b.example").unwrap(), "b");
        assert!(
            name(&plan, None, "d")
                .unwrap_err()
                .to_string()
                .contains("--name")
        );
        assert!(
            name(&plan, Some("d"), "a")
                .unwrap_err()
                .to_string()
                .contains("a, b, c")
        );
        plan.databases.truncate(1);
        assert_eq!(name(&plan, None, "d").unwrap(), "a");
    }
}
