//! The `Authorization` header. The kubelet replaces a service account's token before it expires.

use super::options::Credentials;
use crate::conditions::KUBERNETES_TOKEN_UNREADABLE;
use crate::http::token::Token;
use pgherd_conditions::FindingSet;
use pgherd_types::{Error, Instant, Result, ResultExt};
use std::cell::{Cell, RefCell};
use std::io::Read;
use std::path::Path;
use std::time::Duration;

const TOKEN_MAX_AGE: Duration = Duration::from_secs(60);
const TOKEN_BYTES_MAX: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Authorization {
    token: RefCell<Option<Token>>,
    read_again_at: Cell<Instant>,
}

impl Authorization {
    /// If the token file cannot be read, the previous token stays in use.
    pub fn header(
        &self,
        credentials: &Credentials,
        now: Instant,
        findings: &FindingSet,
    ) -> Result<Option<String>> {
        let bearer = |token: &Token| format!("Bearer {}", token.expose());
        if !matches!(credentials, Credentials::TokenFile(_)) && self.token.take().is_some() {
            findings.clear(&KUBERNETES_TOKEN_UNREADABLE, "");
        }
        let path = match credentials {
            Credentials::None => return Ok(None),
            Credentials::Basic(token) => return Ok(Some(format!("Basic {}", token.expose()))),
            Credentials::Bearer(token) => return Ok(Some(bearer(token))),
            Credentials::TokenFile(path) => path,
        };
        let mut token = self.token.borrow_mut();
        if token.is_none() || self.read_again_at.get() <= now {
            match read_token(path) {
                Ok(new) => {
                    *token = Some(new);
                    findings.clear(&KUBERNETES_TOKEN_UNREADABLE, "");
                }
                Err(cause) if token.is_none() => return Err(cause),
                Err(cause) => findings.set(
                    &KUBERNETES_TOKEN_UNREADABLE,
                    "",
                    Some(cause.reword(|cause| format!("{cause}; using the previous token"))),
                ),
            }
            self.read_again_at.set(now + TOKEN_MAX_AGE);
        }
        Ok(token.as_ref().map(bearer))
    }

    /// The next request reads the token file again.
    pub fn expire(&self) {
        self.read_again_at.take();
    }
}

/// Blocks only briefly, because Kubernetes mounts the token from a tmpfs.
fn read_token(path: &Path) -> Result<Token> {
    let mut text = String::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(TOKEN_BYTES_MAX).read_to_string(&mut text))
        .map_err(Error::from)
        .and_then(|_| Token::new(&text))
        .with_context(|| format!("could not read the token file {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_file_is_read_every_minute() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token-file");
        let (authorization, file) = (
            Authorization::default(),
            Credentials::TokenFile(path.clone()),
        );
        let header = |seconds: u64| {
            authorization.header(
                &file,
                Instant::from_millis(seconds * 1000),
                &FindingSet::default(),
            )
        };
        let bearer = |token: &str| Ok(Some(format!("Bearer {token}")));
        assert!(header(0).unwrap_err().to_string().contains("token-file"));
        std::fs::write(&path, "one\n").unwrap();
        assert_eq!(header(0), bearer("one"));
        std::fs::write(&path, "two").unwrap();
        assert_eq!((header(59), header(60)), (bearer("one"), bearer("two")));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(header(120), bearer("two"));
    }
}
