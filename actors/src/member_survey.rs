//! Probes the other members for `GET /summary`. A member key outlives a failed host by up to `ttl`,
//! so the DCS alone cannot show an outage promptly.
//!
//! Members are probed only on request, so an idle agent does nothing here. Each member has at most
//! one probe in flight, and all requests share its result. The results never reach the kernel.

use crate::peer_client::{PeerClient, SharedPeers};
use crate::peer_prober::fetch;
use actix::{Actor, Context, Handler, ResponseFuture};
use futures_util::future::{FutureExt, LocalBoxFuture, Shared, join_all, ready};
use pgherd_clock::boottime;
use pgherd_messages::member_survey::{PROBE_TIMEOUT, Probe, Survey, SurveyMembers, SurveyTarget};
use pgherd_types::{Error, Instant, MemberName, PeerResponse, err};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long a result is reused.
const RESULT_MAX_AGE: Duration = Duration::from_secs(1);
/// How long a failure is reported while the next probe is in flight. Otherwise a dead host would
/// delay every request by the probe timeout.
const FAILURE_MAX_AGE: Duration = Duration::from_secs(4);
/// Further members are not probed.
const MEMBERS_MAX: usize = 64;

/// A result, and when it was obtained.
type Dated = (Instant, Probe);

struct Probed {
    target: SurveyTarget,
    previous: Option<Dated>,
    latest: Shared<LocalBoxFuture<'static, Dated>>,
}

impl Probed {
    fn is_outdated(&self, now: Instant) -> bool {
        let finished = self.latest.peek();
        finished.is_some_and(|(at, _)| now.since(*at) >= RESULT_MAX_AGE)
    }

    fn result(&self, now: Instant) -> LocalBoxFuture<'static, Probe> {
        match (self.latest.peek(), &self.previous) {
            (None, Some((at, failure @ Probe::Unreachable(_))))
                if now.since(*at) < FAILURE_MAX_AGE =>
            {
                ready(failure.clone()).boxed_local()
            }
            _ => self.latest.clone().map(|(_, probe)| probe).boxed_local(),
        }
    }
}

pub struct MemberSurveyor {
    client: Rc<PeerClient>,
    members: BTreeMap<MemberName, Probed>,
}

impl MemberSurveyor {
    /// Must be created on the thread that it runs on.
    pub fn new(peers: SharedPeers) -> Self {
        Self {
            client: Rc::new(PeerClient::new(peers)),
            members: BTreeMap::new(),
        }
    }

    fn survey(&mut self, wanted: SurveyMembers, now: Instant) -> ResponseFuture<Survey> {
        let mut known = std::mem::take(&mut self.members);
        let mut results = Vec::new();
        for (name, target) in wanted.0.into_iter().take(MEMBERS_MAX) {
            let probed = match known.remove(&name).filter(|it| it.target == target) {
                Some(probed) if !probed.is_outdated(now) => probed,
                outdated => {
                    let probe = probe(self.client.clone(), name.clone(), target.api_url.clone());
                    let latest = probe.boxed_local().shared();
                    // The probe must finish even if no request waits for it.
                    actix::spawn(latest.clone());
                    Probed {
                        target,
                        previous: outdated.and_then(|it| it.latest.peek().cloned()),
                        latest,
                    }
                }
            };
            let result = probed.result(now);
            self.members.insert(name.clone(), probed);
            results.push(async move { (name, result.await) });
        }
        Box::pin(join_all(results).map(Survey::from_iter))
    }
}

impl Actor for MemberSurveyor {
    type Context = Context<Self>;
}

impl Handler<SurveyMembers> for MemberSurveyor {
    type Result = ResponseFuture<Survey>;
    fn handle(&mut self, wanted: SurveyMembers, _: &mut Self::Context) -> Self::Result {
        self.survey(wanted, boottime())
    }
}

async fn probe(client: Rc<PeerClient>, name: MemberName, api_url: String) -> Dated {
    let probe = match tokio::time::timeout(PROBE_TIMEOUT, fetch(&client, &name, &api_url)).await {
        Ok(Ok(document)) => Probe::Responded(Arc::new(document)),
        Ok(Err(PeerResponse::Silent(cause))) => Probe::Unreachable(Error::new(cause)),
        Ok(Err(PeerResponse::Unreadable(cause))) => Probe::Invalid(cause),
        Ok(Err(PeerResponse::Status(_))) => Probe::Invalid(err!("unexpected response")),
        Err(_) => Probe::Unreachable(err!("no response within {} s", PROBE_TIMEOUT.as_secs())),
    };
    (boottime(), probe)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[actix_rt::test]
    async fn requests_share_a_probe_and_do_not_wait_for_a_member_known_to_be_unreachable() {
        // Like a frozen host: connections stay open, and nothing responds.
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/patroni", frozen.local_addr().unwrap());
        let name = MemberName::from("pg1");
        let target = SurveyTarget {
            api_url: url,
            ..SurveyTarget::default()
        };
        let wanted = || SurveyMembers([(name.clone(), target.clone())].into());
        let mut surveyor = MemberSurveyor::new(SharedPeers::default());
        let latest = |surveyor: &MemberSurveyor| surveyor.members[&name].latest.clone();

        let first = surveyor.survey(wanted(), boottime());
        let in_flight = latest(&surveyor);
        let second = surveyor.survey(wanted(), boottime());
        assert!(latest(&surveyor).ptr_eq(&in_flight));
        let survey = first.await;
        assert!(matches!(survey[&name], Probe::Unreachable(_)), "{survey:?}");
        assert_eq!(second.await, survey);

        let (at, _) = in_flight.await;
        let cached = surveyor.survey(wanted(), at).now_or_never();
        assert_eq!(cached.as_ref(), Some(&survey));
        assert!(latest(&surveyor).peek().is_some(), "no new probe");

        let meanwhile = surveyor.survey(wanted(), at + RESULT_MAX_AGE);
        assert_eq!(meanwhile.now_or_never(), Some(survey));
        assert!(latest(&surveyor).peek().is_none(), "a new probe");
    }
}
