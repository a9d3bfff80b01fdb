//! Configured headers that are added to every response, including `Server`.

use http::header::{self, HeaderName, HeaderValue};
use pgherd_types::{COMPATIBLE_VERSION, Result, bail, err};

/// Headers that describe the body. A wrong value would break every client.
const RESERVED: &[HeaderName] = &[
    header::CONTENT_LENGTH,
    header::TRANSFER_ENCODING,
    header::CONNECTION,
    header::CONTENT_TYPE,
    header::UPGRADE,
];

/// The header `Server`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ServerTokens {
    /// No header.
    #[default]
    Original,
    /// `Patroni/4.1.4`.
    Minimal,
    /// `Patroni`.
    ProductOnly,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExtraHeaders(Vec<(HeaderName, HeaderValue)>);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AllHeaders {
    /// `http_extra_headers`, and the name of the server.
    pub every: ExtraHeaders,
    /// `https_extra_headers`. They override `http_extra_headers`.
    pub encrypted: ExtraHeaders,
}

impl AllHeaders {
    /// The headers of a response. A later one replaces an earlier one of the same name.
    pub fn iter(&self, encrypted: bool) -> impl Iterator<Item = &(HeaderName, HeaderValue)> {
        let https = self.encrypted.0.iter().filter(move |_| encrypted);
        self.every.0.iter().chain(https)
    }

    /// True if `Access-Control-Allow-Origin` is configured with exactly this origin.
    pub fn allows_origin(&self, origin: &str) -> bool {
        let mut headers = self.every.0.iter().chain(&self.encrypted.0);
        headers.any(|(name, value)| name == header::ACCESS_CONTROL_ALLOW_ORIGIN && value == origin)
    }
}

impl ExtraHeaders {
    /// The error names the header but not its value, which may be secret.
    pub fn new(pairs: &[(String, String)], tokens: ServerTokens) -> Result<Self> {
        let server = match tokens {
            ServerTokens::Original => None,
            ServerTokens::Minimal => Some(format!("Patroni/{COMPATIBLE_VERSION}")),
            ServerTokens::ProductOnly => Some("Patroni".to_owned()),
        };
        let server = server.map(|server| ("server".to_owned(), server));
        server
            .iter()
            .chain(pairs)
            .map(|(name, value)| checked(name, value))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// The names and values, including `Server`.
    pub fn pairs(&self) -> Vec<(String, String)> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        self.0
            .iter()
            .map(|(name, value)| (name.to_string(), text(value)))
            .collect()
    }
}

fn checked(name: &str, value: &str) -> Result<(HeaderName, HeaderValue)> {
    let parsed: HeaderName = name
        .parse()
        .map_err(|_| err!("{name}: not a valid header name"))?;
    if RESERVED.contains(&parsed) {
        bail!("{name}: pgherd sets this header itself");
    }
    let value = value
        .parse()
        .map_err(|_| err!("{name}: not a valid header value"))?;
    Ok((parsed, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_and_reserved_headers_are_rejected() {
        for (name, value) in [
            ("a b", "x"),
            ("", "x"),
            ("Content-Length", "7"),
            ("x", "a\r\nb: c"),
            ("connection", "close"),
        ] {
            assert!(checked(name, value).is_err(), "{name}");
        }
        assert!(
            !checked("x", "secret\n")
                .unwrap_err()
                .to_string()
                .contains("secret")
        );
    }
}
