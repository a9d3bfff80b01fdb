//! Adds and removes virtual IP addresses without affecting the server's own addresses.
//!
//! - An address is added with a host prefix, /32 or /128. With the subnet's prefix it could become
//!   the subnet's primary IPv4 address, which is the source of outgoing connections, and whose
//!   removal or expiry deletes the secondary addresses too.
//! - An address is deprecated, which keeps IPv6 from choosing it as a source.
//! - IPv4 ignores deprecation. If neither the route nor its gateway determines a source, it chooses
//!   the interface's first address. A virtual address therefore follows the server's own, or has
//!   host scope while the server has none. Host scope is not used otherwise, because Linux lists
//!   such an address first, and tools would report it as the server's.

use crate::interface::{Entry, Interface, family, host_prefix_len, subnet};
use crate::netlink::{self, Request};
use crate::route;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage,
    AddressScope,
};
use netlink_packet_route::link::{
    AfSpecInet, AfSpecUnspec, InetDevConfRequest, LinkAttribute, LinkMessage,
};
use pgherd_types::VirtualIp;
use std::io::{Error, ErrorKind, Result};
use std::time::Duration;

const INFINITE_LIFETIME: u32 = u32::MAX;

/// Adds the address or renews its lifetime. The kernel removes the address when the lifetime
/// expires, even if no pgherd process is running. `None` means an infinite lifetime. An address that
/// another tool has added is replaced, which does not close its connections.
pub fn add(ip: &VirtualIp, lifetime: Option<Duration>) -> Result<()> {
    let interface = Interface::of(ip)?;
    if route::is_needed(ip, &interface) {
        route::add(ip, &interface)?;
    } else {
        route::remove(ip, &interface);
    }
    let delete_misplaced =
        || misplaced(ip, &interface).try_for_each(|entry| delete(entry, &interface));
    if ip.address.is_ipv4() && interface.own(ip).next().is_none() {
        // An interface loses its routes with its last IPv4 address, so the new entry comes first.
        put(ip, &interface, AddressScope::Host, lifetime)?;
        delete_misplaced()
    } else {
        delete_misplaced()?;
        put(ip, &interface, AddressScope::Universe, lifetime)
    }
}

/// True if `add` has nothing to repair. Routes are not listed, so an address that needs one is
/// never known to be intact.
pub fn is_intact(ip: &VirtualIp) -> bool {
    Interface::of(ip).is_ok_and(|interface| {
        interface.entries(ip).next().is_some()
            && misplaced(ip, &interface).next().is_none()
            && !route::is_needed(ip, &interface)
    })
}

/// Removes the address, whatever its prefix and label are. False if it was not there.
pub fn remove(ip: &VirtualIp) -> Result<bool> {
    let interface = Interface::of(ip)?;
    for entry in interface.entries(ip) {
        delete(entry, &interface)?;
    }
    route::remove(ip, &interface);
    Ok(interface.entries(ip).next().is_some())
}

/// Ensures that the server's own addresses survive the expiry of an address that was added with the
/// subnet's prefix.
pub fn protect_own_addresses(ip: &VirtualIp) -> Result<()> {
    let interface = Interface::of(ip)?;
    let mut entries = interface.entries(ip);
    entries.try_for_each(|entry| protect_secondaries(entry, &interface))
}

/// The entries of the address that cannot be corrected in place.
fn misplaced<'i>(ip: &'i VirtualIp, interface: &'i Interface) -> impl Iterator<Item = &'i Entry> {
    let first_own = interface.addresses.iter().position(|it| it.is_own(ip));
    let is_misplaced = move |(position, entry): &(usize, &Entry)| {
        let precedes_own = ip.address.is_ipv4() && first_own.is_some_and(|own| *position < own);
        entry.address == ip.address
            && (entry.prefix_len != host_prefix_len(ip.address) || precedes_own)
    };
    let entries = interface.addresses.iter().enumerate();
    entries.filter(is_misplaced).map(|(_, entry)| entry)
}

fn put(
    ip: &VirtualIp,
    interface: &Interface,
    scope: AddressScope,
    lifetime: Option<Duration>,
) -> Result<()> {
    let mut lifetimes = AddressCacheInfo::default();
    lifetimes.ifa_valid = lifetime.map_or(INFINITE_LIFETIME, whole_seconds);
    lifetimes.ifa_preferred = 0;
    let mut message = AddressMessage::default();
    message.header.family = family(ip.address);
    message.header.prefix_len = host_prefix_len(ip.address);
    message.header.scope = scope;
    message.header.index = interface.index;
    message.attributes = vec![
        AddressAttribute::Local(ip.address),
        AddressAttribute::Address(ip.address),
        AddressAttribute::CacheInfo(lifetimes),
    ];
    if ip.address.is_ipv6() {
        // Duplicate address detection would make the address unusable for a second.
        let flags = AddressFlags::NoDad | AddressFlags::NoPrefixRoute;
        message.attributes.push(AddressAttribute::Flags(flags));
    }
    netlink::change(Request::NewAddress, NLM_F_CREATE | NLM_F_REPLACE, &message)
}

fn delete(entry: &Entry, interface: &Interface) -> Result<()> {
    protect_secondaries(entry, interface)?;
    let mut message = AddressMessage::default();
    message.header.family = family(entry.address);
    message.header.prefix_len = entry.prefix_len;
    message.header.index = interface.index;
    message.attributes = vec![
        AddressAttribute::Local(entry.address),
        AddressAttribute::Address(entry.peer),
    ];
    match netlink::change(Request::DeleteAddress, 0, &message) {
        // The lifetime has just expired.
        Err(e) if e.kind() == ErrorKind::AddrNotAvailable => Ok(()),
        result => result,
    }
}

/// Enables `promote_secondaries` on the interface if other addresses would be deleted with this
/// one. Unlike `/proc/sys`, netlink requires only `CAP_NET_ADMIN`.
fn protect_secondaries(entry: &Entry, interface: &Interface) -> Result<()> {
    let is_secondary = |it: &Entry| it.flags.contains(AddressHeaderFlags::Secondary);
    let network = |it: &Entry| (subnet(it.peer, it.prefix_len), it.prefix_len);
    let depends = |other: &Entry| is_secondary(other) && network(other) == network(entry);
    if entry.address.is_ipv6() || is_secondary(entry) || !interface.addresses.iter().any(depends) {
        return Ok(());
    }
    let parameters = vec![InetDevConfRequest::PromoteSecondaries(1)];
    let ipv4 = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(parameters)]);
    let mut message = LinkMessage::default();
    message.header.index = interface.index;
    message.attributes = vec![LinkAttribute::AfSpecUnspec(vec![ipv4])];
    netlink::change(Request::SetLink, 0, &message).map_err(|e| {
        Error::new(
            e.kind(),
            format!("could not enable promote_secondaries: {e}"),
        )
    })
}

/// The kernel counts whole seconds.
fn whole_seconds(lifetime: Duration) -> u32 {
    u32::try_from(lifetime.as_secs()).map_or(INFINITE_LIFETIME - 1, |seconds| seconds.max(1))
}
