//! Compares this member's parameters and certificate with those of the leader, and its values from
//! `ALTER SYSTEM` with those of all members.

use pgherd_assessment::hosts::differences;
use pgherd_conditions::server::SERVER_DIFFERS;
use pgherd_postgres::conditions::ALTER_SYSTEM_DIFFERS;
use pgherd_postgres::differing_entries;
use pgherd_types::{Cluster, MemberName};

/// Updates the conditions after a read of the cluster.
pub fn check(me: &MemberName, cluster: &Cluster) {
    SERVER_DIFFERS.set_all(differences(me, cluster).unwrap_or_default());
    let entries = differing_entries(me, cluster).into_iter();
    ALTER_SYSTEM_DIFFERS.set_all(entries.map(|it| (it.subject, it.error)));
}
