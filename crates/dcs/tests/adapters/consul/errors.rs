//! Consul's error responses, from a scripted server. The texts are those of Consul 1.7.3.

use super::{open, server};
use crate::common::scripted::{Received, Scripted};
use crate::common::*;
use pgherd_dcs::Token;
use pgherd_dcs::consul::ConsulServer;
use pgherd_types::{DcsError, RevisionGuard};
use serde_json::Value;
use std::time::Duration;

const INDEX: &str = "X-Consul-Index: 7\r\n";
const SESSION: &str = r#"{"ID":"2c2b02a5-0000-4000-8000-000000000001"}"#;

fn consul(
    headers: &'static str,
    respond: impl Fn(&Received) -> (u16, &'static str) + Send + Sync + 'static,
) -> (Scripted, Client) {
    let scripted = Scripted::with_headers(headers, move |request| {
        let (status, body) = respond(request);
        Some((status, body.to_owned()))
    });
    let options = ConsulServer {
        token: Some(Token::new("s3cret").unwrap()),
        datacenter: Some("eu&west".into()),
        ..server(&scripted.url)
    };
    (scripted, open("a", options.shared()))
}

#[track_caller]
fn denial<T: std::fmt::Debug>(result: Result<T, DcsError>) -> String {
    match result {
        Err(DcsError::Denied(cause)) if !cause.to_string().contains("s3cret") => cause.to_string(),
        other => panic!("{other:?}"),
    }
}

#[actix_rt::test]
async fn a_prefix_that_the_token_may_not_read_is_not_an_empty_cluster() {
    let (_server, a) = consul(INDEX, |request| match request.path.contains("recurse") {
        true => (404, ""),
        false => (403, "rpc error making call: Permission denied"),
    });
    assert!(denial(a.read(soon()).await).contains("hint: set consul.token"));
    assert_eq!(a.login_refused(), None);

    let filtered = "X-Consul-Index: 7\r\nX-Consul-Results-Filtered-By-ACLs: true\r\n";
    let (_server, a) = consul(filtered, |_| (404, ""));
    assert!(denial(a.read(soon()).await).contains("hint: set consul.token"));
}

#[actix_rt::test]
async fn an_empty_prefix_is_an_empty_cluster_only_if_consul_responds() {
    let (scripted, a) = consul(INDEX, |_| (404, ""));
    assert_eq!(a.read(soon()).await.unwrap().cluster.initialize, None);
    assert_eq!(
        scripted.paths()[0],
        "/v1/kv/service/main/?recurse&consistent&dc=eu%26west"
    );

    let (_server, a) = consul("", |_| (404, "page not found"));
    let error = a.read(soon()).await.unwrap_err().to_string();
    assert!(error.contains("X-Consul-Index"), "{error}");
}

#[actix_rt::test]
async fn an_unknown_token_is_fatal_at_startup() {
    let (_server, a) = consul("", |_| (403, "ACL not found"));
    let cause = denial(a.survey(false, soon()).await);
    assert!(cause.contains("existing ACL token"), "{cause}");
    assert_eq!(a.login_refused(), Some(cause.into()));
}

#[actix_rt::test]
async fn a_consul_without_a_leader_is_an_outage() {
    let (_server, a) = consul("", |_| (500, "No cluster leader"));
    let result = a.read(soon()).await;
    assert!(
        matches!(&result, Err(DcsError::OutcomeUnknown(cause)) if cause.to_string().contains("majority")),
        "{result:?}"
    );
}

#[actix_rt::test]
async fn a_denied_transaction_is_not_a_conflict() {
    let (_server, a) = consul(INDEX, |request| match request.path.starts_with("/v1/txn") {
        true => (
            409,
            r#"{"Results":null,"Errors":[{"OpIndex":2,"What":"Permission denied"}]}"#,
        ),
        false => (200, SESSION),
    });
    let lease = lease_of(&a).await;
    let cause = denial(a.acquire(lease, RevisionGuard::Unguarded, soon()).await);
    assert!(cause.contains("key_prefix"), "{cause}");
}

#[actix_rt::test]
async fn a_session_has_half_the_ttl_or_the_minimum_and_no_checks() {
    let (scripted, a) = consul("", |request| match request.body.contains("\"4000ms\"") {
        true => (
            500,
            "Invalid Session TTL '4000000000', must be between [10s=24h0m0s]",
        ),
        false => (200, SESSION),
    });
    let grant = a.grant(Duration::from_secs(8), soon()).await.unwrap();
    assert_eq!((grant.ttl_ms, grant.requested_ttl_ms), (20_000, Some(8000)));
    let mut bodies = scripted
        .asked()
        .into_iter()
        .map(|it| serde_json::from_str::<Value>(&it.body).unwrap());
    let expected = serde_json::json!({
        "Name": "main-a", "TTL": "10000ms", "Behavior": "delete", "LockDelay": "1ms", "Checks": [], "NodeChecks": [],
    });
    assert_eq!(bodies.find(|body| body["TTL"] != "4000ms"), Some(expected));
}
