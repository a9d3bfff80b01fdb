//! etcd with authentication: users, expired and discarded tokens, and wrong passwords.

use crate::common::*;
use pgherd_dcs::WatchEnded;
use pgherd_dcs::etcd::{EtcdLogin, EtcdServer};
use pgherd_testkit::etcd::{Etcd, EtcdSetup};
use pgherd_testkit::postgres::TestDir;
use pgherd_types::{DcsError, DcsWrite, RevisionGuard};

fn login(username: &str, password: &str) -> Option<EtcdLogin> {
    Some(EtcdLogin {
        username: username.into(),
        password: password.into(),
    })
}

fn guarded(etcd: &Etcd, username: &str, password: &str) -> EtcdServer {
    EtcdServer {
        login: login(username, password),
        discover: true,
        ..server(&[etcd.url()])
    }
}

/// Starts etcd with authentication. `agent` has access to the cluster's prefix, and `other` only to
/// a different prefix.
fn start(setup: &EtcdSetup) -> Vec<Etcd> {
    let mut etcds = Etcd::start_setup(setup);
    let users = [
        ("agent", "secret of agent", "/service/main/"),
        ("other", "secret of other", "/elsewhere/"),
    ];
    etcds[0].enable_auth("secret of root", &users);
    etcds
        .iter_mut()
        .skip(1)
        .for_each(|etcd| etcd.knows_root("secret of root"));
    etcds
}

#[actix_rt::test]
async fn authentication_works_and_recovers_from_discarded_tokens() {
    let mut etcds = start(&EtcdSetup::members(3));
    let a = node_at("a", guarded(&etcds[0], "agent", "secret of agent"));
    script(
        &a,
        &node_at("b", guarded(&etcds[1], "agent", "secret of agent")),
    )
    .await;
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    assert_eq!(
        a.survey(false, soon()).await.unwrap().members,
        3,
        "the token is sent with that, too"
    );
    let mut watch = watching(&a).await;
    a.write(Some(lease), DcsWrite::Status(status(1)), soon())
        .await
        .unwrap();
    assert!(
        tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .is_ok()
    );

    // A restarted member has discarded all tokens.
    for (number, etcd) in etcds.iter_mut().enumerate() {
        etcd.restart();
        reading(&node_at("probe", guarded(etcd, "agent", "secret of agent"))).await;
        renewed(&a, lease, &format!("member {number} was restarted")).await;
        a.write(
            Some(lease),
            DcsWrite::Status(status(2 + number as u64)),
            soon(),
        )
        .await
        .unwrap();
    }
    assert!(a.release(lease, None, soon()).await.is_ok());
    let mut watch = watching(&a).await;
    etcds[0].put("/service/main/leader", "x");
    assert!(
        tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .is_ok()
    );
}

fn token_of(etcd: &Etcd) -> String {
    let login = r#"{"name":"agent","password":"secret of agent"}"#;
    let (_, response) = etcd
        .call("/v3/auth/authenticate", login)
        .expect("a response");
    serde_json::from_str::<serde_json::Value>(&response).expect("JSON")["token"]
        .as_str()
        .expect("a token")
        .to_owned()
}

async fn is_valid(etcd: &Etcd, token: &str) -> bool {
    let request = awc::Client::default().post(format!("{}/v3/kv/range", etcd.url()));
    let request = request
        .insert_header(("Authorization", token))
        .timeout(PATIENCE);
    let response = request
        .send_body(r#"{"key":"L3NlcnZpY2UvbWFpbi9sZWFkZXI="}"#)
        .await
        .expect("a response");
    assert!(
        response.status() == 200 || response.status() == 401,
        "{}",
        response.status()
    );
    response.status() == 200
}

#[actix_rt::test]
async fn expired_tokens_are_replaced_transparently() {
    let directory = TestDir::new();
    let secret = directory.path().join("jwt");
    std::fs::write(&secret, "a secret of thirty-two bytes, and more").expect("write a secret");
    let token = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={},ttl=3s",
        secret.display()
    );
    let etcd = start(&EtcdSetup::members(1).with(&token)).remove(0);
    let a = node_at("a", guarded(&etcd, "agent", "secret of agent"));
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    let mut watch = watching(&a).await;
    let mut number = 0;
    for _ in 0..2 {
        let token = token_of(&etcd);
        while is_valid(&etcd, &token).await {
            number += 1;
            a.renew(lease, true, soon()).await.unwrap();
            a.write(Some(lease), DcsWrite::Status(status(number)), soon())
                .await
                .unwrap();
            assert!(
                tokio::time::timeout(PATIENCE, watch.next())
                    .await
                    .unwrap()
                    .is_ok(),
                "an open watch is not affected"
            );
        }
    }
    // The first attempt may fail because the token has expired.
    eventually(PATIENCE, "a new watch can be opened", async || {
        a.watch(None, soon()).await.ok()
    })
    .await;
}

#[actix_rt::test]
async fn authentication_errors_are_reported_and_a_new_password_is_applied() {
    let etcd = start(&EtcdSetup::members(1)).remove(0);
    let anonymous = node("a", &[etcd.url()]);
    let refused = anonymous.read(soon()).await.map(drop);
    assert!(
        matches!(&refused, Err(DcsError::Denied(cause)) if cause.to_string().contains("etcd3.username")),
        "{refused:?}"
    );
    assert_eq!(anonymous.login_refused(), None);

    let other = node_at("a", guarded(&etcd, "other", "secret of other"));
    let refused = other.read(soon()).await.map(drop);
    assert!(
        matches!(&refused, Err(DcsError::Denied(cause)) if cause.to_string().contains("grant-permission")),
        "{refused:?}"
    );
    assert_eq!(other.login_refused(), None, "etcd knows the user");
    let ended = watch_refused(&other, None).await;
    assert!(
        matches!(&ended, WatchEnded::Canceled(cause) if cause.to_string().contains("permission denied")),
        "{ended:?}"
    );

    let shared = guarded(&etcd, "agent", "wrong").shared();
    let agent = shared_node("a", shared.clone());
    let refused = agent.read(soon()).await.map(drop);
    assert!(
        matches!(&refused, Err(DcsError::Denied(cause)) if cause.to_string().contains("etcd3.password")),
        "{refused:?}"
    );
    let cause = agent.login_refused().expect("the error from etcd");
    assert!(
        cause.to_string().contains("agent")
            && cause.to_string().contains("authentication failed")
            && !cause.to_string().contains("wrong"),
        "{cause}"
    );
    shared.store(std::sync::Arc::new(guarded(
        &etcd,
        "agent",
        "secret of agent",
    )));
    agent
        .read(soon())
        .await
        .expect("the new password is in use");
    assert_eq!(agent.login_refused(), None);
    shared.store(std::sync::Arc::new(guarded(&etcd, "agent", "wrong again")));
    assert!(agent.read(soon()).await.is_err());
    assert_eq!(
        agent.login_refused(),
        None,
        "not a startup error, because etcd has accepted a request"
    );
}

#[actix_rt::test]
async fn a_password_that_is_not_needed_does_no_harm() {
    let etcd = Etcd::start();
    let a = node_at("a", guarded(&etcd, "agent", "secret of agent"));
    a.read(soon()).await.unwrap();
    assert_eq!(a.login_refused(), None);
    let mut etcd = etcd;
    etcd.enable_auth(
        "secret of root",
        &[("agent", "secret of agent", "/service/main/")],
    );
    a.read(soon())
        .await
        .expect("authentication was enabled while the agent was running");
}
