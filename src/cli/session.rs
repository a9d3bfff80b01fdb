//! State shared by all cluster commands: the configuration, the DCS client and the REST client.

use super::colour::Colour;
use super::config_file::Search;
use super::console::{Console, Outcome, Stop, Verdict};
use super::host_files::{self, Found};
use super::remote::{self, Remote};
use super::table::Table;
use super::{config_file, dcs_url, host_clusters, members};
use awc::http::Method;
use clap::Args;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, RequestError, Response, Rest};
use pgherd_dcs::{Backend, Dcs, DcsOptions};
use pgherd_messages::cluster_requests::printable_author;
use pgherd_node_config::store::Store;
use pgherd_node_config::{ClientSettings, NodeSettings, Source};
use pgherd_tls::{ClientFiles, Unnamed};
use pgherd_types::{Cluster, DcsError, Error, Member, MemberName, Result, bail, err, suggestion};
use serde_json::Value;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The timeout for requests to the DCS.
const DCS_TIMEOUT: Duration = Duration::from_secs(10);

/// The name under which the binary was invoked. `patronictl` is a link to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CalledAs {
    /// A rejected request exits with status 1.
    Pgherd,
    /// A rejected request exits with status 0, as in Patroni.
    Patronictl,
}

impl CalledAs {
    /// `program` is the first argument of the process.
    pub fn of(program: Option<&OsStr>) -> Self {
        let name = program.and_then(|program| Path::new(program).file_name());
        if name.is_some_and(|name| name == "patronictl") {
            Self::Patronictl
        } else {
            Self::Pgherd
        }
    }

    /// The exit code (docs/reference/cli.md).
    pub fn exit_code(self, outcome: &Outcome) -> u8 {
        match (outcome, self) {
            (Ok(Verdict::Exit(code)), _) => *code,
            (Err(Stop::Usage(_)), _) => 2,
            (Ok(Verdict::Done), _) | (Ok(Verdict::Refused), Self::Patronictl) => 0,
            (Ok(Verdict::Refused), Self::Pgherd) | (Ok(Verdict::Unreachable) | Err(_), _) => 1,
        }
    }
}

/// Connection options.
#[derive(Args, Clone, Default, PartialEq, Eq, Debug)]
pub struct Connection {
    /// Configuration file that provides the DCS address and the default cluster, such as the
    /// agent's, or the name of a cluster of this host [default: PATRONICTL_CONFIG_FILE,
    /// /etc/pgherd/CLUSTER.yml, ~/.config/patroni/patronictl.yaml, /etc/pgherd/pgherd.yml, or the
    /// file of this host's agent].
    #[arg(short = 'c', long = "config-file", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// DCS address, as `[etcd3://][host][:port][/namespace]`. The other schemes are `etcd://` for
    /// the v2 API, `consul://`, `zookeeper://`, and `kubernetes://` without a host [default: DCS_URL, or the DCS in
    /// the configuration file].
    #[arg(short = 'd', long = "dcs-url", alias = "dcs", value_name = "URL")]
    dcs_url: Option<String>,
    /// Do not verify the TLS certificates of members.
    #[arg(short = 'k', long)]
    insecure: bool,
    /// REST API of a member, as `http[s]://host:port`, in place of a configuration file and the DCS.
    /// Only for `status`, `list`, `topology`, `explain`, `events` and `history`.
    #[arg(long, value_name = "URL")]
    pub url: Option<String>,
    /// CA certificate that verifies the member of --url [default: the system's CAs].
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The command's first CLUSTER argument, which can select the configuration file.
    #[arg(skip)]
    pub named_cluster: Option<String>,
}

/// A command's own arguments plus the connection options.
#[derive(Args)]
pub struct ClusterArguments<A: Args> {
    #[command(flatten)]
    pub connection: Connection,
    #[command(flatten)]
    pub own: A,
}

impl Connection {
    pub fn with_file(config: Option<PathBuf>) -> Self {
        Self {
            config,
            ..Self::default()
        }
    }

    /// Fills unset options from `other`.
    pub fn or(&self, other: &Self) -> Self {
        Self {
            config: self.config.clone().or_else(|| other.config.clone()),
            dcs_url: self.dcs_url.clone().or_else(|| other.dcs_url.clone()),
            insecure: self.insecure || other.insecure,
            url: self.url.clone().or_else(|| other.url.clone()),
            cacert: self.cacert.clone().or_else(|| other.cacert.clone()),
            named_cluster: (self.named_cluster.clone()).or_else(|| other.named_cluster.clone()),
        }
    }

    /// True if an option specifies where the cluster is.
    pub fn selects_cluster(&self) -> bool {
        self.config.is_some() || self.dcs_url.is_some() || self.url.is_some()
    }
}

pub struct Session<'a> {
    pub console: &'a Console,
    /// Environment variables.
    pub variables: HashMap<String, String>,
    /// The client for the REST APIs of members.
    pub rest: Rest,
    called_as: CalledAs,
    settings: ClientSettings,
    connection: Connection,
    backend: OnceCell<Backend>,
    /// The configuration file, or the reason why there is none.
    file: Result<PathBuf>,
    /// The value of `-c` for the commands in hints, unless the cluster is the host's default.
    pub name_for_hints: Option<String>,
    /// Replaces the DCS and the configuration file.
    pub remote: Option<Remote>,
    /// The options and variables from before a file was chosen.
    invocation: (Connection, HashMap<String, String>),
}

impl<'a> Session<'a> {
    /// Loads the configuration, without connecting to the DCS or to members.
    pub fn begin(
        called_as: CalledAs,
        connection: &Connection,
        variables: impl IntoIterator<Item = (String, String)>,
        console: &'a Console,
    ) -> Result<Self, Stop> {
        let mut variables: HashMap<_, _> = variables.into_iter().collect();
        let invocation = (connection.clone(), variables.clone());
        if connection.cacert.is_some() {
            return Err(Stop::Usage(err!(
                "--cacert requires --url",
                hint = "in a configuration file, set ctl.cacert"
            )));
        }
        let given = |name: &str| variables.get(name).filter(|text| !text.is_empty());
        let url = connection.dcs_url.as_ref().or_else(|| given("DCS_URL"));
        let url = url.cloned();
        let is_pgherd = called_as == CalledAs::Pgherd;
        let explicit = match connection.config.clone() {
            Some(given) if is_pgherd => Some(host_clusters::resolve(given)?),
            given => (given.or_else(|| config_file::from_variable(&variables))).map(Found::from),
        };
        let search = match &connection.named_cluster {
            _ if !is_pgherd => Search::Agents,
            Some(name) => Search::Named(name),
            None => Search::Clusters,
        };
        let found = match explicit {
            Some(found) => {
                require_readable(&found.file, called_as)?;
                Ok(found)
            }
            None => config_file::for_cluster(&variables, url.is_some(), search),
        };
        let name_for_hints = found.as_ref().ok().and_then(Found::name_for_hints);
        let file = found.map(|found| {
            variables = (found.variables.into_iter().chain(variables.drain())).collect();
            found.file
        });
        let url = url.map(|url| dcs_url::parse(&url)).transpose()?;
        let settings =
            pgherd_node_config::load_client(file.as_deref().ok(), variables.clone(), url);
        let settings = settings.map_err(|e| Stop::Error(Error::from(e)))?;
        let mut ctl = settings.ctl.clone();
        if connection.insecure {
            ctl.tls.get_or_insert_default().insecure = true;
        }
        let rest = ctl.client().with_user(&requester(&variables));
        Ok(Self {
            console,
            variables,
            rest,
            called_as,
            settings,
            backend: OnceCell::new(),
            connection: Connection::with_file(file.clone().ok()).or(connection),
            file,
            name_for_hints: name_for_hints.filter(|_| is_pgherd),
            remote: None,
            invocation,
        })
    }

    /// Begins a session that reads the cluster from the member at `url`. No file and no variable
    /// configures it, so the credentials of a local cluster cannot be sent to that address.
    pub async fn begin_remote(
        called_as: CalledAs,
        (connection, url): (&Connection, &str),
        variables: impl IntoIterator<Item = (String, String)>,
        console: &'a Console,
    ) -> Result<Self, Stop> {
        if connection.config.is_some() || connection.dcs_url.is_some() {
            return Err(Stop::Usage(err!(
                "--url cannot be combined with -c or --dcs-url"
            )));
        }
        let url = remote::parse_url(url)?;
        let files = ClientFiles {
            authorities: connection.cacert.clone(),
            insecure: connection.insecure,
            ..ClientFiles::default()
        };
        if files.authorities.is_some() {
            let tls = files
                .read()
                .and_then(|it| it.for_members(Unnamed::Verified));
            tls.map_err(|cause| cause.context("--cacert"))?;
        }
        let rest = Rest::new(files, None);
        let remote = Remote::open(&rest, url).await?;
        let mut settings = pgherd_node_config::load_client(None, [], None).map_err(Error::from)?;
        settings.scope = Some(remote.scope.clone());
        Ok(Self {
            console,
            variables: variables.into_iter().collect(),
            rest,
            called_as,
            settings,
            connection: connection.clone(),
            backend: OnceCell::new(),
            file: Err(err!("--url uses no configuration file")),
            name_for_hints: None,
            remote: Some(remote),
            invocation: Default::default(),
        })
    }

    /// The session for a further CLUSTER argument, which may have a file of its own.
    pub fn for_further_cluster(&self, name: &str) -> Result<Option<Self>, Stop> {
        let (mut connection, variables) = self.invocation.clone();
        let first = connection.named_cluster.replace(name.to_owned());
        if first.is_none_or(|first| first == name) {
            return Ok(None);
        }
        Self::begin(self.called_as, &connection, variables, self.console).map(Some)
    }

    /// A new session, if the configuration of the DCS has changed.
    pub fn reopened(&self) -> Option<Self> {
        let session = Self::begin(
            self.called_as,
            &self.connection,
            self.variables.clone(),
            self.console,
        );
        session
            .ok()
            .filter(|it| it.settings.dcs != self.settings.dcs)
    }

    /// Returns the given cluster name, or else the configured scope.
    pub fn scope(&self, named: Option<&String>) -> Result<String, Stop> {
        if let Some((remote, named)) = self.remote.as_ref().zip(named) {
            remote.require_scope(named)?;
        }
        let scope = named.or(self.settings.scope.as_ref()).cloned();
        scope.ok_or_else(|| Stop::Error(self.missing_scope()))
    }

    /// Splits the arguments `[CLUSTER] [MEMBER]...`. The first one is a member only if no cluster has
    /// that name, and the configured cluster has such a member.
    pub async fn scope_and_members(
        &self,
        first: Option<&String>,
        members: &[String],
    ) -> Result<(String, Vec<String>), Stop> {
        if first.is_none() && !self.is_pgherd() {
            return Err(Stop::Usage(err!("the argument CLUSTER is required")));
        }
        let scope = self.scope(first)?;
        if let Some(configured) = self
            .settings
            .scope
            .as_ref()
            .filter(|it| **it != scope && self.is_pgherd())
            && !exists(&self.read_cluster(&scope).await?)
            && self
                .read_cluster(configured)
                .await?
                .doc_of(&scope.as_str().into())
                .is_some()
        {
            return Ok((configured.clone(), [&[scope], members].concat()));
        }
        Ok((scope, members.to_vec()))
    }

    /// Explains why there is no default cluster.
    pub fn missing_scope(&self) -> Error {
        match &self.file {
            Ok(file) => err!(
                "no cluster name was given, and {} has no scope",
                file.display()
            ),
            Err(cause) => cause.reword(|cause| format!("no cluster name was given, and {cause}")),
        }
    }

    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref().ok()
    }

    /// The agent's configuration, if the configuration file is that of a member of this cluster.
    pub fn local_member(&self, scope: &str) -> Option<NodeSettings> {
        let source = Source {
            path: self.file.clone().ok(),
            variables: self.variables.clone().into_iter().collect(),
        };
        let settings = source.load().ok()?.settings;
        (settings.scope == scope).then_some(settings)
    }

    /// Returns the given cluster names, or else the configured scope, if any.
    pub fn scopes(&self, named: &[String]) -> Vec<String> {
        if named.is_empty() {
            self.settings.scope.iter().cloned().collect()
        } else {
            named.to_vec()
        }
    }

    /// The agent that the configuration file belongs to, if it is a member of this cluster.
    pub fn local_agent(&self, scope: &str) -> Option<&pgherd_node_config::LocalAgent> {
        let is_member = self.settings.scope.as_deref() == Some(scope);
        self.settings.local_agent.as_ref().filter(|_| is_member)
    }

    /// False if the binary was invoked as `patronictl`.
    pub fn is_pgherd(&self) -> bool {
        self.called_as == CalledAs::Pgherd
    }

    pub fn managed_store(&self) -> Result<&Store, Stop> {
        let store = self
            .settings
            .dcs
            .as_ref()
            .and_then(pgherd_node_config::Dcs::managed);
        store.ok_or_else(|| match &self.file {
            Ok(file) => Stop::Error(err!(
                "{} has no store section",
                file.display(),
                hint = "an external DCS is operated with its own tools, such as etcdctl"
            )),
            Err(cause) => Stop::Error(cause.clone()),
        })
    }

    /// The managed store, if its agents belong to this cluster.
    pub fn own_store(&self, scope: &str) -> Option<&Store> {
        let is_own = self.settings.scope.as_deref() == Some(scope);
        self.managed_store().ok().filter(|_| is_own)
    }

    /// A client for the keys of one cluster in the DCS.
    pub async fn dcs(&self, scope: &str) -> Result<Box<dyn Dcs>, Stop> {
        let Some(dcs) = &self.settings.dcs else {
            let text = "Can not find suitable configuration of distributed configuration store";
            let cause = match &self.file {
                Ok(file) => err!(
                    "{} has no etcd3, consul, kubernetes, zookeeper or store section",
                    file.display()
                ),
                Err(cause) => cause.clone(),
            };
            bail!(
                "{text}\nAvailable implementations: consul, etcd, etcd3, kubernetes, zookeeper\nCause",
                source = cause
            );
        };
        if matches!(dcs, pgherd_node_config::Dcs::Kubernetes(_)) {
            let invalid = |cause| Stop::Error(err!("invalid cluster name", source = cause));
            pgherd_node_config::kubernetes::names::scope(scope).map_err(invalid)?;
        }
        // One managed store can hold several clusters, but its agents know only their own.
        let locate = || dcs.locate(self.settings.scope.as_deref().unwrap_or(scope));
        let backend = self.backend.get_or_try_init(locate).await;
        let options = DcsOptions {
            backend: backend?.clone(),
            namespace: self.settings.namespace.clone(),
            scope: scope.to_owned(),
            // The member name is needed only for writing a member key.
            member: MemberName::default(),
            state_dir: None,
        };
        Ok(options.open())
    }

    /// Reads the state of a cluster from the DCS, and directs later requests to its members.
    pub async fn cluster(&self, scope: &str) -> Result<Cluster, Stop> {
        self.rest.set_cluster(scope);
        let cluster = self.read_cluster(scope).await?;
        match self.unknown_cluster(scope, &cluster).await {
            Some(error) => Err(Stop::Error(error)),
            None => Ok(cluster),
        }
    }

    /// The error for a name that is neither the configured scope nor a cluster in the DCS. It is a
    /// typo, or a member's name in the wrong place. `patronictl` treats it as an empty cluster.
    pub async fn unknown_cluster(&self, scope: &str, cluster: &Cluster) -> Option<Error> {
        let configured = self.settings.scope.as_deref();
        if exists(cluster) || configured == Some(scope) || !self.is_pgherd() {
            return None;
        }
        let error = format!("cluster {scope} does not exist in the DCS");
        let Some(configured) = configured else {
            return Some(err!("{error}", hint = "check its name and the namespace"));
        };
        let own = self.read_cluster(configured).await;
        let members = own.map(|own| own.members).unwrap_or_default();
        let is_member = members.contains_key(&MemberName::from(scope));
        Some(match is_member {
            true => err!(
                "{error}",
                hint = "{scope} is a member of cluster {configured}, and the cluster name must be \
                        the first argument"
            ),
            false => err!("{error}", hint = "the configured cluster is {configured}")
                .with_hints(suggestion(scope, members.keys().map(MemberName::as_str))),
        })
    }

    /// Reads the state of a cluster that need not exist.
    pub async fn read_cluster(&self, scope: &str) -> Result<Cluster, Stop> {
        if let Some(remote) = &self.remote {
            // Unboxed, the concurrent requests would enlarge the future of every command.
            return Ok(Box::pin(remote.read_cluster(&self.rest, scope)).await?);
        }
        let reading = self.dcs(scope).await?.read(deadline()).await;
        reading
            .map(|reading| reading.cluster)
            .map_err(|cause| self.dcs_error(&format!("read the cluster {scope}"), cause))
    }

    /// Formats a DCS error. `action` is the failed operation, for example `read the cluster`.
    pub fn dcs_error(&self, action: &str, error: DcsError) -> Stop {
        let cause = match error {
            DcsError::Denied(cause) | DcsError::OutcomeUnknown(cause) => cause,
            DcsError::Conflict => err!("the key was modified concurrently"),
            DcsError::KeyMissing | DcsError::LeaseExpired => {
                err!("unexpected response from the DCS")
            }
        };
        let place = match &self.settings.dcs {
            Some(dcs) if dcs.etcd().is_none() && dcs.managed().is_none() => {
                format!("in {} at {}", dcs.product(), dcs.names())
            }
            Some(dcs) => format!("at {}", dcs.names()),
            None => "in the DCS".to_owned(),
        };
        Stop::Error(err!("could not {action} {place}", source = cause))
    }

    /// The name of the configured DCS product, for messages.
    pub fn dcs_name(&self) -> &'static str {
        let dcs = self.settings.dcs.as_ref();
        dcs.map_or("the DCS", pgherd_node_config::Dcs::product)
    }

    /// Patches the dynamic configuration through the leader's REST API, falling back to the other
    /// members if the leader does not respond.
    pub async fn patch_config(&self, cluster: &Cluster, change: &Value) -> Result<Response, Stop> {
        let request = Request {
            method: Method::PATCH,
            path: "/config",
            body: Some(change.clone()),
            timeout: RESPONSE_TIMEOUT,
        };
        let members = leader_first(cluster);
        let (_, response) = self
            .call_first_available(&members, &request, "Can not find accessible cluster member")
            .await?;
        Ok(response)
    }

    /// Tries each member in turn until one responds. The error begins with `error_prefix` and lists
    /// all attempts.
    pub async fn call_first_available<'m>(
        &self,
        members: &[&'m Member],
        request: &Request<'_>,
        error_prefix: &str,
    ) -> Result<(&'m Member, Response), Stop> {
        let mut tried = Vec::new();
        for member in members {
            match self.rest.call(member, request.clone()).await {
                Ok(response) => return Ok((member, response)),
                Err(cause) => tried.push(format!("{}: {}", member.name, cause.text())),
            }
        }
        let tried = if tried.is_empty() {
            "the cluster has no members".to_owned()
        } else {
            tried.join("; ")
        };
        let hint =
            "if the member's advertised address is unreachable from here, pass its URL as --url";
        let hint = self.remote.as_ref().map(|_| hint);
        Err(err!("{error_prefix} ({tried})").with_hints(hint).into())
    }

    /// Prints the member table and its footer.
    pub fn print_members(&self, scope: &str, cluster: &Cluster) -> Result<(), Stop> {
        let table = members::members_table(scope, (cluster, None), false);
        self.console
            .print(self.with_footer(&table, &self.footer_lines(cluster)))
    }

    /// Formats a member table and its footer, in colour on a terminal.
    pub fn with_footer(&self, table: &Table<'_>, footer: &[members::Note]) -> String {
        let palette = self.console.palette;
        let footer = footer
            .iter()
            .map(|note| palette.paint(Colour::Yellow, &note.line()));
        let table = table.coloured(palette, members::cell_colour);
        let lines: Vec<_> = [table].into_iter().chain(footer).collect();
        lines.join("\n")
    }

    /// The footer of the member table. For compatibility with Patroni, `patronictl` omits the
    /// lag in seconds and the members that the cluster is waiting for.
    pub fn footer_lines(&self, cluster: &Cluster) -> Vec<members::Note> {
        let mut notes = members::service_lines(cluster);
        if self.is_pgherd() {
            notes.extend(members::lag_lines(cluster, pgherd_clock::wall()));
            notes.extend(members::deposed_lines(cluster));
            notes.extend(members::waiting_line(cluster).map(|it| members::Note(None, it)));
            notes.extend(self.remote.iter().flat_map(Remote::notes));
        }
        notes
    }

    /// Reports a request that received no response. The command can continue with the next member.
    pub fn print_request_error(&self, action: &str, cause: &RequestError) -> Result<Verdict, Stop> {
        self.console
            .print(format!("Failed: {action}, {}", cause.text()))?;
        Ok(Verdict::Unreachable)
    }
}

/// `user@host`. With sudo, the user is the one who has invoked sudo.
pub fn requester(variables: &HashMap<String, String>) -> String {
    let user = variables.get("SUDO_USER").cloned();
    let user = user.unwrap_or_else(pgherd_postgres::os_user);
    printable_author(&format!("{user}@{}", super::init::host_name()))
}

fn exists(cluster: &Cluster) -> bool {
    cluster.initialize.is_some()
        || cluster.config.is_some()
        || cluster.leader.is_some()
        || !cluster.members.is_empty()
}

/// The deadline for a request to the DCS that starts now.
pub fn deadline() -> pgherd_types::Instant {
    pgherd_clock::boottime() + DCS_TIMEOUT
}

/// Fails unless a file that the user has named can be opened. Tools match `patronictl`'s message.
fn require_readable(file: &Path, called_as: CalledAs) -> Result<(), Stop> {
    let Err(error) = std::fs::File::open(file) else {
        return Ok(());
    };
    let name = file.display();
    Err(Stop::Error(match called_as {
        CalledAs::Pgherd => err!("configuration file {name} {}", host_files::describe(&error)),
        CalledAs::Patronictl => err!(
            "Provided config file {name} not existing or no read rights. Check the -c/--config-file parameter"
        ),
    }))
}

/// Returns all members with the leader first. Any of them can serve a cluster-wide request.
pub fn leader_first(cluster: &Cluster) -> Vec<&Member> {
    let leader = cluster.leader_member();
    let others = cluster
        .members
        .values()
        .filter(|member| leader.is_none_or(|leader| leader.name != member.name));
    leader.into_iter().chain(others).collect()
}
