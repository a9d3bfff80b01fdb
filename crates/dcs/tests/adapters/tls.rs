//! etcd over TLS, with and without client certificates, and common configuration errors.

use crate::common::*;
use pgherd_dcs::ClientTls;
use pgherd_dcs::etcd::{EtcdLogin, EtcdServer, Srv};
use pgherd_testkit::authority::{Authority, Usage, write};
use pgherd_testkit::dns::NameServer;
use pgherd_testkit::etcd::{self, Etcd, EtcdSetup};
use pgherd_testkit::postgres::TestDir;
use pgherd_tls::{ClientFiles, IdentityFiles};
use pgherd_types::DcsError;
use std::path::{Path, PathBuf};

type Files = (PathBuf, PathBuf);

/// A CA that writes its own and its issued certificates to a directory.
struct Signer<'a> {
    authority: Authority,
    directory: &'a Path,
}

impl<'a> Signer<'a> {
    fn new(directory: &'a TestDir) -> Self {
        Self {
            authority: Authority::new(),
            directory: directory.path(),
        }
    }
    fn file(&self) -> PathBuf {
        write(self.directory, "ca.pem", &self.authority.pem())
    }
    fn signs(&self, name: &str, usage: Usage, common_name: Option<&str>) -> Files {
        let (certificate, key) = self.authority.sign(usage, common_name);
        let file = |ending: &str, text| write(self.directory, &format!("{name}.{ending}"), text);
        (file("pem", &certificate), file("key", &key))
    }
}

fn reached(etcd: &Etcd, authority: Option<PathBuf>, own: Option<&Files>) -> EtcdServer {
    with_files(
        etcd,
        &ClientFiles {
            authorities: authority,
            identity: own.map(identity),
            ..ClientFiles::default()
        },
    )
}

fn identity((certificate, key): &Files) -> IdentityFiles {
    IdentityFiles {
        certificate: certificate.clone(),
        key: Some(key.clone()),
        password: None,
    }
}

fn with_files(etcd: &Etcd, files: &ClientFiles) -> EtcdServer {
    EtcdServer {
        tls: Some(ClientTls::read(files).expect("files")),
        ..server(&[etcd.url()])
    }
}

fn start(authority: &Signer, server: Files, client: Option<Files>) -> Etcd {
    start_with(EtcdSetup::members(1), authority, server, client)
}

fn start_with(setup: EtcdSetup, authority: &Signer, server: Files, client: Option<Files>) -> Etcd {
    let tls = etcd::EtcdTls {
        authority: authority.file(),
        server,
        client,
    };
    Etcd::start_setup(&EtcdSetup {
        tls: Some(tls),
        ..setup
    })
    .remove(0)
}

/// Reads once, asserts that the error contains `expected`, and returns the error.
async fn cause(server: EtcdServer, expected: &str) -> String {
    read_error(&node_at("a", server), expected).await
}

async fn read_error(node: &Client, expected: &str) -> String {
    match node.read(soon()).await {
        Err(DcsError::OutcomeUnknown(cause) | DcsError::Denied(cause))
            if cause.to_string().contains(expected) =>
        {
            cause.to_string()
        }
        other => panic!("expected an error that mentions {expected}: {other:?}"),
    }
}

#[actix_rt::test]
async fn a_server_is_verified_and_may_require_a_client_certificate() {
    let directory = TestDir::new();
    let authority = Signer::new(&directory);
    let client = authority.signs("client", Usage::Client, None);
    let server = authority.signs("server", Usage::Both, Some("etcd"));
    let mut etcd = start(&authority, server.clone(), Some(client.clone()));
    let a = node_at("a", reached(&etcd, Some(authority.file()), Some(&client)));
    script(
        &a,
        &node_at("b", reached(&etcd, Some(authority.file()), Some(&client))),
    )
    .await;
    assert_eq!(a.survey(true, soon()).await.unwrap().members, 1);

    cause(reached(&etcd, Some(authority.file()), None), "etcd3.cert").await;
    cause(reached(&etcd, None, Some(&client)), "etcd3.cacert").await;

    let files = ClientFiles {
        identity: Some(identity(&client)),
        insecure: true,
        ..ClientFiles::default()
    };
    node_at("a", with_files(&etcd, &files))
        .read(soon())
        .await
        .expect("the verification is disabled");

    // With password authentication, the client certificate must not have a CommonName.
    etcd.enable_auth(
        "secret of root",
        &[("agent", "secret of agent", "/service/main/")],
    );
    let login = Some(EtcdLogin {
        username: "agent".into(),
        password: "secret of agent".into(),
    });
    let with = |files: &Files| EtcdServer {
        login: login.clone(),
        ..reached(&etcd, Some(authority.file()), Some(files))
    };
    node_at("a", with(&client))
        .read(soon())
        .await
        .expect("a certificate without a CommonName and a password");
    let named = authority.signs("named", Usage::Client, Some("agent"));
    let refused = cause(with(&named), "CommonName").await;
    assert!(refused.contains("/O="), "{refused}");
}

#[actix_rt::test]
async fn the_v2_api_works_with_mutual_tls() {
    let directory = TestDir::new();
    let authority = Signer::new(&directory);
    let client = authority.signs("client", Usage::Client, None);
    let server = authority.signs("server", Usage::Both, None);
    let etcd = start_with(
        EtcdSetup::members(1).with_v2(),
        &authority,
        server,
        Some(client.clone()),
    );
    let at = |name: &str, own: Option<&Files>| {
        node2_at(name, reached(&etcd, Some(authority.file()), own).shared())
    };
    script(&at("a", Some(&client)), &at("b", Some(&client))).await;
    read_error(&at("a", None), "etcd.cert").await;
}

#[actix_rt::test]
async fn certificates_are_replaced_at_runtime() {
    let (one, other) = (TestDir::new(), TestDir::new());
    let authority = Signer::new(&one);
    let etcd = start(
        &authority,
        authority.signs("server", Usage::Server, None),
        None,
    );
    let stranger = Signer::new(&other);
    let shared = reached(&etcd, Some(stranger.file()), None).shared();
    let a = shared_node("a", shared.clone());
    assert!(matches!(
        a.read(in_ms(1000)).await,
        Err(DcsError::OutcomeUnknown(_))
    ));
    let right = reached(&etcd, Some(authority.file()), None);
    assert_ne!(**shared.load(), right);
    assert_eq!(
        right,
        reached(&etcd, Some(authority.file()), None),
        "identical files compare equal"
    );
    shared.store(std::sync::Arc::new(right));
    a.read(soon()).await.expect("the correct CA is in use");
    script(
        &a,
        &node_at("b", reached(&etcd, Some(authority.file()), None)),
    )
    .await;
}

#[actix_rt::test]
async fn a_server_certificate_without_client_auth_is_reported() {
    let directory = TestDir::new();
    let authority = Signer::new(&directory);
    let client = authority.signs("client", Usage::Client, None);
    let etcd = start(
        &authority,
        authority.signs("server", Usage::Server, None),
        Some(client.clone()),
    );
    cause(
        reached(&etcd, Some(authority.file()), Some(&client)),
        "clientAuth",
    )
    .await;
}

/// `protocol: https` with `srv`, where the record is the one for HTTP.
#[actix_rt::test]
async fn a_discovered_endpoint_uses_tls_if_configured() {
    let (directory, dns) = (TestDir::new(), NameServer::start());
    let authority = Signer::new(&directory);
    let etcd = start(
        &authority,
        authority.signs("server", Usage::Server, None),
        None,
    );
    dns.set("_etcd-client._tcp.db.test", &[etcd.port()]);
    let srv = Srv {
        domain: "db.test".into(),
        suffix: None,
        always_tls: true,
        name_server: Some(dns.address()),
    };
    let server = reached(&etcd, Some(authority.file()), None);
    let a = node_at(
        "a",
        EtcdServer {
            endpoints: Vec::new(),
            srv: Some(srv),
            ..server
        },
    );
    a.read(soon()).await.expect("etcd responds over TLS");
}
