//! Finds the databases of a cluster whose store has no quorum, and their WAL positions.

use super::{Store, Survey};
use crate::cli::console::Stop;
use futures_util::future::join_all;
use pgherd_api::status::Status;
use pgherd_managed_store::{Agent, KeyCopy, Position};
use pgherd_membership::recovery::{Database, Databases};
use pgherd_messages::store_manager::Role;
use pgherd_types::{Lsn, err};
use std::collections::BTreeMap;

/// The newest copy of the keys, and every database that it or `store.members` names. A listed agent
/// that does not respond counts as a database unless it is known to be a witness.
pub(super) async fn find(store: &Store<'_>, survey: &Survey) -> Result<(KeyCopy, Databases), Stop> {
    let (mut copies, mut positions) = (Vec::new(), BTreeMap::new());
    for (agent, _) in &survey.responding {
        let failed = |cause| Stop::Error(err!("could not query {}", agent.name, source = cause));
        let (keys, position) = store.agents.keys(agent).await.map_err(failed)?;
        copies.push(keys);
        positions.insert(agent.name.clone(), position);
    }
    copies.sort_by_key(|copy| copy.version);
    let mut urls = BTreeMap::new();
    for copy in &copies {
        let url = |name: &String| (name.clone(), copy.unlisted_urls.get(name).cloned());
        urls.extend(copy.unlisted.keys().map(url));
    }
    let keys = copies.pop().unwrap_or_default();
    urls.extend(
        keys.databases()
            .into_iter()
            .map(|(name, url)| (name, Some(url))),
    );
    for (agent, response) in &survey.responding {
        if response.report.role != Role::Witness {
            urls.insert(agent.name.clone(), Some(store.agents.api_url(agent)));
        }
    }
    for (agent, _) in &survey.unreachable {
        if !keys.witnesses.contains(&agent.name) {
            urls.insert(agent.name.clone(), None);
        }
    }
    // The `sync` key may have a name in lower case.
    for name in keys.synchronous() {
        if !urls.keys().any(|known| known.eq_ignore_ascii_case(&name)) {
            urls.insert(name, None);
        }
    }
    let query = async |(name, url): (String, Option<String>)| {
        let database = match url {
            Some(url) => query(store, &name, &url, positions.get(&name)).await,
            None => None,
        };
        (name, database)
    };
    let databases = join_all(urls.into_iter().map(query)).await;
    Ok((keys, databases.into_iter().collect()))
}

/// `on_disk` is `None` for a node that is not in `store.members`, and has not been queried yet.
async fn query(
    store: &Store<'_>,
    name: &str,
    url: &str,
    on_disk: Option<&Option<Position>>,
) -> Option<Database> {
    let document = store.agents.status(url).await.ok()?;
    let on_disk = match on_disk {
        Some(position) => position.clone(),
        None => {
            let address = url.split('/').nth(2).unwrap_or_default().to_owned();
            let name = name.to_owned();
            let response = store.agents.keys(&Agent { name, address }).await;
            response.ok().and_then(|(_, position)| position)
        }
    };
    Some(Database {
        system_id: document.database_system_identifier.clone(),
        is_paused: document.pause,
        is_primary: document.state.as_str() == Some("running")
            && document.xlog.get().is_some_and(|it| it.location.is_some()),
        position: on_disk.unwrap_or_else(|| running_position(&document)),
    })
}

fn running_position(document: &Status) -> Position {
    let xlog = document.xlog.if_present().unwrap_or_default();
    let end = xlog
        .location
        .max(xlog.received_location)
        .max(xlog.replayed_location);
    document
        .timeline
        .get()
        .zip(end)
        .map(|(timeline, end)| (timeline.0, end.0))
        .ok_or_else(|| err!("PostgreSQL has not reported it"))
}

pub(super) fn describe(database: Option<&Database>) -> String {
    match database.map(|it| &it.position) {
        None => "unreachable".to_owned(),
        Some(Ok((timeline, end))) => format!("timeline {timeline}, WAL position {}", Lsn(*end)),
        Some(Err(cause)) => format!("WAL position unknown: {cause}"),
    }
}
