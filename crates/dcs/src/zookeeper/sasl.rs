//! The client side of SASL DIGEST-MD5 (RFC 2831), without integrity protection or encryption.

use md5::{Digest, Md5};

/// The service and the server name that every ZooKeeper server expects.
pub(super) const DIGEST_URI: &str = "zookeeper/zk-sasl-md5";

/// The response to a challenge. `credential` is `user:password`. `None` if either is invalid.
pub(super) fn response(
    challenge: &[u8],
    credential: &str,
    uri: &str,
    client_nonce: &str,
) -> Option<String> {
    let challenge = std::str::from_utf8(challenge).ok()?;
    let field = |name: &str| {
        let mut fields = challenge.split(',').filter_map(|it| it.split_once('='));
        let (_, value) = fields.find(|(key, _)| key.trim() == name)?;
        Some(value.trim_matches('"'))
    };
    let (realm, nonce) = (field("realm")?, field("nonce")?);
    let (user, password) = credential.split_once(':')?;
    let secret = [user, realm, password].map(encode).join(&b':');
    let mut session = Md5::digest(secret).to_vec();
    session.extend(format!(":{nonce}:{client_nonce}").bytes());
    let (session, request) = (hex_md5(session), hex_md5(format!("AUTHENTICATE:{uri}")));
    let proof = hex_md5(format!(
        "{session}:{nonce}:00000001:{client_nonce}:auth:{request}"
    ));
    let user = user.replace('\\', "\\\\").replace('"', "\\\"");
    Some(format!(
        "charset=utf-8,username=\"{user}\",realm=\"{realm}\",nonce=\"{nonce}\",nc=00000001,\
         cnonce=\"{client_nonce}\",digest-uri=\"{uri}\",response={proof},qop=auth"
    ))
}

/// The RFC requires ISO 8859-1 for a string that has no other characters.
fn encode(text: &str) -> Vec<u8> {
    let latin1: Result<_, _> = text.chars().map(u8::try_from).collect();
    latin1.unwrap_or_else(|_| text.into())
}

fn hex_md5(input: impl AsRef<[u8]>) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(input).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_matches_the_example_in_the_rfc() {
        let challenge = br#"realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",qop="auth""#;
        let uri = "imap/elwood.innosoft.com";
        let text = response(challenge, "chris:secret", uri, "OA6MHXh6VqTrRk").unwrap();
        assert!(text.contains("response=d388dad90d4bbd760a152321f2143af7"));
        assert_eq!(response(b"realm=a", "chris:secret", uri, "x"), None);
    }
}
