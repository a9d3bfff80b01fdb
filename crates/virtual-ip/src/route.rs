//! The route to the configured subnet of a virtual IP address. It is needed only if none of the
//! server's own subnets contains the address. Unlike the route that Linux creates for an address
//! with a prefix, it has no preferred source address.

use crate::interface::{Entry, Interface, family, host_prefix_len, subnet};
use crate::netlink::{self, Request};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use pgherd_types::VirtualIp;
use std::io::{ErrorKind, Result};

/// Identifies the route, and lets the server's own routes take precedence.
const METRIC: u32 = 54320;

pub(crate) fn is_needed(ip: &VirtualIp, interface: &Interface) -> bool {
    let contains_it =
        |own: &Entry| subnet(own.address, own.prefix_len) == subnet(ip.address, own.prefix_len);
    ip.prefix_len < host_prefix_len(ip.address) && !interface.own(ip).any(contains_it)
}

pub(crate) fn add(ip: &VirtualIp, interface: &Interface) -> Result<()> {
    let flags = NLM_F_CREATE | NLM_F_EXCL;
    match netlink::change(Request::NewRoute, flags, &message(ip, interface)) {
        // An interface that is down accepts addresses but no routes. The next check adds the route.
        Err(e) if matches!(e.kind(), ErrorKind::AlreadyExists | ErrorKind::NetworkDown) => Ok(()),
        result => result,
    }
}

/// Removes the route unless another virtual IP address needs it.
pub(crate) fn remove(ip: &VirtualIp, interface: &Interface) {
    let needs_it = |entry: &Entry| {
        let other = VirtualIp {
            address: entry.address,
            ..ip.clone()
        };
        entry.is_virtual()
            && other.address != ip.address
            && subnet(other.address, ip.prefix_len) == subnet(ip.address, ip.prefix_len)
            && is_needed(&other, interface)
    };
    if !interface.addresses.iter().any(needs_it) {
        // The route usually does not exist, and one that remains is harmless.
        let _ = netlink::change(Request::DeleteRoute, 0, &message(ip, interface));
    }
}

fn message(ip: &VirtualIp, interface: &Interface) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(ip.address);
    message.header.destination_prefix_length = ip.prefix_len;
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Static;
    message.header.scope = RouteScope::Link;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![
        RouteAttribute::Destination(subnet(ip.address, ip.prefix_len).into()),
        RouteAttribute::Oif(interface.index),
        RouteAttribute::Priority(METRIC),
    ];
    message
}
