//! Reports failed address changes, and those that would fail after a promotion.

use crate::conditions::host::{
    VIRTUAL_IP_FAILED, VIRTUAL_IP_MISSING, VIRTUAL_IP_NOT_REMOVED, VIRTUAL_IP_UNUSABLE,
};
use pgherd_conditions::Kind;
use pgherd_types::{AddressRole, Error, VirtualIp, err};
use pgherd_virtual_ip::{is_present, is_servers_only_address, is_up, rights};

const CAPABILITY_HINT: &str = "add AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW to the \
                               [Service] section of the systemd unit, and restart pgherd";

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Add,
    Remove,
    Announce,
}

pub struct Failure {
    pub action: Action,
    pub cause: Error,
}

/// Leaves at most one condition for the address.
pub fn publish(ip: &VirtualIp, failure: Option<&Failure>) {
    let found = problem(ip, failure);
    for kind in [
        &VIRTUAL_IP_MISSING,
        &VIRTUAL_IP_UNUSABLE,
        &VIRTUAL_IP_NOT_REMOVED,
        &VIRTUAL_IP_FAILED,
    ] {
        let of_kind = found.as_ref().filter(|(found, _)| found.id == kind.id);
        kind.set_for(ip.address, of_kind.map(|(_, text)| text));
    }
}

fn problem(ip: &VirtualIp, failure: Option<&Failure>) -> Option<(&'static Kind, Error)> {
    let attempt = failure.map(|it| (it.action, it.cause.clone()));
    let (kind, what, cause) = match (attempt, obstacle(ip)) {
        (Some((Action::Add, cause)), obstacle) => (
            &VIRTUAL_IP_MISSING,
            "could not add",
            obstacle.unwrap_or(cause),
        ),
        (Some((Action::Remove, cause)), _) if is_present(ip) => {
            (&VIRTUAL_IP_NOT_REMOVED, "could not remove", cause)
        }
        (_, Some(obstacle)) => (&VIRTUAL_IP_UNUSABLE, "cannot use", obstacle),
        _ if !rights().announces => {
            let cause = err!(
                "pgherd lacks the capability CAP_NET_RAW, so clients may reach the former holder \
                 for minutes",
                hint = "{CAPABILITY_HINT}"
            );
            (&VIRTUAL_IP_UNUSABLE, "cannot announce", cause)
        }
        (Some((Action::Remove, cause)), None) => (&VIRTUAL_IP_FAILED, "could not check", cause),
        (Some((Action::Announce, cause)), None) => {
            (&VIRTUAL_IP_FAILED, "could not announce", cause)
        }
        (None, None) => return None,
    };
    let kind = match ip.role {
        AddressRole::Primary => kind,
        AddressRole::Replica => &VIRTUAL_IP_FAILED,
    };
    let interface = &ip.interface;
    let text = err!(
        "{what} the virtual IP address {ip} on {interface}",
        source = cause
    );
    Some((kind, text))
}

/// What is known to be wrong without changing the interface.
fn obstacle(ip: &VirtualIp) -> Option<Error> {
    Some(match is_up(&ip.interface) {
        Ok(None) => err!(
            "no such interface",
            hint = "create the interface, or correct virtual_ip.interface and restart pgherd"
        ),
        Ok(Some(false)) => err!(
            "the interface is down",
            hint = "enable it with \"ip link set\""
        ),
        _ if is_servers_only_address(ip) => err!(
            "it is the only address of its interface and appears to belong to this host",
            hint = "correct virtual_ip, or remove the address with \"ip address delete\""
        ),
        _ if !rights().changes_addresses => err!(
            "pgherd lacks the capability CAP_NET_ADMIN",
            hint = "{CAPABILITY_HINT}"
        ),
        _ => return None,
    })
}
