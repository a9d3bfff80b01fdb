//! `init --members --adopt`: the running server becomes the first member, with its own parameters and
//! access rules. pgherd gets roles of its own, so that no existing password changes.

use super::access::Access;
use super::plan::Plan;
use super::running_server::{
    Found, Server, config_dir, has_cluster, parameters, replication_role, rules, survey,
};
use super::service_user::ServiceUser;
use ipnet::IpNet;
use pgherd_postgres::operations::roles::QUIET;
use pgherd_state_file::names;
use pgherd_types::{Result, ResultExt, bail, err};
use postgres_protocol::password::scram_sha_256;
use rustix::thread::{Uid, set_thread_uid};
use serde_json::json;
use std::path::Path;
use std::process::Command;

const SUPERUSER: &str = "pgherd";

pub struct Adoption(Found);

impl Adoption {
    /// Changes nothing.
    pub fn survey(port: u16, user: &ServiceUser) -> Result<Self> {
        let found = as_service_user(user, port, async |server| survey(server).await);
        let adoption = Self(found.map_err(|e| {
            e.or_hint(
                "start the server, give its --port, and allow peer authentication for postgres",
            )
        })?);
        adoption.check().map(|()| adoption)
    }

    fn check(&self) -> Result<()> {
        if has_cluster(&self.0) {
            bail!(
                "this server is a standby, or has been managed by Patroni or pgherd",
                hint = "adopt the primary, or keep the existing configuration file"
            );
        }
        if self.0.contains_key(&format!("role {SUPERUSER}")) {
            bail!(
                "the role {SUPERUSER} already exists",
                hint = "drop it if an earlier pgherd init has created it, or else rename it"
            );
        }
        let includes = |line: String| {
            line.starts_with("include")
                || line.split([' ', '\t', ',']).any(|it| it.starts_with('@'))
        };
        if config_dir(&self.0).is_some()
            && rules(self.text("hba"))
                .chain(rules(self.text("ident")))
                .any(includes)
        {
            bail!(
                "pg_hba.conf or pg_ident.conf includes another file, which the other members would lack",
                hint = "move its contents into the main file"
            );
        }
        Ok(())
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn bin_dir(&self) -> &Path {
        Path::new(self.text("bin_dir"))
    }

    /// Debian's package installs a self-signed certificate, which no client can verify.
    fn has_own_certificate(&self) -> bool {
        self.text("ssl") == "on" && !self.text("ssl_cert_file").contains("snakeoil")
    }

    pub fn extend(&self, plan: &mut Plan) -> Result<()> {
        let replication = replication_role(&self.0)?;
        let mut parameters = parameters(&self.0);
        for name in ["ssl", "ssl_cert_file", "ssl_key_file"] {
            parameters.insert(
                name.to_owned(),
                json!(self.has_own_certificate().then(|| self.text(name))),
            );
        }
        if self.text("wal_level") == "minimal" {
            parameters.retain(|name, _| name != "wal_level" && name != "max_wal_senders");
        }
        let encryption = self.text("password_encryption");
        parameters.insert("password_encryption".to_owned(), encryption.into());
        let members = Access::default().networks(&plan.databases)?;
        let of_agents = |it| {
            [
                format!("host all {SUPERUSER} {it} {encryption}"),
                format!("host replication {replication} {it} {encryption}"),
            ]
        };
        let pg_hba = Vec::from_iter(
            members
                .iter()
                .flat_map(of_agents)
                .chain(rules(self.text("hba"))),
        );
        let list = |items: Vec<String>| (!items.is_empty()).then_some(items);
        plan.inherited = json!({"postgresql": {
            "authentication": {"superuser": {"username": SUPERUSER}, "replication": {"username": replication}},
            "default_parameters": null,
        }});
        plan.inherited_by_first = json!({
            "postgresql": {"data_dir": self.text("data_directory"), "config_dir": config_dir(&self.0)},
            "bootstrap": {"initdb": null, "dcs": {"postgresql": {
                "parameters": parameters,
                "pg_hba": pg_hba,
                "pg_ident": list(rules(self.text("ident")).collect()),
                "allowed_networks": list(plan.access.allow.iter().map(IpNet::to_string).collect()),
            }}},
        });
        Ok(())
    }

    /// Hands the server over to pgherd, without stopping it.
    pub fn prepare(&self, plan: &Plan, user: &ServiceUser) -> Result<()> {
        let state_dir = pgherd_postgres::state_dir(Path::new(self.text("data_directory")));
        user.claim_directory(&state_dir)?;
        // Without the second file, the directory would suggest that an agent has managed the server.
        for marker in [names::ADOPTION_RESTART, names::UNMANAGED].map(|it| state_dir.join(it)) {
            if !marker.exists() {
                user.write(&marker, "")?;
            }
        }
        match config_dir(&self.0)
            .and_then(|it| Some((it, it.strip_prefix("/etc/postgresql").ok()?)))
        {
            Some((directory, name)) => disable_debian_unit(directory, name)?,
            None => eprintln!(
                "warning: disable the service that has started PostgreSQL, but do not stop it"
            ),
        }
        // The agent could not create its role if the server were stopped before the adoption.
        let verifier = scram_sha_256(plan.superuser_password.as_bytes());
        let create = format!("CREATE ROLE {SUPERUSER} SUPERUSER LOGIN PASSWORD '{verifier}'");
        as_service_user(user, plan.port, async |server| {
            let connection = server.connect().await?;
            connection.command(QUIET).await?;
            Ok(connection.command(&create).await?)
        })
        .with_context(|| format!("could not create the role {SUPERUSER}"))?;
        if self.has_own_certificate() {
            eprintln!(
                "warning: every member needs the certificate {} and its key",
                self.text("ssl_cert_file")
            );
        }
        eprintln!(
            "All members will use this server's parameters, so they need as much memory, and the same\n\
             extensions and locales. Once all machines have started, pgherd restarts PostgreSQL once,\n\
             to listen on all addresses and to prepare it for replication.\n"
        );
        Ok(())
    }
}

/// Otherwise a reboot or a package upgrade would start or stop the server. `name` is `VERSION/NAME`.
fn disable_debian_unit(config_dir: &Path, name: &Path) -> Result<()> {
    let unit = format!("postgresql@{}.service", name.display()).replace('/', "-");
    if Path::new("/run/systemd/system").exists()
        && !Command::new("systemctl")
            .args(["mask", "--no-ask-password", &unit])
            .status()
            .is_ok_and(|it| it.success())
    {
        bail!("could not mask {unit}", hint = "run the command with sudo");
    }
    let path = config_dir.join("start.conf");
    std::fs::write(&path, "# pgherd starts this server.\ndisabled\n")
        .with_context(|| format!("could not write {}", path.display()))
}

/// Peer authentication checks the user of the connecting thread.
fn as_service_user<T: Send>(
    user: &ServiceUser,
    port: u16,
    work: impl AsyncFnOnce(&Server) -> Result<T> + Send,
) -> Result<T> {
    let run = || {
        if let Some((uid, _)) = user.owner {
            set_thread_uid(Uid::from_raw(uid))
                .map_err(|e| err!("could not act as postgres: {e}"))?;
        }
        actix_rt::System::new().block_on(work(&Server::local(port)?))
    };
    std::thread::scope(|threads| threads.spawn(run).join())
        .map_err(|_| "could not query the server")?
}
