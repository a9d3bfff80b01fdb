//! Records the leader's addresses in the state directory, one `interface address/prefix` per line.
//! A guard process that outlives its agent thereby learns the configuration of the next agent.

use pgherd_state_file::{StateFile, names};
use pgherd_types::{AddressRole, VirtualIp};
use std::io::Result;
use std::path::Path;

fn file(state_dir: &Path) -> StateFile {
    StateFile::unsynced(state_dir.join(names::VIRTUAL_IP))
}

/// Replaces the file atomically, or removes it if there are no addresses.
pub fn write(state_dir: &Path, addresses: &[VirtualIp]) -> Result<()> {
    let leaders = addresses
        .iter()
        .filter(|ip| ip.role == AddressRole::Primary);
    let lines: String = leaders
        .map(|ip| format!("{} {ip}\n", ip.interface))
        .collect();
    if lines.is_empty() {
        return file(state_dir).remove();
    }
    file(state_dir).write(lines)
}

/// Reads the addresses, skipping invalid lines.
pub fn read(state_dir: &Path) -> Vec<VirtualIp> {
    let text = std::fs::read_to_string(file(state_dir).path()).unwrap_or_default();
    text.lines().filter_map(address).collect()
}

fn address(line: &str) -> Option<VirtualIp> {
    let (interface, network) = line.split_once(' ')?;
    let (address, prefix_len) = network.split_once('/')?;
    Some(VirtualIp {
        address: address.parse().ok()?,
        prefix_len: prefix_len.parse().ok()?,
        interface: interface.to_owned(),
        role: AddressRole::Primary,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leaders_addresses_are_recorded() {
        let temporary = tempfile::tempdir().unwrap();
        let state_dir = temporary.path();
        let ip = |address: &str, role| VirtualIp {
            address: address.parse().unwrap(),
            prefix_len: 24,
            interface: "eth0".into(),
            role,
        };
        let (v4, v6) = (
            ip("10.0.0.10", AddressRole::Primary),
            ip("fd00::10", AddressRole::Primary),
        );
        let readers = ip("10.0.0.11", AddressRole::Replica);
        write(state_dir, &[v4.clone(), readers, v6.clone()]).unwrap();
        assert_eq!(read(state_dir), [v4, v6]);
        write(state_dir, &[]).unwrap();
        write(state_dir, &[]).unwrap();
        assert_eq!(read(state_dir), []);
    }
}
