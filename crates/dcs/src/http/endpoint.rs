//! The client URL of a DCS server.

use pgherd_types::{Result, bail, err};

/// Has the form `http://host:port` or `https://host:port`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
pub struct Endpoint(String);

impl Endpoint {
    /// Without a scheme, `http` is assumed. `name` is the name of the DCS, for error messages.
    pub(crate) fn parse(text: &str, name: &str, default_port: u16) -> Result<Self> {
        let text = text.trim();
        let url = if text.contains("://") {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        let uri: awc::http::Uri = url
            .parse()
            .map_err(|_| err!("{name} endpoint {text:?} is not a URL"))?;
        if uri.authority().is_some_and(|a| a.as_str().contains('@')) {
            bail!(
                "{name} endpoint URLs must not contain credentials",
                hint = "use the username and password keys"
            );
        }
        let host = uri
            .host()
            .filter(|h| !h.is_empty())
            .ok_or(format!("{name} endpoint {text:?} has no host"))?;
        match uri.scheme_str() {
            Some(scheme @ ("http" | "https")) => Ok(Self(format!(
                "{scheme}://{host}:{}",
                uri.port_u16().unwrap_or(default_port)
            ))),
            _ => bail!("{name} endpoint {text:?} must begin with http:// or https://"),
        }
    }
    /// A server may listen on a wildcard address, but a client would connect to its own host.
    pub(crate) fn is_wildcard(&self) -> bool {
        matches!(self.host(), "0.0.0.0" | "[::]")
    }
    /// A name or an address. IPv6 addresses are in brackets.
    pub fn host(&self) -> &str {
        let authority = self
            .0
            .split_once("://")
            .map_or(self.0.as_str(), |(_, authority)| authority);
        authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host)
    }
    pub fn is_tls(&self) -> bool {
        self.0.starts_with("https://")
    }
    pub fn is_loopback(&self) -> bool {
        is_loopback(self.host())
    }
}

/// True for `localhost` and loopback addresses. IPv6 addresses may be in brackets.
pub fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Endpoint> {
        Endpoint::parse(text, "DCS", 2379)
    }

    #[test]
    fn endpoints_are_completed_or_refused() {
        for (text, url, host) in [
            ("host1", "http://host1:2379", "host1"),
            (" 10.0.0.1:4001 ", "http://10.0.0.1:4001", "10.0.0.1"),
            ("http://[::1]:2379", "http://[::1]:2379", "[::1]"),
            ("http://host1/", "http://host1:2379", "host1"),
            ("https://host1", "https://host1:2379", "host1"),
        ] {
            let endpoint = parse(text).unwrap();
            assert_eq!(
                (endpoint.to_string().as_str(), endpoint.host()),
                (url, host)
            );
        }
        for text in [
            "",
            "ftp://host1:2379",
            "http://",
            "http://user:secret@host1:2379",
            "a b",
        ] {
            let refused = parse(text).unwrap_err();
            assert!(!refused.to_string().contains("secret"), "{refused}");
        }
    }

    #[test]
    fn loopback_and_wildcard_addresses_are_recognized() {
        for (text, is) in [
            ("localhost", true),
            ("127.0.0.3:1", true),
            ("[::1]:2", true),
            ("10.0.0.1", false),
        ] {
            assert_eq!(parse(text).unwrap().is_loopback(), is, "{text}");
        }
        assert!(parse("http://0.0.0.0:2379").unwrap().is_wildcard());
        assert!(!parse("http://10.0.0.1:2379").unwrap().is_wildcard());
    }
}
