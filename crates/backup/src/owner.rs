//! Lets only the cluster that owns a stanza write into it.
//!
//! pgBackRest compares only system identifiers, which a copy shares with its source. Every survey
//! therefore compares the cluster's ID with the claim in the stanza. A file in the state directory
//! blocks `archive_command` and the agent's own writes until a survey has found a match.

use super::stanza;
use pgherd_postgres::data_dir::cluster_id;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::catalog::Catalog;
use pgherd_postgres::repository::claim::Claim;
use pgherd_postgres::repository::resolve::Contents;
use pgherd_postgres::server::state_dir::make_parents;
use pgherd_postgres::server::{Postgres, files};
use pgherd_types::{ClusterId, Timeline, bail};

pub(super) fn block(server: &Postgres) -> Outcome<()> {
    let file = server.options.repository_block_file();
    if files::exists(&file)? {
        return Ok(());
    }
    make_parents(&file, server.options.run_as)?;
    server.state.write(&file, "")
}

/// The ID in the DCS, or else the one in the data directory.
fn own_id(server: &Postgres, published: Option<&ClusterId>) -> Outcome<Option<ClusterId>> {
    match published {
        Some(id) => Ok(Some(id.clone())),
        None => cluster_id::read(&server.options.data_dir),
    }
}

/// Fails unless this cluster owns the stanza or may claim it, and blocks or admits writes
/// accordingly.
pub(super) fn verify(
    server: &Postgres,
    repository: &Repository<'_>,
    catalog: &Catalog,
    published: Option<&ClusterId>,
) -> Outcome<()> {
    let (location, stanza) = (&repository.options.location, &repository.options.stanza);
    let is_own = match (&catalog.owner, own_id(server, published)?) {
        (Some(claim), Some(own)) => claim.cluster == own.id,
        (Some(_), None) => {
            bail!("this cluster has no ID yet, so the owner of {location} is unknown")
        }
        // The backups of a stanza without a claim predate the IDs, or were taken without pgherd.
        (None, own) => !own.is_some_and(|it| it.is_copy) || catalog.full_backups().next().is_none(),
    };
    if !is_own {
        block(server)?;
        bail!(
            "the stanza {stanza} in the repository {location} belongs to another cluster, so this one archives no WAL and takes no backup",
            hint = "give this cluster a repository of its own; if it replaces the other one, run pgherd backup --take-over"
        );
    }
    stanza::expect(server)?;
    files::remove(&server.options.repository_block_file()).map(drop)
}

/// Called on the primary after [`verify`]. A failure is harmless, because the next backup has the claim
/// too.
pub(super) fn claim_if_unowned(
    repository: &Repository<'_>,
    catalog: &Catalog,
    published: Option<&ClusterId>,
) {
    if let Some(own) = published.filter(|_| catalog.owner.is_none() && !repository.is_full())
        && let Err(cause) = repository.claim(catalog, &own.id)
    {
        log::warn!("{cause}");
    }
}

/// The claim that a new backup carries.
pub(super) fn claim_for_backup(server: &Postgres, catalog: &Catalog) -> Outcome<Option<Claim>> {
    let own = own_id(server, None)?.map(|it| Claim::new(&it.id, None));
    Ok(catalog.owner.clone().or(own))
}

/// On an operator's request. `timeline` is that of the local primary.
pub fn take_over(
    server: &Postgres,
    own: &ClusterId,
    timeline: Timeline,
    control: &OperationControl,
) -> Outcome<()> {
    let (repository, dir) = (Repository::of(server, control)?, &server.options.data_dir);
    let Contents {
        catalog, archive, ..
    } = &Contents::read(&repository, dir)?;
    if catalog
        .owner
        .as_ref()
        .is_some_and(|it| it.cluster == own.id)
    {
        return Ok(());
    }
    let own_spans = archive.history_in(dir, timeline).spans;
    let is_different = own_spans.iter().any(|own| {
        archive.timelines.contains_key(&own.timeline)
            && archive.history(own.timeline).tip().from != own.from
    });
    if is_different || archive.latest_of_all() > timeline {
        bail!(
            "the other cluster has archived timelines up to {}, which a restore could confuse with this cluster's timeline {timeline}",
            archive.latest_of_all(),
            hint = "give this cluster a repository of its own"
        );
    }
    repository.claim(catalog, &own.id)?;
    log::warn!(
        "took over the stanza {} in the repository {}; its former owner stops writing within five minutes",
        repository.options.stanza,
        repository.options.location
    );
    Ok(())
}
