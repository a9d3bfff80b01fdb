//! Handshakes with the certificates in `testdata`, which follow the recipe in PostgreSQL's manual.

use super::*;
use crate::authorities::Authorities;
use crate::pem::PemFile;
use crate::testing::handshake_with;
use crate::verify_server::VerifyServer;
use crate::{ClientFiles, IdentityFiles, Names, Revocations, ServerFiles, Unnamed, VerifyClient};
use pgherd_types::Result;
use rustls::client::danger::ServerCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, SupportedProtocolVersion};
use std::path::{Path, PathBuf};
use std::time::Duration;

const HOST: &str = "localhost";

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("testdata")
        .join(name)
}

fn identity(certificate: &str) -> IdentityFiles {
    IdentityFiles {
        certificate: file(certificate),
        key: Some(file("leaf.key")),
        password: None,
    }
}

fn chain(certificate: &str) -> Vec<CertificateDer<'static>> {
    PemFile::read(&file(certificate))
        .unwrap()
        .certificates()
        .unwrap()
}

/// Requires a client certificate that `root.crt` has issued.
fn server(certificate: &str) -> ServerFiles {
    ServerFiles {
        identity: identity(certificate).into(),
        authorities: Some(file("root.crt")),
        verify_client: VerifyClient::Required,
        ciphers: None,
    }
}

fn client(certificate: &str) -> ClientFiles {
    ClientFiles {
        authorities: Some(file("root.crt")),
        identity: Some(identity(certificate)),
        ..ClientFiles::default()
    }
}

/// Also asserts that the checks at startup predict the result.
fn handshake(host: &str, client_certificate: &str, server_certificate: &str) -> Result<()> {
    let client = client(client_certificate).read().unwrap();
    let server = server(server_certificate).read().unwrap();
    let result = handshake_with(host, client.config().unwrap(), &server.config().unwrap());
    let members = client.for_members(Unnamed::Verified).unwrap();
    let of_server = members.refusal(&chain(server_certificate), host);
    let of_client = server
        .refusal_of_client(client.identity().unwrap())
        .unwrap();
    assert_eq!(
        result.is_ok(),
        of_server.or(of_client).is_none(),
        "{result:?}"
    );
    result
}

#[track_caller]
fn assert_rejected(result: Result<()>, side: &str, part: &str) {
    let cause = result.unwrap_err();
    assert!(
        cause.to_string().starts_with(side) && cause.to_string().contains(part),
        "{cause}"
    );
}

#[test]
fn version_1_is_accepted_from_servers_and_clients() {
    for certificate in ["leaf.crt", "chained.crt"] {
        let parsed = Certificate::from_der(&chain(certificate)[0]).unwrap();
        assert_eq!(parsed.tbs_certificate.version, Version::V1);
        assert_eq!(handshake(HOST, certificate, certificate), Ok(()));
    }
}

#[test]
fn the_common_name_is_the_host_name_unless_there_is_an_alternative_name() {
    for (certificate, accepted, rejected) in [
        ("leaf.crt", "LocalHost", "127.0.0.1"),
        ("address.crt", "127.0.0.1", "127.0.0.2"),
        ("wildcard.crt", "pg1.db.test", "a.pg1.db.test"),
        ("version3.crt", HOST, "other.test"),
        ("alternative.crt", "other.test", HOST),
    ] {
        assert_eq!(
            handshake(accepted, "leaf.crt", certificate),
            Ok(()),
            "{certificate}"
        );
        assert_rejected(
            handshake(rejected, "leaf.crt", certificate),
            "client",
            "not valid for name",
        );
    }
}

#[test]
fn an_invalid_chain_is_rejected_by_both_sides() {
    for (certificate, part) in [
        ("expired.crt", "expired"),
        ("other-issuer.crt", "UnknownIssuer"),
        ("same-issuer-name.crt", "BadSignature"),
        ("issued-by-leaf.crt", "invalid peer certificate"),
    ] {
        assert_rejected(handshake(HOST, "leaf.crt", certificate), "client", part);
        assert_rejected(handshake(HOST, certificate, "leaf.crt"), "server", part);
    }
    let constrained = handshake(HOST, "leaf.crt", "constrained.crt");
    assert_rejected(constrained, "client", "NameConstraintViolation");
}

#[test]
fn a_listed_certificate_is_accepted_only_within_its_validity_period() {
    let listed = chain("leaf.crt");
    let verifier = VerifyServer::by(Authorities::listing(&listed));
    let is_accepted = |year: u64| {
        let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
        let name = ServerName::try_from(HOST).unwrap();
        verifier
            .verify_server_cert(&listed[0], &[], &name, &[], now)
            .is_ok()
    };
    assert_eq!([2000, 2050, 2300].map(is_accepted), [false, true, false]);
}

#[test]
fn the_peer_must_hold_the_key_in_both_tls_versions() {
    let handshake = |version: &'static SupportedProtocolVersion, certificate| {
        let material = server("leaf.crt").read().unwrap();
        let key = material.identity().certified().unwrap().key.clone();
        let presented = SingleCertAndKey::from(CertifiedKey::new(chain(certificate), key));
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(presented));
        let client = client("leaf.crt").read().unwrap().config().unwrap();
        handshake_with(HOST, client, &Arc::new(server))
    };
    for version in rustls::ALL_VERSIONS {
        assert_eq!(handshake(version, "leaf.crt"), Ok(()));
        assert_rejected(
            handshake(version, "other-key.crt"),
            "client",
            "BadSignature",
        );
    }
    let mismatch = server("other-key.crt")
        .read()
        .unwrap()
        .config()
        .unwrap_err();
    assert!(mismatch.cause().contains("does not belong"), "{mismatch}");
}

#[test]
fn postgresql_connections_apply_the_name_rule_and_the_revocation_list() {
    let handshake = |names, certificate| {
        let revocations = Revocations::read(&[file("root.crl")]).unwrap();
        let material = client("leaf.crt").read().unwrap();
        let mut client = material.for_postgresql(names, &[], revocations).unwrap();
        client.alpn_protocols.clear();
        let server = server(certificate).read().unwrap().config().unwrap();
        handshake_with("other.test", Arc::new(client), &server)
    };
    assert_eq!(handshake(Names::Any, "leaf.crt"), Ok(()));
    assert_rejected(
        handshake(Names::Checked, "leaf.crt"),
        "client",
        "not valid for name",
    );
    assert_rejected(
        handshake(Names::Any, "other-issuer.crt"),
        "client",
        "UnknownIssuer",
    );
    assert_rejected(handshake(Names::Any, "revoked.crt"), "client", "Revoked");
}
