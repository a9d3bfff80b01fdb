//! Configures the DCS client for the managed store.

use crate::agents::Agents;
use crate::options::{Access, Agent};
use crate::secret::Secret;
use crate::{RequestError, directory};
use futures_util::future::select_ok;
use pgherd_dcs::ClientTls;
use pgherd_dcs::etcd::{EtcdServer, endpoint};
use pgherd_membership::{EtcdMember, StoreId};
use pgherd_tls::ClientFiles;
use pgherd_types::{Result, ResultExt, bail, err};

/// Finds the store for a command: through the first agent that responds or, because etcd can run
/// without its agent, in this node's files.
pub async fn locate(access: &Access, scope: &str) -> Result<EtcdServer> {
    let agents = Agents::open(access, scope)?;
    let query = async |agent: Agent| {
        let response = agents.query(&agent).await.and_then(|response| {
            let store = response.report.record.store;
            let store = store.filter(|_| !response.members.is_empty());
            let cause = response.status.problems.first().map(|it| it.text.clone());
            let cause = cause.unwrap_or_else(|| err!("it has no store yet"));
            Ok((store.ok_or(cause)?, response.members))
        });
        response.map_err(|cause| (agent, cause))
    };
    let listed = access.listed();
    if listed.is_empty() {
        bail!(
            "the store section has no members",
            hint = "set store.members"
        );
    }
    let saved = || {
        let (_, path) = access.own.as_ref()?;
        let saved = directory::read_saved(path);
        Some((saved.record.store?, saved.members))
    };
    let (store, members) = match select_ok(listed.into_iter().map(|it| Box::pin(query(it)))).await {
        Ok((found, _)) => found,
        Err((Agent { name, address }, cause)) => {
            let saved = saved().filter(|_| cause != RequestError::WrongSecret);
            let cause = err!("{name} at {address}", source = cause);
            saved
                .ok_or(cause)
                .context("could not find the managed store")?
        }
    };
    let urls = voters(&members).map(|voter| voter.client_url.clone());
    Ok(server(urls, tls(&agents.secret, store)?))
}

pub(crate) fn tls(secret: &Secret, store: StoreId) -> Result<ClientTls> {
    ClientTls::read(&ClientFiles::issued_by(secret.store_issuer(store)))
}

/// Learners do not serve clients.
pub(crate) fn voters(members: &[EtcdMember]) -> impl Iterator<Item = &EtcdMember> {
    let serves = |member: &&EtcdMember| !member.is_learner && !member.client_url.is_empty();
    members.iter().filter(serves)
}

/// The order of the URLs is also the order in which members are chosen as etcd's leader.
pub(crate) fn server(urls: impl Iterator<Item = String>, tls: ClientTls) -> EtcdServer {
    EtcdServer {
        endpoints: urls.filter_map(|url| endpoint(&url).ok()).collect(),
        tls: Some(tls),
        move_leader: true,
        ..EtcdServer::default()
    }
}
