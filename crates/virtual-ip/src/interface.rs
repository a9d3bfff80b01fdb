//! The interfaces of this machine, and their addresses. Addresses are listed through netlink,
//! because `getifaddrs` reports one with a label, such as `eth0:1`, under that label.

use crate::netlink::{self, Request};
use netlink_packet_core::Parseable;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressHeader, AddressHeaderFlags, AddressMessage, AddressScope,
};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::LinkAddr;
use pgherd_types::VirtualIp;
use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The link-layer entry of the interface, with its index and MAC address.
pub(crate) fn link(interface: &str) -> Result<LinkAddr> {
    let link = getifaddrs()?
        .filter(|entry| entry.interface_name == interface)
        .find_map(|entry| entry.address?.as_link_addr().copied());
    link.ok_or_else(|| Error::new(ErrorKind::NotFound, "no such interface"))
}

pub fn exists(interface: &str) -> bool {
    link(interface).is_ok()
}

/// Whether the interface is enabled. `None` if it does not exist.
pub fn is_up(interface: &str) -> Result<Option<bool>> {
    let entry = getifaddrs()?.find(|entry| entry.interface_name == interface);
    Ok(entry.map(|entry| entry.flags.contains(InterfaceFlags::IFF_UP)))
}

/// The interface whose subnet contains the address, and the prefix length of that subnet.
pub fn find_subnet(address: IpAddr) -> Option<(String, u8)> {
    let matching = getifaddrs().ok()?.filter_map(|entry| {
        let (own, mask) = (entry.address?, entry.netmask?);
        let (own, bits) = match address {
            IpAddr::V4(_) => (
                own.as_sockaddr_in()?.ip().into(),
                mask.as_sockaddr_in()?.ip().to_bits().count_ones(),
            ),
            IpAddr::V6(_) => (
                own.as_sockaddr_in6()?.ip().into(),
                mask.as_sockaddr_in6()?.ip().to_bits().count_ones(),
            ),
        };
        let prefix_len = u8::try_from(bits).ok()?;
        let without_label = entry.interface_name.split(':').next()?.to_owned();
        (subnet(own, prefix_len) == subnet(address, prefix_len))
            .then_some((own != address, (without_label, prefix_len)))
    });
    // The primary already has the address, as a subnet of one host.
    matching
        .max_by_key(|(is_other, (_, prefix_len))| (*is_other, *prefix_len))
        .map(|(_, found)| found)
}

pub fn is_present(ip: &VirtualIp) -> bool {
    Interface::of(ip).is_ok_and(|interface| interface.entries(ip).next().is_some())
}

/// True if pgherd has added the address without a lifetime, as it does in maintenance mode.
pub fn is_permanent(ip: &VirtualIp) -> bool {
    let is_permanent =
        |entry: &Entry| entry.is_virtual() && entry.flags.contains(AddressHeaderFlags::Permanent);
    Interface::of(ip).is_ok_and(|interface| interface.entries(ip).any(is_permanent))
}

/// True if pgherd has not added the address, and the server has no other of its family on the
/// interface.
pub fn is_servers_only_address(ip: &VirtualIp) -> bool {
    Interface::of(ip).is_ok_and(|interface| {
        interface.entries(ip).any(|entry| !entry.is_virtual()) && interface.own(ip).next().is_none()
    })
}

/// An address on an interface.
pub(crate) struct Entry {
    pub address: IpAddr,
    /// Differs from `address` only on a point-to-point link.
    pub peer: IpAddr,
    pub prefix_len: u8,
    pub scope: AddressScope,
    pub flags: AddressHeaderFlags,
}

impl Entry {
    /// pgherd adds its addresses as deprecated.
    pub fn is_virtual(&self) -> bool {
        self.flags.contains(AddressHeaderFlags::Deprecated)
    }

    /// True for an address of the server, as opposed to `ip` and other virtual addresses.
    pub fn is_own(&self, ip: &VirtualIp) -> bool {
        self.address != ip.address && self.scope == AddressScope::Universe && !self.is_virtual()
    }

    fn from_message(message: &AddressMessage) -> Option<Self> {
        let (mut local, mut peer) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                AddressAttribute::Local(address) => local = Some(*address),
                AddressAttribute::Address(address) => peer = Some(*address),
                _ => {}
            }
        }
        Some(Self {
            address: local.or(peer)?,
            peer: peer.or(local)?,
            prefix_len: message.header.prefix_len,
            scope: message.header.scope,
            flags: message.header.flags,
        })
    }
}

/// The interface of a virtual IP address.
pub(crate) struct Interface {
    pub index: u32,
    /// The addresses of the same family, in the kernel's order.
    pub addresses: Vec<Entry>,
}

impl Interface {
    pub fn of(ip: &VirtualIp) -> Result<Self> {
        let index = u32::try_from(link(&ip.interface)?.ifindex()).unwrap_or_default();
        let mut request = AddressMessage::default();
        request.header.family = family(ip.address);
        let mut addresses = Vec::new();
        for bytes in netlink::dump(Request::GetAddresses, &request)? {
            let header = AddressHeader::parse(&bytes).map_err(netlink::unreadable)?;
            if header.index == index && header.family == request.header.family {
                let message = AddressMessage::parse(&bytes[..]).map_err(netlink::unreadable)?;
                addresses.extend(Entry::from_message(&message));
            }
        }
        Ok(Self { index, addresses })
    }

    /// An IPv4 address can be assigned several times, with different prefix lengths.
    pub fn entries(&self, ip: &VirtualIp) -> impl Iterator<Item = &Entry> {
        let entries = self.addresses.iter();
        entries.filter(|entry| entry.address == ip.address)
    }

    pub fn own(&self, ip: &VirtualIp) -> impl Iterator<Item = &Entry> {
        self.addresses.iter().filter(|entry| entry.is_own(ip))
    }
}

pub(crate) fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

pub(crate) fn host_prefix_len(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// The address with its host bits cleared.
pub(crate) fn subnet(address: IpAddr, prefix_len: u8) -> IpAddr {
    let host_bits = u32::from(host_prefix_len(address).saturating_sub(prefix_len));
    match address {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(host_bits).unwrap_or(0);
            Ipv4Addr::from_bits(address.to_bits() & mask).into()
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
            Ipv6Addr::from_bits(address.to_bits() & mask).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_has_no_host_bits() {
        for (address, prefix_len, expected) in [
            ("10.1.2.200", 25, "10.1.2.128"),
            ("10.1.2.200", 32, "10.1.2.200"),
            ("10.1.2.200", 0, "0.0.0.0"),
            ("fd00:1::10", 64, "fd00:1::"),
            ("fd00:1::10", 0, "::"),
        ] {
            let subnet = subnet(address.parse().unwrap(), prefix_len);
            assert_eq!(subnet.to_string(), expected);
        }
    }
}
