//! A CA that is derived from a seed. Every node that knows the seed computes the same CA and signs
//! its own certificate, so no certificate has to be distributed.
//!
//! The CA uses Ed25519, for which any 32 bytes are a private key and signatures are deterministic.

use crate::pem::PemFile;
use pgherd_types::{Error, Result, err};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ED25519, date_time_ymd,
};
use rustls::pki_types::{PrivatePkcs8KeyDer, UnixTime};
use std::time::Duration;

/// The PKCS #8 encoding of an Ed25519 key, up to its 32 bytes (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// Much longer than the renewal interval, because etcd can run for months without its agent.
const LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Issuer for {hosts:?}")]
pub struct Issuer {
    seed: [u8; 32],
    hosts: Vec<String>,
    also_trusted: Vec<[u8; 32]>,
}

impl Issuer {
    /// How often a long-running process replaces its certificates.
    pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);

    /// Issues client certificates.
    pub const fn new(seed: [u8; 32]) -> Self {
        Self {
            seed,
            hosts: Vec::new(),
            also_trusted: Vec::new(),
        }
    }

    /// Issues certificates that are also valid for a server with these names or addresses.
    pub fn for_hosts(self, hosts: Vec<String>) -> Self {
        Self { hosts, ..self }
    }

    /// Adds the CAs with these seeds to [`Self::ca`].
    pub fn also_trusting(self, also_trusted: Vec<[u8; 32]>) -> Self {
        Self {
            also_trusted,
            ..self
        }
    }

    /// The certificates of the trusted CAs in PEM format. They are the same on every node, and do not
    /// expire.
    pub fn ca(&self) -> Result<String> {
        let certificate = |seed: &[u8; 32]| {
            Ok(ca_parameters()
                .self_signed(&Self::new(*seed).key()?)
                .map_err(failed)?
                .pem())
        };
        [&self.seed]
            .into_iter()
            .chain(&self.also_trusted)
            .map(certificate)
            .collect()
    }

    /// A new certificate followed by its private key, in PEM format. etcd requires both key
    /// usages, because its JSON gateway connects to itself.
    pub fn issue(&self) -> Result<String> {
        let mut parameters = leaf_parameters(&self.hosts)?;
        parameters.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate().map_err(failed)?;
        let ca = rcgen::Issuer::new(ca_parameters(), self.key()?);
        let certificate = parameters.signed_by(&key, &ca).map_err(failed)?;
        Ok(certificate.pem() + &key.serialize_pem())
    }

    pub(crate) fn ca_file(&self) -> Result<PemFile> {
        self.ca().map(in_memory)
    }

    fn key(&self) -> Result<KeyPair> {
        let der = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &self.seed].concat());
        KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519).map_err(failed)
    }
}

/// The validity begins in the past, so that a peer with a slow clock accepts the certificate.
pub(crate) fn leaf_parameters(hosts: &[String]) -> Result<CertificateParams> {
    let mut parameters = CertificateParams::new(hosts).map_err(failed)?;
    parameters.distinguished_name = name(DnType::OrganizationName, "pgherd");
    parameters.not_before = date_time_ymd(1975, 1, 1);
    parameters.not_after =
        date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs()) + LIFETIME;
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    Ok(parameters)
}

pub(crate) fn ca_parameters() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = name(DnType::CommonName, "pgherd CA");
    parameters.not_before = date_time_ymd(1975, 1, 1);
    parameters.not_after = date_time_ymd(4096, 1, 1);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

pub(crate) fn name(kind: DnType, value: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(kind, value);
    name
}

pub(crate) fn in_memory(pem: String) -> PemFile {
    PemFile {
        path: "(derived certificate)".into(),
        bytes: pem.into_bytes(),
    }
}

pub(crate) fn failed(error: rcgen::Error) -> Error {
    err!("could not issue a certificate: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientFiles, ServerFiles, ServerIdentity, Unnamed, VerifyClient};

    #[test]
    fn nodes_with_the_same_seed_trust_each_other_and_no_one_else() {
        let issuer = |seed| Issuer::new([seed; 32]);
        assert_eq!(issuer(1).ca().unwrap(), issuer(1).ca().unwrap());
        let server = ServerFiles {
            identity: ServerIdentity::Issued(issuer(1).for_hosts(vec!["pg1".into()])),
            authorities: None,
            verify_client: VerifyClient::Required,
            ciphers: None,
        };
        let server = server.read().unwrap();
        let served = server.identity().certificates().unwrap();
        let accepted = |seed, host| {
            let client = ClientFiles::issued_by(issuer(seed)).read().unwrap();
            let by_server = server.refusal_of_client(client.identity().unwrap());
            let verifier = client.for_members(Unnamed::Verified).unwrap();
            let by_client = verifier.refusal(&served, host);
            (by_server.unwrap().is_none(), by_client.is_none())
        };
        assert_eq!(accepted(1, "pg1"), (true, true));
        assert_eq!(accepted(1, "pg2"), (true, false));
        assert_eq!(accepted(2, "pg1"), (false, false));
    }
}
