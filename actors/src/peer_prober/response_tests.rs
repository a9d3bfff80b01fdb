//! Classification of all kinds of member responses over real sockets: unreachable or alive.

use super::*;
use crate::peer_client::{PeerAccess, Peers};
use pgherd_testkit::authority::{self_signed, write};
use pgherd_testkit::ports::lasting_port;
use pgherd_testkit::postgres::TestDir;
use pgherd_tls::{ClientFiles, IdentityFiles, ServerFiles, Unnamed, VerifyClient};
use pgherd_types::{Cluster, Lsn, Member, MemberDoc, PeerStatus};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// How the mock member behaves after accepting a connection.
#[derive(Clone)]
pub enum Behaviour {
    HangsUp,
    SaysNothing,
    Says(String),
}
use Behaviour::{HangsUp, Says, SaysNothing};

pub fn http(status: &str, body: &str) -> Behaviour {
    let length = body.len();
    Says(format!(
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    ))
}

fn status_of(scope: &str, name: &str) -> Behaviour {
    let about = json!({"version": "4.1.4", "scope": scope, "name": name});
    let document = json!({"state": "running", "role": "replica", "xlog": {"received_location": 7}, "patroni": about});
    http("503 Any", &document.to_string())
}

/// Starts a mock member, with or without TLS, and returns its URL.
pub async fn member(behaviour: Behaviour, tls: Option<TlsAcceptor>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{}/patroni", listener.local_addr().unwrap());
    actix_rt::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (behaviour, tls) = (behaviour.clone(), tls.clone());
            actix_rt::spawn(async move {
                match tls {
                    None => behave(stream, behaviour).await,
                    Some(tls) => {
                        if let Ok(stream) = tls.accept(stream).await {
                            behave(stream, behaviour).await;
                        }
                    }
                }
            });
        }
    });
    url
}

async fn behave(mut stream: impl AsyncRead + AsyncWrite + Unpin, behaviour: Behaviour) {
    let text = match behaviour {
        HangsUp => return,
        SaysNothing => std::future::pending().await,
        Says(text) => text,
    };
    let _ = stream.read(&mut [0; 4096]).await;
    let _ = stream.write_all(text.as_bytes()).await;
    let _ = stream.shutdown().await;
}

async fn probe_response(peers: &SharedPeers, api_url: String) -> PeerResponse {
    let timeout_ms = if api_url.contains("slow") { 1 } else { 60_000 };
    let peer = PeerTarget {
        name: "pg1".into(),
        api_url: api_url.replace("slow", ""),
        timeout_ms,
    };
    ask(Rc::new(PeerClient::new(peers.clone())), peer, "test")
        .await
        .response
}

#[track_caller]
fn assert_unreadable(response: &PeerResponse, part: &str) {
    assert!(
        matches!(response, PeerResponse::Unreadable(cause) if cause.to_string().contains(part)),
        "{part}: {response:?}"
    );
}

#[actix_rt::test]
async fn only_a_member_without_a_response_or_position_is_considered_down() {
    let peers = SharedPeers::new(Peers::new("demo", PeerAccess::default()));
    let closed_port = format!("http://127.0.0.1:{}/patroni", lasting_port());
    let slow = member(SaysNothing, None).await + "?slow";
    for url in [
        closed_port,
        member(HangsUp, None).await,
        slow,
        member(http("200 OK", r#"{"state":"stopped"}"#), None).await,
    ] {
        let response = probe_response(&peers, url).await;
        assert!(matches!(response, PeerResponse::Silent(_)), "{response:?}");
    }
    let endless = Says("HTTP/1.1 200 OK\r\nContent-Length: 9999999\r\n\r\n{".to_owned());
    for (behaviour, part) in [
        (Says("SSH-2.0-OpenSSH_9.2\r\n\r\n".to_owned()), ""),
        (http("404 Not Found", "<html>"), "404"),
        (http("200 OK", "[]"), "status document"),
        (endless, "was truncated"),
        (
            http("421 Misdirected Request", "this is the member demo/pg2"),
            "a different member",
        ),
        (status_of("demo", "pg2"), "demo/pg2"),
        (status_of("other", "pg1"), "other/pg1"),
    ] {
        assert_unreadable(
            &probe_response(&peers, member(behaviour, None).await).await,
            part,
        );
    }
    let response = probe_response(&peers, member(status_of("demo", "pg1"), None).await).await;
    assert!(
        matches!(
            response,
            PeerResponse::Status(PeerStatus {
                position: Lsn(7),
                ..
            })
        ),
        "{response:?}"
    );
}

#[actix_rt::test]
async fn a_member_whose_certificate_is_refused_is_alive() {
    let directory = TestDir::new();
    let file = |name, text: &str| write(directory.path(), name, text);
    let identity = IdentityFiles {
        certificate: file("own.pem", &self_signed()),
        key: None,
        password: None,
    };
    let authorities = Some(file("ca.pem", &self_signed()));
    let server = |verify_client| {
        let (identity, authorities) = (identity.clone(), authorities.clone());
        let material = ServerFiles {
            identity: identity.into(),
            authorities,
            verify_client,
            ciphers: None,
        }
        .read()
        .unwrap();
        (
            TlsAcceptor::from(material.config().unwrap()),
            material.identity().fingerprint().unwrap(),
        )
    };
    let files = ClientFiles {
        authorities: authorities.clone(),
        ..ClientFiles::default()
    };
    let tls = Some(files.read().unwrap().for_members(Unnamed::Taken).unwrap());
    let peers = SharedPeers::new(Peers::new("demo", PeerAccess { tls, login: None }));

    let (open, fingerprint) = server(VerifyClient::None);
    let url = member(status_of("demo", "pg1"), Some(open)).await;
    assert_unreadable(
        &probe_response(&peers, url.clone()).await,
        "invalid peer certificate",
    );
    let plain = member(http("400 Bad Request", ""), None)
        .await
        .replace("http:", "https:");
    assert_unreadable(&probe_response(&peers, plain).await, "");

    // The fingerprint from the member key is remembered after the key expires.
    let doc = MemberDoc {
        certificates: vec![fingerprint],
        ..MemberDoc::default()
    };
    let known = Member {
        name: "pg1".into(),
        lease: None,
        doc,
    };
    peers.remember(&Cluster {
        members: [("pg1".into(), known)].into(),
        ..Cluster::default()
    });
    peers.remember(&Cluster::default());
    let response = probe_response(&peers, url).await;
    assert!(matches!(response, PeerResponse::Status(_)), "{response:?}");

    // The member rejects our connection.
    let (closed, _) = server(VerifyClient::Required);
    assert_unreadable(
        &probe_response(&peers, member(status_of("demo", "pg1"), Some(closed)).await).await,
        "",
    );
}
