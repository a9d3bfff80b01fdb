//! Opens the managed store for a node with a database.

use crate::settings::NodeSettings;
use pgherd_dcs::{Backend, DcsOptions};
use pgherd_protocol::store_manager::Role;
use pgherd_store::{Link, Supervisor};
use pgherd_web::PublishedStatus;

/// `None` with an external DCS. The supervisor keeps the endpoints of `dcs` up to date.
pub fn open(
    settings: &NodeSettings,
    dcs: &DcsOptions,
    status: PublishedStatus,
) -> Result<Option<(Supervisor, Link)>, String> {
    let Backend::Etcd { server, .. } = &dcs.backend else {
        return Ok(None);
    };
    let role = move || match status.load().leader_until {
        Some(_) => Role::Primary,
        None => Role::Replica,
    };
    let open = |options| Supervisor::open(options, server.clone(), role);
    let opened = settings.store_options().map(open).transpose();
    opened.map_err(|cause| format!("store: {cause}"))
}
