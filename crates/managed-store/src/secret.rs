//! The shared secret, and the keys that are derived from it.
//!
//! Each node derives the same Ed25519 CA and issues its own certificate, which is valid for a year
//! and replaced daily. etcd needs no users, because only holders of the secret can connect.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use pgherd_membership::StoreId;
use pgherd_tls::Issuer;
use pgherd_types::{Result, bail};
use ring::hmac::{self, HMAC_SHA256, Key};
use ring::rand::{self, SystemRandom};
use std::collections::BTreeSet;

/// 128 bits in hexadecimal. Anyone who can connect to etcd can test guesses offline.
const LENGTH_MIN: usize = 32;
/// Fewer distinct characters indicate a placeholder.
const DISTINCT_MIN: usize = 8;

/// `Debug` redacts it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("***")]
pub struct Secret {
    text: String,
    /// Also accepted from other nodes, while the secret is being changed.
    others: Vec<Secret>,
}

impl Secret {
    /// Surrounding white space is ignored. The error does not contain the text.
    pub fn new(text: &str) -> Result<Self> {
        let text = text.trim();
        if text.len() < LENGTH_MIN || text.chars().collect::<BTreeSet<_>>().len() < DISTINCT_MIN {
            bail!(
                "must be at least {LENGTH_MIN} random characters",
                hint = "generate one with pgherd store secret"
            );
        }
        Ok(Self {
            text: text.to_owned(),
            others: Vec::new(),
        })
    }

    /// 192 random bits. The leading letter keeps YAML from reading the digits as a number.
    pub fn generate() -> Self {
        Self {
            text: format!("s{:016x}{:016x}{:016x}", random(), random(), random()),
            others: Vec::new(),
        }
    }

    #[must_use]
    pub fn also_accepting(self, others: Vec<Self>) -> Self {
        Self { others, ..self }
    }

    /// Whether a node with this secret accepts the messages of a node with the other.
    pub(crate) fn accepts(&self, other: &Self) -> bool {
        self.all().any(|it| it.text == other.text)
    }

    /// etcd must be restarted otherwise.
    pub fn accepts_the_same_as(&self, other: &Self) -> bool {
        self.all().all(|it| other.accepts(it)) && other.all().all(|it| self.accepts(it))
    }

    pub fn expose(&self) -> &str {
        &self.text
    }

    /// The CA for the REST APIs of a cluster.
    pub fn restapi_issuer(&self) -> Issuer {
        self.issuer("restapi")
    }

    /// Each store has its own CA, so neither a client nor a member can reach an abandoned store.
    pub(crate) fn store_issuer(&self, store: StoreId) -> Issuer {
        self.issuer(&format!("store {} {store}", store.generation))
    }

    /// Differs for each store and set of accepted secrets, and reveals neither.
    pub(crate) fn cluster_token(&self, store: StoreId) -> String {
        let purpose = format!("token {} {store}", store.generation);
        let keys: BTreeSet<_> = self.all().map(|it| it.derive(&purpose)).collect();
        keys.iter()
            .flat_map(|it| &it[..8])
            .map(|it| format!("{it:02x}"))
            .collect()
    }

    pub(crate) fn sign(&self, purpose: &str, message: &str) -> String {
        BASE64.encode(hmac::sign(&self.key(purpose), message.as_bytes()))
    }

    pub(crate) fn verify(&self, purpose: &str, message: &str, signature: &str) -> bool {
        let matches = |tag: Vec<u8>| {
            self.all()
                .any(|it| hmac::verify(&it.key(purpose), message.as_bytes(), &tag).is_ok())
        };
        BASE64.decode(signature).is_ok_and(matches)
    }

    fn all(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(&self.others)
    }

    fn issuer(&self, purpose: &str) -> Issuer {
        Issuer::new(self.derive(purpose))
            .also_trusting(self.others.iter().map(|it| it.derive(purpose)).collect())
    }

    fn key(&self, purpose: &str) -> Key {
        Key::new(HMAC_SHA256, &self.derive(purpose))
    }

    /// The labels are part of the protocol between agents of different releases.
    fn derive(&self, purpose: &str) -> [u8; 32] {
        let key = Key::new(HMAC_SHA256, self.text.as_bytes());
        let tag = hmac::sign(&key, format!("pgherd {purpose}").as_bytes());
        let mut bytes = [0; 32];
        bytes.copy_from_slice(tag.as_ref());
        bytes
    }
}

pub(crate) fn random() -> u64 {
    let bytes = rand::generate(&SystemRandom::new()).expect("getrandom does not fail on Linux");
    u64::from_be_bytes(bytes.expose())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weak_secrets_are_rejected_and_generated_ones_accepted() {
        for weak in ["", "change-me", &"ab".repeat(40)] {
            assert!(Secret::new(weak).is_err(), "{weak}");
        }
        let secret = Secret::generate();
        assert_eq!(Secret::new(&format!("{}\n", secret.expose())), Ok(secret));
    }

    /// The expected value is from `openssl dgst -sha256 -hmac`.
    #[test]
    fn the_derivation_is_the_same_in_every_release() {
        let secret = Secret::new("0123456789abcdef0123456789abcdef").unwrap();
        let store = StoreId {
            generation: 1,
            token: 0x5be1,
        };
        assert_eq!(secret.cluster_token(store), "1045003a307631f0");
    }
}
