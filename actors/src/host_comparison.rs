//! Compares this member's parameters and certificate with those of the leader, and its values from
//! `ALTER SYSTEM` with those of all members.

use crate::conditions::host::SERVER_DIFFERS;
use pgherd_postgres::conditions::ALTER_SYSTEM_DIFFERS;
use pgherd_postgres::differing_entries;
use pgherd_types::{Cluster, Error, HostReport, MemberName, err};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Updates the conditions after a read of the cluster.
pub fn check(me: &MemberName, cluster: &Cluster) {
    SERVER_DIFFERS.set_all(differences(me, cluster).unwrap_or_default());
    let entries = differing_entries(me, cluster).into_iter();
    ALTER_SYSTEM_DIFFERS.set_all(entries.map(|it| (it.subject, it.error)));
}

fn differences<'c>(me: &MemberName, cluster: &'c Cluster) -> Option<BTreeMap<&'c String, Error>> {
    let (leader, doc) = (
        cluster.leader_member()?,
        cluster.doc_of(me).filter(|it| it.is_running())?,
    );
    let (ours, theirs) = (doc.host.as_ref()?, leader.doc.host.as_ref()?);
    if ours.is_incomplete || theirs.is_incomplete {
        return None;
    }
    let mut found = BTreeMap::new();
    for name in ours.parameters.keys().chain(theirs.parameters.keys()) {
        let [here, there] = [ours, theirs].map(|it| {
            it.parameters
                .get(name)
                .map_or("the default".to_owned(), |it| format!("'{it}'"))
        });
        if here != there {
            found.insert(
                name,
                err!(
                    "{name} is {here}, but {there} on the leader {}",
                    leader.name
                ),
            );
        }
    }
    for (name, is_shared) in &theirs.certificate_names {
        // Each site has its own virtual IP address.
        let is_needed =
            *is_shared && (doc.site == leader.doc.site || name.parse::<IpAddr>().is_err());
        if is_needed && !is_valid_for(ours, name) {
            let error = err!(
                "PostgreSQL's certificate lacks the name {name}, which that of the leader {} has",
                leader.name,
                hint =
                    "add it to postgresql.tls.extra_hosts or to your own certificate, and reload"
            );
            found.insert(name, error);
        }
    }
    Some(found)
}

fn is_valid_for(host: &HostReport, name: &str) -> bool {
    let wildcard = name
        .split_once('.')
        .map(|(_, domain)| format!("*.{domain}"));
    host.certificate_names
        .keys()
        .any(|it| it == name || Some(it) == wildcard.as_ref())
}
