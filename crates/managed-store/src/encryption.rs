//! Encrypts one message between two agents, with X25519 and ChaCha20-Poly1305. Both keys are used
//! once, so the store's secret does not decrypt a recorded message. That secret only signs the keys.

use base64::prelude::{BASE64_STANDARD, Engine};
use pgherd_types::{Error, Result, err};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Encrypted {
    sender_key: Vec<u8>,
    /// An array of numbers would make a copy of the keys too large for a request.
    base64: String,
}

pub(crate) struct KeyPair {
    private: EphemeralPrivateKey,
    pub public: Vec<u8>,
}

impl KeyPair {
    pub fn generate() -> Result<Self> {
        let private =
            EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(failed)?;
        let public = private
            .compute_public_key()
            .map_err(failed)?
            .as_ref()
            .to_vec();
        Ok(Self { private, public })
    }

    pub fn encrypt(self, recipient_key: &[u8], message: &impl Serialize) -> Result<Encrypted> {
        let (sender_key, mut bytes) = (self.public.clone(), serde_json::to_vec(message)?);
        let (key, nonce) = self.agree(recipient_key)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
            .map_err(failed)?;
        let base64 = BASE64_STANDARD.encode(bytes);
        Ok(Encrypted { sender_key, base64 })
    }

    pub fn decrypt<T: DeserializeOwned>(self, message: &Encrypted) -> Result<T> {
        let mut bytes = BASE64_STANDARD
            .decode(&message.base64)
            .map_err(Error::new)?;
        let (key, nonce) = self.agree(&message.sender_key)?;
        let bytes = key
            .open_in_place(nonce, Aad::empty(), &mut bytes)
            .map_err(failed)?;
        Ok(serde_json::from_slice(bytes)?)
    }

    /// The nonce is constant, because the key encrypts only one message.
    fn agree(self, other: &[u8]) -> Result<(LessSafeKey, Nonce)> {
        let mut public_keys = [&self.public, other];
        public_keys.sort_unstable();
        let extract = |shared: &[u8]| Salt::new(HKDF_SHA256, b"pgherd message").extract(shared);
        let shared = agree_ephemeral(
            self.private,
            &UnparsedPublicKey::new(&X25519, other),
            extract,
        )
        .map_err(failed)?;
        let key = shared
            .expand(&public_keys, &CHACHA20_POLY1305)
            .map_err(failed)?;
        Ok((
            LessSafeKey::new(key.into()),
            Nonce::assume_unique_for_key([0; 12]),
        ))
    }
}

pub(crate) fn failed(_: Unspecified) -> Error {
    err!("the key exchange has failed", hint = "try again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recipient_can_read_a_message() {
        let [sender, recipient, other] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let encrypted = sender.encrypt(&recipient.public, &"secret").unwrap();
        let bytes = BASE64_STANDARD.decode(&encrypted.base64).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"));
        assert!(other.decrypt::<String>(&encrypted).is_err());
        assert_eq!(recipient.decrypt::<String>(&encrypted).unwrap(), "secret");
    }
}
