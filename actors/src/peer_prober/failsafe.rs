//! Failsafe mode: a primary that cannot reach the DCS requests an acknowledgement from every
//! member.

use super::{BODY_LIMIT, PeerProber, route};
use crate::peer_client::PeerClient;
use actix::fut::wrap_future;
use actix::prelude::*;
use awc::http::{Method, StatusCode};
use futures_util::future::join_all;
use pgherd_api::Field;
use pgherd_api::requests::FailsafeRequest;
use pgherd_messages::coordinator::FailsafeAcksReceived;
use pgherd_messages::peer_prober::RequestFailsafeAcks;
use pgherd_types::{Error, Lsn, MEMBER_HEADER, MemberName, Result, authority, err, log_warning};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

impl PeerProber {
    pub(super) fn request_failsafe_acks(
        &self,
        asked: RequestFailsafeAcks,
        ctx: &mut Context<Self>,
    ) {
        let RequestFailsafeAcks {
            round,
            members,
            me,
            conn_url,
            api_url,
            slots,
            timeout,
        } = asked;
        let requested_at = pgherd_clock::boottime();
        let request = FailsafeRequest {
            name: me.to_string(),
            conn_url,
            api_url,
            slots: Field::Valid(slots),
        };
        let body = serde_json::json!(request).to_string();
        let others = members.iter().filter(|(name, _)| **name != me);
        let requests: Vec<_> = others
            .map(|(name, api)| {
                let ack_request = AckRequest {
                    name: name.clone(),
                    url: route(api, "failsafe"),
                    shares_address: members
                        .iter()
                        .any(|(other, url)| other != name && authority(url) == authority(api)),
                    body: body.clone(),
                    timeout,
                };
                request_ack(self.client.clone(), ack_request)
            })
            .collect();
        ctx.spawn(wrap_future::<_, Self>(join_all(requests)).map(move |responses, prober, _| {
            let store = prober.store.name();
            let (mut refused, mut positions) = (Vec::new(), BTreeMap::new());
            for (name, response) in responses {
                match response {
                    Ok(position) => positions.extend(position.map(|at| (name, at))),
                    Err(cause) => {
                        log_warning!("failsafe mode: {name} did not acknowledge this node as the primary: {cause}", hint = "restore that member or {store}, or the primary will be demoted");
                        refused.push((name, cause));
                    }
                }
            }
            crate::mailbox::send(&prober.agreed, FailsafeAcksReceived { round, requested_at, refused, positions });
        }));
    }
}

struct AckRequest {
    name: MemberName,
    url: String,
    /// Another member has the same address.
    shares_address: bool,
    body: String,
    timeout: Duration,
}

/// The acknowledging member's WAL position, if reported, or the reason for the rejection.
type Ack = Result<Option<Lsn>>;

/// Requests an acknowledgement, retrying once if there is no response, as Patroni does.
async fn request_ack(client: Rc<PeerClient>, ack_request: AckRequest) -> (MemberName, Ack) {
    let response = match post(&client, &ack_request).await {
        Err(_) => post(&client, &ack_request).await,
        responded => responded,
    };
    (ack_request.name, response.and_then(|payload| payload))
}

/// The outer error means that there was no response.
async fn post(client: &PeerClient, ack_request: &AckRequest) -> Result<Ack> {
    let AckRequest {
        name,
        url,
        shares_address,
        body,
        timeout,
    } = ack_request;
    let request = client
        .request_with_login(Method::POST, name, url)?
        .timeout(*timeout / 2);
    let sent = request
        .content_type("application/json")
        .send_body(body.clone())
        .await;
    let mut response = sent.map_err(Error::new)?;
    let payload = response
        .body()
        .limit(BODY_LIMIT)
        .await
        .map_err(Error::new)?;
    let status = response.status();
    if status != StatusCode::OK || payload.as_ref() != b"Accepted" {
        return Ok(Err(err!("{status}: {}", String::from_utf8_lossy(&payload))));
    }
    // An old version without this header may have acknowledged a request meant for another member.
    let is_addressed = response.headers().contains_key(MEMBER_HEADER);
    let position = response
        .headers()
        .get("lsn")
        .and_then(|at| at.to_str().ok()?.parse().ok())
        .map(Lsn);
    Ok(match is_addressed || !shares_address {
        true => Ok(position),
        false => Err(err!(
            "another member has the same restapi.connect_address, so the response cannot be attributed"
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::super::response_tests::{http, member};
    use super::*;

    #[actix_rt::test]
    async fn a_member_acknowledges_only_for_itself() {
        let agreed = http("200 OK\r\nlsn: 1000", "Accepted");
        let signed = http("200 OK\r\nX-Pgherd-Member: demo/pg1", "Accepted");
        let another = http("421 Misdirected Request", "this is the member demo/pg2");
        for (behaviour, shares_address, agreement) in [
            (&signed, true, Some(None)),
            (&agreed, false, Some(Some(Lsn(1000)))),
            (&agreed, true, None),
            (&another, false, None),
        ] {
            let client = Rc::new(PeerClient::new(Default::default()));
            let url = route(&member(behaviour.clone(), None).await, "failsafe");
            let timeout = Duration::from_secs(60);
            let ack_request = AckRequest {
                name: "pg1".into(),
                url,
                shares_address,
                body: "{}".to_owned(),
                timeout,
            };
            let (_, response) = request_ack(client, ack_request).await;
            assert_eq!(response.as_ref().ok(), agreement.as_ref(), "{response:?}");
        }
    }

    #[test]
    fn the_failsafe_url_is_derived_from_the_api_url() {
        for api in [
            "http://10.0.0.1:8008/patroni",
            "http://10.0.0.1:8008",
            "http://10.0.0.1:8008/",
        ] {
            assert_eq!(route(api, "failsafe"), "http://10.0.0.1:8008/failsafe");
        }
    }
}
