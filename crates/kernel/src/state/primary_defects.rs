//! The defects of the last primary's host, against which `election::hosts` judges the others.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{Cluster, HostReport};

/// They outlast the primary's member key.
#[derive(Clone, Debug, Default)]
pub struct PrimaryDefects {
    known: BTreeSet<String>,
    /// Patroni checks no host, so its own may have any defect.
    is_patroni: bool,
}

impl PrimaryDefects {
    pub(crate) fn cluster_read(&mut self, cluster: &Cluster) {
        let last = || cluster.members.get(&cluster.last_primary()?.0);
        let Some(primary) = cluster.leader_member().or_else(last) else {
            return;
        };
        self.is_patroni = primary.doc.pgherd.is_none() && primary.doc.version.is_some();
        if let Some(host) = &primary.doc.host {
            self.known.retain(|_| host.is_incomplete);
            self.known.extend(host.result_defects().cloned());
        }
    }

    /// The defects with which this host would compute other results than the primary.
    pub(crate) fn lacks<'h>(&self, host: Option<&'h HostReport>) -> Vec<&'h str> {
        let defects = host.into_iter().flat_map(HostReport::result_defects);
        let new = defects.filter(|it| !self.is_patroni && !self.known.contains(*it));
        new.map(String::as_str).collect()
    }
}
