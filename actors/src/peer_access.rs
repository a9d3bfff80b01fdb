//! Tests whether the other members accept this member's requests, before a failover needs them.
//!
//! A member checks access before it reads the body, so a POST without one is rejected in any case
//! and has no effect. Only the routes that the dynamic configuration uses are tested, because an
//! allowlist may otherwise exclude the members on purpose.

use crate::conditions::host::PEER_ACCESS_DENIED;
use crate::peer_client::{PeerClient, SharedPeers, failure};
use crate::peer_prober::route;
use arc_swap::ArcSwap;
use awc::http::{Method, StatusCode};
use futures_util::future::join_all;
use pgherd_http_client::resolver::Resolution;
use pgherd_types::{Error, Instant, MemberName, NodeStatus, PeerResponse, err};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a member is tested until it has accepted a request.
const ACCESS_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How often it is tested afterwards.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const ACCESS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    member: MemberName,
    url: String,
    /// The feature that needs write access. `None` tests only TLS.
    feature: Option<&'static str>,
}

enum Verdict {
    Accepted(Instant),
    Denied(Error),
    /// An unreachable member is reported elsewhere.
    Unknown,
}

/// Runs until the agent exits.
pub async fn watch(peers: SharedPeers, status: Arc<ArcSwap<NodeStatus>>) {
    let client = &PeerClient::new(peers.clone());
    let (mut access, mut verdicts) = (peers.access(), BTreeMap::new());
    loop {
        tokio::time::sleep(ACCESS_RETRY_INTERVAL).await;
        if !Arc::ptr_eq(&access, &peers.access()) {
            access = peers.access();
            verdicts.clear();
        }
        let (now, has_login) = (pgherd_clock::boottime(), access.login.is_some());
        let tests = targets(&status.load()).into_iter().map(|target| {
            let previous = verdicts.remove(&target);
            async move {
                let verdict = match previous {
                    Some(Verdict::Accepted(at)) if now < at + ACCESS_CHECK_INTERVAL => {
                        Verdict::Accepted(at)
                    }
                    // An accepted password is not sent unencrypted again.
                    Some(Verdict::Accepted(_)) => {
                        test(client, &target, has_login && !is_https(&target.url)).await
                    }
                    _ => test(client, &target, false).await,
                };
                (target, verdict)
            }
        });
        verdicts = join_all(tests).await.into_iter().collect();
        let denials = verdicts
            .iter()
            .filter_map(|(target, verdict)| match verdict {
                Verdict::Denied(text) => Some((&target.member, text)),
                Verdict::Accepted(_) | Verdict::Unknown => None,
            });
        PEER_ACCESS_DENIED.set_all(denials.collect::<BTreeMap<_, _>>());
    }
}

fn is_https(url: &str) -> bool {
    url.starts_with("https:")
}

fn targets(status: &NodeStatus) -> Vec<Target> {
    let members = status
        .cluster
        .iter()
        .flat_map(|(cluster, _)| &cluster.members);
    let mut targets = Vec::new();
    for (name, member) in members.filter(|(name, _)| **name != status.name) {
        let Some(api_url) = &member.doc.api_url else {
            continue;
        };
        // The routes differ in whether `allowlist_include_members` applies.
        let failsafe = status.settings.failsafe_mode && member.doc.pgherd.is_some();
        let early = status.settings.allows_early_failover() && member.doc.early_failover;
        let routes = [
            (failsafe, "failsafe", Some("failsafe mode")),
            (early, "reach", Some("early failover")),
            (!failsafe && !early && is_https(api_url), "liveness", None),
        ];
        let used = routes.into_iter().filter(|(is_used, ..)| *is_used);
        targets.extend(used.map(|(_, path, feature)| Target {
            member: name.clone(),
            url: route(api_url, path),
            feature,
        }));
    }
    targets
}

async fn test(client: &PeerClient, target: &Target, omits_login: bool) -> Verdict {
    let Target {
        member,
        url,
        feature,
    } = target;
    let request = match feature {
        None => client.request(Method::GET, member, url),
        Some(_) if omits_login => client.request(Method::POST, member, url),
        Some(_) => client.request_with_login(Method::POST, member, url),
    };
    let Ok(request) = request else {
        return Verdict::Unknown;
    };
    let code = match request.timeout(ACCESS_TIMEOUT).send().await {
        Ok(response) => response.status(),
        Err(e) => {
            let is_tls_failure = is_https(url)
                && client.resolution(url) != Resolution::Unknown
                && matches!(failure::answer_of(url, &e), PeerResponse::Unreadable(_));
            if !is_tls_failure {
                return Verdict::Unknown;
            }
            // The error is not part of the condition, because it varies between attempts.
            log::debug!("could not test the access to {member}: {e}");
            return Verdict::Denied(err!(
                "TLS connections to the REST API of {member} fail, so a failover cannot compare \
                 WAL positions",
                hint = "check ctl.certfile and ctl.cacert on this member, and the certificate, \
                        restapi.cafile and the log of {member}"
            ));
        }
    };
    let remedy = match code {
        StatusCode::UNAUTHORIZED if !omits_login => {
            "set the same restapi.authentication on all members"
        }
        StatusCode::FORBIDDEN => {
            "add the members to restapi.allowlist, or set ctl.certfile for restapi.verify_client"
        }
        _ if code.is_server_error() => return Verdict::Unknown,
        _ => return Verdict::Accepted(pgherd_clock::boottime()),
    };
    Verdict::Denied(err!(
        "the REST API of {member} rejects this member with {code}, so {} may not work",
        feature.unwrap_or("failover"),
        hint = "{remedy}, and reload"
    ))
}
