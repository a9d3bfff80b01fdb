//! Reports members that share an address, typically because of a copied configuration file. Only
//! one of them is reachable.

use crate::conditions::node::ADDRESS_SHARED;
use pgherd_messages::events::{EventInput, EventSink};
use pgherd_types::{Cluster, MemberName, log_error};
use serde_json::json;

/// What was already logged.
#[derive(Default)]
pub(super) struct SharedAddresses(Vec<(String, Vec<MemberName>)>);

impl SharedAddresses {
    /// Logs each shared address once.
    pub fn seen(&mut self, cluster: &Cluster, events: &EventSink) {
        let shared = cluster.shared_addresses();
        for (address, members) in shared.iter().filter(|one| !self.0.contains(one)) {
            let names: Vec<&str> = members.iter().map(MemberName::as_str).collect();
            log_error!(
                "several members have the address {address}: {}; only one of them is reachable",
                names.join(", "),
                hint = "correct connect_address on the others and restart pgherd there"
            );
            events.send(EventInput::Happened(
                "member.address_shared",
                json!({"address": address, "members": names}),
            ));
        }
        ADDRESS_SHARED.set_all(shared.iter().map(|(address, members)| {
            let names: Vec<&str> = members.iter().map(MemberName::as_str).collect();
            (
                address,
                format!("{}: have the same address {address}", names.join(", ")),
            )
        }));
        self.0 = shared;
    }
}
