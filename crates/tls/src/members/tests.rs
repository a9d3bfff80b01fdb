//! Handshakes between members and with other peers, using the kinds of certificates found in
//! practice.

use super::*;
use crate::testing::{Directory, TestCertificate, handshake_with, made, openssl_style};
use crate::{ClientFiles, IdentityFiles, ServerFiles, VerifyClient};
use pgherd_types::Result;
use rustls::ServerConfig;

const FAR: i32 = 2200;
const LONG_AGO: i32 = 2001;

fn identity(directory: &Directory, name: &str, made: &TestCertificate) -> IdentityFiles {
    directory.write(name, &format!("{}{}", made.certificate, made.key));
    IdentityFiles {
        certificate: directory.path(name),
        key: None,
        password: None,
    }
}

/// A server that presents this certificate. If a CA file is given, it requires a client
/// certificate.
fn server(
    directory: &Directory,
    shown: &TestCertificate,
    authorities: Option<&str>,
) -> (Arc<ServerConfig>, String) {
    let files = ServerFiles {
        identity: identity(directory, "server.pem", shown).into(),
        authorities: authorities.map(|name| directory.path(name)),
        verify_client: if authorities.is_some() {
            VerifyClient::Required
        } else {
            VerifyClient::None
        },
        ciphers: None,
    };
    let material = files.read().unwrap();
    (
        material.config().unwrap(),
        material.identity().fingerprint().unwrap(),
    )
}

fn trusting(directory: &Directory, authorities: Option<&str>) -> ClientFiles {
    ClientFiles {
        authorities: authorities.map(|name| directory.path(name)),
        ..ClientFiles::default()
    }
}

/// Performs a full handshake with a server addressed as 127.0.0.1.
fn handshake(client: Arc<ClientConfig>, server: &Arc<ServerConfig>) -> Result<()> {
    handshake_with("127.0.0.1", client, server)
}

#[test]
fn a_member_is_known_by_the_fingerprint_in_its_key() {
    let directory = Directory::new();
    directory.write("ca.crt", &made("ca.example").certificate);
    for shown in [
        openssl_style(FAR),
        openssl_style(LONG_AGO),
        made("another.example"),
    ] {
        let (server, fingerprint) = server(&directory, &shown, None);
        assert_eq!(fingerprint.len(), 64, "{fingerprint}");
        for authorities in [None, Some("ca.crt")] {
            let members = trusting(&directory, authorities)
                .read()
                .unwrap()
                .for_members(Unnamed::Taken)
                .unwrap();
            let handshake = |fingerprints: &[&str]| {
                let fingerprints: Vec<String> =
                    fingerprints.iter().map(|one| (*one).to_owned()).collect();
                handshake(members.for_member(&fingerprints), &server)
            };
            assert_eq!(handshake(&["00", &fingerprint]), Ok(()));
            assert!(handshake(&["00"]).is_err_and(|cause| {
                cause
                    .to_string()
                    .starts_with("client: invalid peer certificate")
            }));
            // Patroni publishes no fingerprint.
            assert_eq!(handshake(&[]).is_ok(), authorities.is_none());
        }
        let strict = trusting(&directory, None)
            .read()
            .unwrap()
            .for_members(Unnamed::Verified)
            .unwrap();
        assert!(handshake(strict.for_member(&[]), &server).is_err());
    }
}

#[test]
fn a_certificate_listed_in_the_ca_file_is_trusted() {
    let directory = Directory::new();
    for (shown, trusted) in [
        (openssl_style(FAR), true),
        (made("another.example"), true),
        (openssl_style(LONG_AGO), false),
    ] {
        directory.write(
            "ca.crt",
            &format!("{}{}", made("first.example").certificate, shown.certificate),
        );
        directory.write("other.crt", &openssl_style(FAR).certificate);
        let of_server = |authorities| {
            let (server, _) = server(&directory, &shown, None);
            handshake(
                trusting(&directory, Some(authorities))
                    .read()
                    .unwrap()
                    .config()
                    .unwrap(),
                &server,
            )
        };
        assert_eq!(
            of_server("ca.crt").is_ok(),
            trusted,
            "{:?}",
            of_server("ca.crt")
        );
        assert!(of_server("other.crt").is_err());
        let of_client = |authorities| {
            let (server, _) = server(&directory, &made("127.0.0.1"), Some(authorities));
            let client = Some(identity(&directory, "client.pem", &shown));
            let files = ClientFiles {
                identity: client,
                insecure: true,
                ..ClientFiles::default()
            };
            handshake(files.read().unwrap().config().unwrap(), &server)
        };
        assert_eq!(
            of_client("ca.crt").is_ok(),
            trusted,
            "{:?}",
            of_client("ca.crt")
        );
        assert!(of_client("other.crt").is_err());
    }
}

#[test]
fn a_certificate_that_clients_would_reject_is_detected() {
    let directory = Directory::new();
    let (listed, untrusted, expired) = (
        openssl_style(FAR),
        made("another.example"),
        openssl_style(LONG_AGO),
    );
    directory.write(
        "ca.crt",
        &format!("{}{}", listed.certificate, expired.certificate),
    );
    let refusal = |authorities, made: &TestCertificate| {
        let members = trusting(&directory, authorities)
            .read()
            .unwrap()
            .for_members(Unnamed::Taken)
            .unwrap();
        let files = identity(&directory, "own.pem", made);
        let shown = crate::identity::Identity::read(&files)
            .unwrap()
            .certificates()
            .unwrap();
        members.refusal(&shown, "127.0.0.1")
    };
    assert_eq!(refusal(Some("ca.crt"), &listed), None);
    assert!(
        refusal(Some("ca.crt"), &untrusted).is_some_and(|cause| cause.contains("UnknownIssuer"))
    );
    assert_eq!(
        refusal(None, &untrusted),
        None,
        "the trust store of other clients is unknown"
    );
    for authorities in [None, Some("ca.crt")] {
        assert!(refusal(authorities, &expired).is_some_and(|cause| cause.contains("expired")));
    }
}
