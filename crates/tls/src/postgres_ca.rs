//! The CA of a cluster's PostgreSQL servers. Applications hold its certificate, so it is stored in
//! the configuration file and depends on no other secret.
//!
//! It uses P-256: SCRAM channel binding hashes the server's certificate with the digest of its
//! signature algorithm, and Ed25519 has none. ECDSA signatures are random, so the CA's certificate
//! is stored with the key, which gives it the same fingerprint on every member.

use crate::issuer::{ca_parameters, failed, leaf_parameters, name};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use pgherd_types::Result;
use pkcs8::der::pem::{self, LineEnding};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, KeyIdMethod,
    KeyPair, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use x509_cert::der::asn1::{Any, ObjectIdentifier, OctetString};
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectKeyIdentifier;
use x509_cert::spki::AlgorithmIdentifier;

const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");

/// `Debug` shows only the name.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("{name}")]
pub struct PostgresCa {
    name: String,
    key: Vec<u8>,
    certificate: String,
}

impl PostgresCa {
    /// A new CA as one secret word, `KEY.CERTIFICATE`, for `parse`.
    pub fn generate() -> Result<String> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let certificate = parameters(&key).self_signed(&key).map_err(failed)?;
        let parts = [key.serialized_der(), certificate.der()];
        Ok(parts.map(|der| BASE64.encode(der)).join("."))
    }

    /// `None` unless the text is a key with its own certificate. White space is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let text: String = text.split_whitespace().collect();
        let (key, certificate) = text.split_once('.')?;
        let key = as_pkcs8(BASE64.decode(key).ok()?)?;
        let certificate = CertificateDer::from(BASE64.decode(certificate).ok()?);
        let pair = key_pair(&key).ok()?;
        let anchor = webpki::anchor_from_trusted_cert(&certificate).ok()?;
        let name = common_name(&pair);
        issuer_parameters(&certificate)?;
        let is_own = anchor
            .subject_public_key_info
            .ends_with(pair.public_key_raw());
        let certificate = pem::encode_string("CERTIFICATE", LineEnding::LF, &certificate).ok()?;
        is_own.then_some(Self {
            name,
            key,
            certificate,
        })
    }

    /// Differs for each key, so that clients can trust several CAs during a rotation.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// In PEM format. It does not expire.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// A new server certificate followed by its private key, in PEM format.
    pub fn issue(&self, hosts: &[String]) -> Result<String> {
        let mut leaf = leaf_parameters(hosts)?;
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Before version 15, libpq compares an IP address only with the DNS names.
        for address in hosts.iter().filter(|host| host.parse::<IpAddr>().is_ok()) {
            let text = address.as_str().try_into().map_err(failed)?;
            leaf.subject_alt_names.push(SanType::DnsName(text));
        }
        let ca_key = key_pair(&self.key)?;
        let stored = pem::decode_vec(self.certificate.as_bytes()).ok();
        let parameters = stored.and_then(|(_, der)| issuer_parameters(&der));
        let ca = rcgen::Issuer::new(parameters.ok_or("the CA certificate is invalid")?, ca_key);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let certificate = leaf.signed_by(&key, &ca).map_err(failed)?;
        Ok(certificate.pem() + &key.serialize_pem())
    }
}

fn key_pair(der: &[u8]) -> Result<KeyPair> {
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der), &PKCS_ECDSA_P256_SHA256)
        .map_err(failed)
}

/// Helm generates keys in the format of SEC 1.
fn as_pkcs8(key: Vec<u8>) -> Option<Vec<u8>> {
    if key_pair(&key).is_ok() {
        return Some(key);
    }
    let algorithm = AlgorithmIdentifier {
        oid: EC_PUBLIC_KEY,
        parameters: Some(P256),
    };
    let fields = [
        0_u8.to_der().ok()?,
        algorithm.to_der().ok()?,
        OctetString::new(key).ok()?.to_der().ok()?,
    ];
    Any::new(Tag::Sequence, fields.concat()).ok()?.to_der().ok()
}

/// The name and the key identifier by which a server's certificate refers to this one.
fn issuer_parameters(certificate: &[u8]) -> Option<CertificateParams> {
    let fields = x509_cert::Certificate::from_der(certificate)
        .ok()?
        .tbs_certificate;
    let (_, id) = fields.get::<SubjectKeyIdentifier>().ok()??;
    let mut parameters = ca_parameters();
    parameters.key_identifier_method = KeyIdMethod::PreSpecified(id.0.into_bytes());
    parameters.distinguished_name = DistinguishedName::new();
    for attribute in fields.subject.0.iter().flat_map(|it| it.0.iter()) {
        let text = str::from_utf8(attribute.value.value()).ok()?;
        let value = match attribute.value.tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Utf8String => text.into(),
            _ => return None,
        };
        let oid = Vec::from_iter(attribute.oid.arcs().map(u64::from));
        parameters
            .distinguished_name
            .push(DnType::from_oid(&oid), value);
    }
    Some(parameters)
}

fn parameters(key: &KeyPair) -> CertificateParams {
    let mut parameters = ca_parameters();
    parameters.distinguished_name = name(DnType::CommonName, &common_name(key));
    parameters.key_identifier_method = KeyIdMethod::PreSpecified(key_id(key));
    parameters
}

fn key_id(key: &KeyPair) -> Vec<u8> {
    Sha256::digest(key.public_key_raw())[..8].to_vec()
}

fn common_name(key: &KeyPair) -> String {
    let id: String = key_id(key).iter().map(|it| format!("{it:02x}")).collect();
    format!("pgherd CA {id}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::UnixTime;
    use rustls::pki_types::pem::PemObject;
    use std::time::Duration;

    #[test]
    fn truncated_and_mismatched_keys_are_rejected() {
        let [text, other] = [(); 2].map(|()| PostgresCa::generate().unwrap());
        assert!(PostgresCa::parse(&text.replace('.', ".\n ")).is_some());
        for end in 0..text.len() {
            assert_eq!(PostgresCa::parse(&text[..end]), None, "{end}");
        }
        let dot = text.find('.').unwrap();
        assert_eq!(
            PostgresCa::parse(&[&text[..dot], &other[dot..]].concat()),
            None
        );
    }

    #[test]
    fn a_certificate_is_valid_for_its_hosts_despite_clock_skew() {
        let ca = PostgresCa::parse(&PostgresCa::generate().unwrap()).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let hosts = ["192.0.2.1", "::1", "pg1"].map(str::to_owned);
        let (root, leaf) = (der(ca.certificate()), der(&ca.issue(&hosts).unwrap()));
        let roots = [webpki::anchor_from_trusted_cert(&root).unwrap()];
        let leaf = webpki::EndEntityCert::try_from(&leaf).unwrap();
        let covers = |host: &str| {
            leaf.verify_is_valid_for_subject_name(&host.try_into().unwrap())
                .is_ok()
        };
        assert!(hosts.iter().all(|host| covers(host)) && !covers("pg2"));
        let algorithms = crate::provider().signature_verification_algorithms.all;
        let is_valid_after = |days: i64| {
            let seconds = UnixTime::now()
                .as_secs()
                .saturating_add_signed(days * 86_400);
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            let usage = webpki::KeyUsage::server_auth();
            leaf.verify_for_usage(algorithms, &roots, &[], time, usage, None, None)
                .is_ok()
        };
        assert_eq!([-3000, 300, 400].map(is_valid_after), [true, true, false]);
    }
}
