//! Compares a member's parameters and certificate with those of the leader.

use pgherd_types::{Cluster, Error, HostReport, MemberName, err};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// By the name of the parameter or host. `None` unless both members have a complete report.
pub fn differences<'c>(
    me: &MemberName,
    cluster: &'c Cluster,
) -> Option<BTreeMap<&'c String, Error>> {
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
