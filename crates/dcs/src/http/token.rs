//! A credential that is sent in an HTTP header.

use pgherd_types::Result;

/// Never logged.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Token")]
pub struct Token(String);

impl Token {
    /// Ignores surrounding whitespace, such as the newline at the end of a file.
    pub fn new(text: &str) -> Result<Self> {
        let text = text.trim();
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a token must consist of printable ASCII characters without spaces".into());
        }
        Ok(Self(text.to_owned()))
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}
