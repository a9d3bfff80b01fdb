//! Finds what the upgrade will lose or invalidate on this member.

use super::catalog::{Catalog, Collation};
use super::findings::{Findings, Scope, listed};
use pgherd_postgres::server::Postgres;
use pgherd_postgres::server::session::literal;
use pgherd_types::err;

/// From this version on, `pg_upgrade` preserves logical slots and the state of subscriptions.
pub(super) const LOGICAL_STATE_SINCE: u32 = 17;
/// From this version on, text search uses the default collation provider instead of libc.
const TEXT_SEARCH_PROVIDER_SINCE: u32 = 18;
/// Begins the output line with the version of a collation.
const VERSION_LABEL: &str = "version of collation";

/// pgherd creates the slots that it manages again, including the copies on standbys.
pub(super) fn of_replication(
    server: &Postgres,
    catalog: &Catalog,
    from: u32,
    scope: Scope,
    findings: &mut Findings,
) {
    let is_preserved = scope.is_leader && from >= LOGICAL_STATE_SINCE;
    for name in catalog
        .subscriptions
        .iter()
        .filter(|_| scope.is_leader && !is_preserved)
    {
        findings.errors.push(err!(
            "subscription {name} would lose its state",
            hint = "drop it, and create it again after the upgrade"
        ));
    }
    for slot in &catalog.slots {
        let name = &slot.name;
        let is_recreated = slot.synced || server.managed_slots.has(name);
        if slot.plugin.is_none() {
            findings.notes.extend((!is_recreated).then(|| {
                err!("physical slot {name} will be lost; create it again after the upgrade")
            }));
        } else if is_preserved {
            findings.refuse_if(
                !slot.active,
                err!(
                    "logical slot {name} has no consumer to read it to the end",
                    hint = "start the consumer, or drop the slot"
                ),
            );
        } else if scope.is_leader || !is_recreated {
            let origin = if scope.is_leader {
                format!("from PostgreSQL {from}")
            } else {
                "on a standby".to_owned()
            };
            match scope.accepted.drop_slots {
                true => findings.notes.push(err!(
                    "logical slot {name} will be lost, and its consumer must be synchronized again"
                )),
                false => findings.errors.push(err!(
                    "logical slot {name} cannot be upgraded {origin}",
                    hint = "drop it, or use --drop-slots"
                )),
            }
        }
    }
    if scope.is_leader && !catalog.origins.is_empty() {
        findings.notes.push(err!(
            "these replication origins and their positions will be lost: {}",
            listed(&catalog.origins)
        ));
    }
}

/// The same on every member, so only the primary reports it.
pub(super) fn of_cluster(catalog: &Catalog, from: u32, scope: Scope, findings: &mut Findings) {
    let to = scope.to;
    if catalog.setting("archive_mode") != "off" {
        findings.notes.push(err!("take a new base backup after the upgrade; older backups and WAL cannot restore the new version"));
    }
    findings.notes.push(err!(
        "the cumulative statistics, including those of pg_stat_statements, will be reset"
    ));
    if catalog.setting("track_commit_timestamp") == "on" {
        findings.notes.push(err!(
            "the commit timestamps of earlier transactions will be lost"
        ));
    }
    let indexes = &catalog.text_search_indexes;
    if (from + 1..=to).contains(&TEXT_SEARCH_PROVIDER_SINCE) && !indexes.is_empty() {
        let cause =
            format!("PostgreSQL {to} applies the database's collation provider to text search");
        of_indexes(&cause, indexes, scope, findings);
    }
}

fn of_indexes(cause: &str, indexes: &[String], scope: Scope, findings: &mut Findings) {
    let text = err!(
        "{cause}, so queries can return wrong results until REINDEX has run for {}",
        listed(indexes)
    );
    match scope.accepted.reindex_later {
        true => findings.notes.push(text),
        false => findings.errors.push(text.with_hint(
            "use --reindex-later, and rebuild these indexes directly after the upgrade",
        )),
    }
}

/// The arguments with which `psql` prints the version of each collation in the new binaries.
pub(super) fn collation_commands(collations: &[Collation]) -> impl Iterator<Item = String> + '_ {
    collations.iter().enumerate().map(|(number, collation)| {
        format!(
            "--command=CREATE COLLATION c{number} (provider = {}, locale = {}); \
             SELECT '{VERSION_LABEL} {number}:', collversion FROM pg_collation WHERE collname = 'c{number}'",
            collation.provider_name(),
            literal(&collation.locale)
        )
    })
}

/// `output` is that of those commands.
pub(super) fn of_collations(
    collations: &[Collation],
    output: &str,
    scope: Scope,
    findings: &mut Findings,
) {
    for (number, collation) in collations.iter().enumerate() {
        let label = format!("{VERSION_LABEL} {number}:");
        let line = output.lines().find_map(|it| it.trim().strip_prefix(&label));
        let name = format!(
            "the {} locale {}",
            collation.provider_name(),
            collation.locale
        );
        match line.map(|it| it.trim_matches([' ', '|'])) {
            None => findings.errors.push(err!(
                "the new version does not support {name}",
                hint = "install the locale, or a build that supports its provider"
            )),
            Some(new) if new.is_empty() || new == collation.version => {}
            Some(new) => {
                let cause = format!("{name} changes from version {} to {new}", collation.version);
                of_indexes(&cause, &collation.indexes, scope, findings);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_collation_is_noted_and_a_missing_one_is_an_obstacle() {
        let collations = ["de", "en", "xx"].map(|locale| Collation {
            provider: "i".to_owned(),
            locale: locale.to_owned(),
            version: "153.120".to_owned(),
            indexes: vec![format!("shop.public.{locale}_idx")],
        });
        let output = " version of collation 0: | 153.128\n version of collation 1: | 153.120\n";
        let mut findings = Findings::default();
        let accepted = pgherd_types::AcceptedLosses {
            drop_slots: false,
            reindex_later: true,
        };
        let scope = Scope {
            to: 18,
            is_leader: true,
            accepted,
        };
        of_collations(&collations, output, scope, &mut findings);
        assert!(
            matches!(&findings.notes[..], [it] if it.to_string().ends_with("for shop.public.de_idx"))
        );
        assert!(matches!(&findings.errors[..], [it] if it.to_string().contains("icu locale xx")));
    }
}
