//! Parsing of `host:port` addresses.

use pgherd_types::{HostPort, Result, bail};
use std::net::Ipv6Addr;

/// Parses `host:port`, `[v6]:port`, `v6:port`, `:port`, or a bare `host` if there is a default
/// port. The host may be empty.
pub fn host_port(text: &str, default_port: Option<u16>) -> Result<HostPort> {
    let text = text.trim();
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':')),
        None => match text.rsplit_once(':') {
            // Without brackets, the last colon separates the port only if a complete IPv6 address
            // is in front of it.
            Some((host, _)) if host.contains(':') && !is_ipv6(host) => (text, None),
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        },
    };
    if host.contains(':') && !is_ipv6(host) {
        bail!("{text}: write an IPv6 address as [address]:port");
    }
    let port = match port {
        Some(port) => port.parse().ok().filter(|p| *p > 0),
        None => default_port,
    };
    match port {
        Some(port) => Ok(HostPort {
            host: host.to_owned(),
            port,
        }),
        None => bail!("must be host:port with a port between 1 and 65535, not {text}"),
    }
}

/// Accepts `::1`, and also `fe80::1%eth0` with the name of a network interface.
fn is_ipv6(host: &str) -> bool {
    let address = host.split_once('%').map_or(host, |(address, _)| address);
    address.parse::<Ipv6Addr>().is_ok()
}

/// True for a wildcard address, which can be listened on but not connected to.
pub fn is_wildcard(host: &str) -> bool {
    matches!(host, "" | "*" | "0.0.0.0" | "::")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_at_the_port() {
        let cases = [
            ("10.0.0.1:5432", None, Some("10.0.0.1:5432")),
            ("[::1]:8008", None, Some("[::1]:8008")),
            (":8008", None, Some(":8008")),
            ("*:8008", None, Some("*:8008")),
            ("db1", Some(5432), Some("db1:5432")),
            ("[::1]", Some(5432), Some("[::1]:5432")),
            ("db1", None, None),
            ("::1:5432", None, Some("[::1]:5432")),
            (":::8008", None, Some("[::]:8008")),
            ("fe80::1%eth0:5432", None, Some("[fe80::1%eth0]:5432")),
            ("2001:db8::7", Some(5432), Some("[2001:db8::7]:5432")),
            ("::1", Some(5432), Some("[::1]:5432")),
            ("::1", None, None),
            ("a:b:5432", Some(1), None),
            ("db1:0", None, None),
            ("db1:65536", None, None),
            ("db1:x", Some(1), None),
        ];
        for (text, default, expected) in cases {
            assert_eq!(
                host_port(text, default)
                    .ok()
                    .map(|a| a.to_string())
                    .as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
