//! Opens the managed store for a node with a database.

use pgherd_dcs::{Backend, DcsOptions};
use pgherd_managed_store::{Link, Supervisor};
use pgherd_messages::store_manager::Role;
use pgherd_node_config::NodeSettings;
use pgherd_state_file::names;
use pgherd_web::PublishedStatus;

/// `None` with an external DCS. The supervisor keeps the endpoints of `dcs` up to date.
pub fn open(
    settings: &NodeSettings,
    dcs: &DcsOptions,
    status: PublishedStatus,
) -> Result<Option<(Supervisor, Link)>, String> {
    let postgres = super::options::postgres(settings);
    let (Backend::Etcd { server, .. }, Some(options)) = (&dcs.backend, settings.store_options())
    else {
        if let Err(cause) =
            pgherd_managed_store::retire(&postgres.state_dir().join(names::STORE_DIR))
        {
            log::warn!("could not leave the former managed store: {cause}");
        }
        return Ok(None);
    };
    let published = status.clone();
    let role = move || match status.load().leader_until {
        Some(_) => Role::Primary,
        None => Role::Replica,
    };
    let position = move || {
        let observed = published.load().postgres.clone();
        let is_serving = observed.is_some_and(|it| it.serving().is_some());
        let end = (!is_serving).then(|| pgherd_postgres::wal_end_on_disk(&postgres))?;
        Some(end.map(|(timeline, end)| (timeline.0, end.0)))
    };
    let opened = Supervisor::open(options, server.clone(), role);
    let (supervisor, link) = opened.map_err(|cause| format!("store: {cause}"))?;
    Ok(Some((supervisor, link.with_position(position))))
}
