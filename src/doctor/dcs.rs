//! Checks that the DCS is reachable and healthy, that this node has the permissions that it needs,
//! and that no other node uses its name.

use super::dcs_remedies::Remedies;
use super::{Diagnosis, Report, consul, kubernetes, patroni, zookeeper};
use pgherd_dcs::Dcs;
use pgherd_node_config::NodeSettings;
use pgherd_node_config::store::Store;
use pgherd_types::{Cluster, DcsError, DcsWrite, Instant, Revision, err};
use std::time::Duration;

const DCS_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// No key is ever at this revision, so nothing is written.
const NO_REVISION: Revision = Revision::new(i64::MAX);

/// Returns the cluster, if it could be read.
pub async fn check(settings: &NodeSettings, report: &mut Report) -> Option<Cluster> {
    let (check, remedies) = match &settings.dcs {
        pgherd_node_config::Dcs::Etcd(_) => ("etcd", etcd_remedies(settings.dcs.section())),
        pgherd_node_config::Dcs::Managed(store) => ("etcd", store_remedies(store)),
        pgherd_node_config::Dcs::Consul(_) => ("consul", consul::remedies(settings)),
        pgherd_node_config::Dcs::Kubernetes(it) => ("kubernetes", kubernetes::remedies(it)),
        pgherd_node_config::Dcs::ZooKeeper(_) => ("zookeeper", zookeeper::remedies()),
    };
    let dcs = match settings.dcs.locate(&settings.scope).await {
        Ok(backend) => settings.dcs_options(backend).open(),
        Err(cause) => {
            report.add(check, [Diagnosis::new(cause, remedies.unusable_files)]);
            return None;
        }
    };
    let cluster = match dcs.read(deadline()).await {
        Ok(reading) => Ok(reading.cluster),
        Err(error) => {
            let problem = match dcs.incompatibility() {
                Some(cause) => Diagnosis::from_hinted(&cause, remedies.unhealthy),
                None => read_error(&error, &settings.dcs, &remedies),
            };
            report.add(check, [problem]);
            Err(error)
        }
    };
    match (&settings.dcs, &cluster) {
        (pgherd_node_config::Dcs::Kubernetes(it), Ok(_) | Err(DcsError::Denied(_))) => {
            kubernetes::check(settings, it, report).await;
        }
        // Patroni's writes prove the permissions.
        (_, Ok(cluster)) if patroni::manages(settings, cluster) => {}
        (pgherd_node_config::Dcs::Consul(it), Ok(cluster)) => {
            consul::check(settings, it, cluster, report).await;
        }
        (_, Ok(_)) => report.add(check, missing_write_permission(&*dcs, &remedies).await),
        (_, Err(_)) => {}
    }
    let cluster = cluster.ok()?;
    report.add(check, troubles(&*dcs, remedies.unhealthy).await);
    report.add(check, duplicate_name(settings, &cluster));
    Some(cluster)
}

fn deadline() -> Instant {
    pgherd_clock::boottime() + DCS_CHECK_TIMEOUT
}

fn etcd_remedies(section: &str) -> Remedies {
    Remedies {
        unusable_files: format!("correct the TLS files in the {section} section"),
        unreachable: format!(
            "start etcd, allow connections from this host to port 2379, or correct {section}.hosts"
        ),
        denied: format!(
            "correct {section}.username and password, or grant the user read and write permission on the cluster's keys"
        ),
        read_only: format!(
            "grant the user in {section}.username write permission on the cluster's keys"
        ),
        unhealthy: "see `etcdctl endpoint status --cluster`",
    }
}

fn store_remedies(store: &Store) -> Remedies {
    let remedy = match store.access.members.is_empty() {
        true => "start the agent, which starts etcd".to_owned(),
        false => format!(
            "start pgherd on a majority of store.members with the same store.secret, and allow connections from this host to port {}",
            store.port
        ),
    };
    Remedies {
        unusable_files: remedy.clone(),
        unreachable: remedy.clone(),
        denied: remedy.clone(),
        read_only: remedy,
        unhealthy: "see `pgherd store status`",
    }
}

fn read_error(error: &DcsError, dcs: &pgherd_node_config::Dcs, remedies: &Remedies) -> Diagnosis {
    let (store, names) = (dcs.product(), dcs.names());
    match error {
        _ if dcs.managed().is_some() => Diagnosis::new(
            err!(
                "could not read the cluster from the managed store",
                source = error
            ),
            &remedies.unreachable,
        ),
        DcsError::Denied(cause) => Diagnosis::new(
            err!("{store} at {names} denied access", source = cause),
            &remedies.denied,
        ),
        other => Diagnosis::new(
            err!("could not reach {store} at {names}", source = other),
            &remedies.unreachable,
        ),
    }
}

/// Attempts a write that can never succeed. etcd checks write permission before it compares the
/// revision.
async fn missing_write_permission(dcs: &dyn Dcs, remedies: &Remedies) -> Option<Diagnosis> {
    let write = DcsWrite::ReplaceConfig {
        text: "{}".to_owned(),
        seen: Some(NO_REVISION),
    };
    match dcs.write(None, write, deadline()).await {
        Err(DcsError::Denied(cause)) => Some(Diagnosis::new(
            err!(
                "this node can read the cluster's keys in {} but has no write permission",
                dcs.description(),
                source = cause
            ),
            &remedies.read_only,
        )),
        _ => None,
    }
}

async fn troubles(dcs: &dyn Dcs, remedy: &str) -> Vec<Diagnosis> {
    let survey = dcs.survey(false, deadline()).await.unwrap_or_default();
    let problem = |trouble| {
        Diagnosis::new(trouble, remedy).same_as(match survey.failures.contains(trouble) {
            true => "dcs_failure",
            false => "dcs_unreliable",
        })
    };
    survey.troubles.iter().map(problem).collect()
}

fn duplicate_name(settings: &NodeSettings, cluster: &Cluster) -> Option<Diagnosis> {
    let (name, own_url) = (&settings.name, settings.restapi.api_url());
    let url = cluster.members.get(name)?.doc.api_url.as_ref()?;
    if *url == own_url {
        return None;
    }
    let message = format!(
        "another node uses the name {name}: its REST API is {url}, whereas this node's is {own_url}"
    );
    Some(Diagnosis::new(message, "give each node a unique `name`"))
}
