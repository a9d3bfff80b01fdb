//! Reads the state of a cluster that Patroni runs, for `status` and `doctor`. It sends only
//! `GET /patroni` and read-only SQL.

use awc::http::Method;
use futures_util::future::{join, join_all};
use pgherd_api::probe::{Probe, Survey};
use pgherd_api::status::Status;
use pgherd_api_client::{Request, Rest};
use pgherd_assessment::patroni::{self, Inspection, Observations};
use pgherd_conditions::Finding;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::Extent;
use pgherd_types::{
    Cluster, Condition, Error, Member, MemberName, Result, Severity, StoreDescription, err,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// As long as Patroni waits for another member in an election.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Reader<'a> {
    pub rest: &'a Rest,
    pub scope: &'a str,
    /// The name of the DCS product.
    pub store: &'static str,
    /// The configuration of a member, which has the credentials for SQL.
    pub node: Option<&'a NodeSettings>,
    /// The members are checked concurrently, and their progress is added up.
    pub extent: Extent<'a>,
}

pub struct Reading {
    pub observations: Observations,
    /// Why SQL did not show everything about a running member.
    pub unchecked: BTreeMap<MemberName, Error>,
}

impl Reader<'_> {
    pub async fn read(&self, cluster: &Cluster) -> Reading {
        let running = patroni::members(cluster).filter(|it| it.doc.is_running());
        let counts = RefCell::new(BTreeMap::new());
        let results = running.map(async |member| {
            let Extent::Complete(progress) = self.extent else {
                return (member.name.clone(), self.inspect(member, self.extent).await);
            };
            let add_up = |visited: usize, total: usize| {
                let mut counts = counts.borrow_mut();
                counts.insert(member.name.clone(), (visited, total));
                let visited = counts.values().map(|it| it.0).sum();
                progress(visited, counts.values().map(|it| it.1).sum());
            };
            let result = self.inspect(member, Extent::Complete(&add_up)).await;
            (member.name.clone(), result)
        });
        let (survey, results) = join(self.survey(cluster), join_all(results)).await;
        let (mut inspections, mut unchecked) = (BTreeMap::new(), BTreeMap::new());
        for (name, result) in results {
            let failure = match result {
                Ok((inspection, failure)) => {
                    inspections.insert(name.clone(), inspection);
                    failure
                }
                Err(cause) => Some(cause),
            };
            unchecked.extend(failure.map(|cause| (name, cause)));
        }
        let text = cluster.config.as_ref().map_or("{}", |it| &it.text);
        let config = pgherd_dynamic_config::read(text, &DynamicConfig::default(), false);
        let system = rustix::system::uname();
        let observations = Observations {
            observer: system.nodename().to_string_lossy().into_owned(),
            scope: self.scope.to_owned(),
            store: StoreDescription::new(self.store, String::new()),
            cluster: cluster.clone(),
            settings: config.map(|it| it.config).unwrap_or_default().settings,
            survey,
            inspections,
            now: pgherd_clock::now(),
        };
        Reading {
            observations,
            unchecked,
        }
    }

    async fn survey(&self, cluster: &Cluster) -> Survey {
        let mut survey = Survey::new();
        for is_leader in [true, false] {
            let members = cluster.members.values();
            let group = members.filter(|it| cluster.is_led_by(&it.name) == is_leader);
            let probes = group.map(async |it| (it.name.clone(), self.probe(it).await));
            survey.extend(join_all(probes).await);
        }
        survey
    }

    async fn probe(&self, member: &Member) -> Probe {
        let request = Request::new(Method::GET, "/patroni", PROBE_TIMEOUT);
        let response = match self.rest.call(member, request).await {
            Ok(response) => response,
            Err(error) => return Probe::Unreachable(error.text().clone()),
        };
        match Status::of_member(
            self.scope,
            &member.name,
            response.status,
            response.body.as_bytes(),
        ) {
            Ok(document) => Probe::Responded(Arc::new(document)),
            Err(cause) => Probe::Invalid(cause),
        }
    }

    /// Also returns why databases could not be checked.
    async fn inspect(
        &self,
        member: &Member,
        extent: Extent<'_>,
    ) -> Result<(Inspection, Option<Error>)> {
        let node = self.node.ok_or_else(|| {
            err!(
                "the configuration has no credentials for PostgreSQL",
                hint = "run the command as postgres on a member, with -c and Patroni's file"
            )
        })?;
        let endpoint = match member.doc.endpoint() {
            _ if is_local(node, member) => None,
            Some(endpoint) => Some(endpoint),
            None => return Err(err!("its member key has no conn_url")),
        };
        let options = pgherd_agent::wire::postgres_options(node);
        let inspected = pgherd_postgres::inspect(&options, endpoint, extent).await;
        let (server, host) = inspected.map_err(|cause| {
            let user = &node.postgresql.superuser.username;
            err!(
                "could not query PostgreSQL as {user}",
                source = cause,
                hint = "run the command as postgres on that member"
            )
        })?;
        let inspection = Inspection {
            server,
            host: host.report,
            conditions: conditions(&host.findings, member),
        };
        let failure = (!host.failures.is_empty()).then(|| Error::join(&host.failures));
        Ok((inspection, failure))
    }
}

pub fn conditions(findings: &[Finding], member: &Member) -> Vec<Condition> {
    let condition = |Finding { kind, error, .. }: &Finding| {
        let mut condition = kind.condition(error, None);
        if kind.is_harmless_for(&member.doc.tags) {
            condition.severity = Severity::Advice;
        }
        condition
    };
    findings.iter().map(condition).collect()
}

/// The file may be a copy from another host, where the local address leads to another server.
pub fn is_local(node: &NodeSettings, member: &Member) -> bool {
    let is_hidden = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    let pid_file = node.postgresql.data_dir.join("postmaster.pid");
    member.name == node.name && pid_file.try_exists().unwrap_or_else(is_hidden)
}
