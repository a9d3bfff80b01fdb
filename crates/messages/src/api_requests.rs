//! Where the API server sends the requests that it cannot answer itself.

use crate::backup_keeper::{QueryBackups, RequestBackup};
use crate::cluster_requests::{
    OpenBundle, QueryOverrides, QueryPaused, RequestCancelSwitchover, RequestClusterOperation,
    RequestConfig, RequestFailover,
};
use crate::coordinator::{
    ObserveNow, RequestFailsafe, RequestFencingVote, RequestNodeOperation, RequestReach,
};
use crate::events::EventSink;
use crate::explain::RequestExplanation;
use crate::member_survey::SurveyMembers;
use crate::node::ReloadRequested;
use crate::store_manager::ManagedStore;
use actix::Recipient;

/// The receiver of each kind of request.
#[derive(Clone, Default)]
pub struct Requests {
    /// `POST /switchover`, `POST /failover`.
    pub failover: Option<Recipient<RequestFailover>>,
    /// `DELETE /switchover`.
    pub cancel_switchover: Option<Recipient<RequestCancelSwitchover>>,
    pub paused: Option<Recipient<QueryPaused>>,
    /// `PATCH /config`, `PUT /config`.
    pub config: Option<Recipient<RequestConfig>>,
    /// `GET /config-overrides`.
    pub overrides: Option<Recipient<QueryOverrides>>,
    /// `GET /backup`. `None` without a `backup` section.
    pub backups: Option<Recipient<QueryBackups>>,
    /// `POST /backup`.
    pub backup: Option<Recipient<RequestBackup>>,
    /// `/upgrade`, `/restore` and `/rolling-restart`.
    pub cluster_operation: Option<Recipient<RequestClusterOperation>>,
    /// `GET /upgrade/bundle`.
    pub bundle: Option<Recipient<OpenBundle>>,
    /// `/restart` and `/reinitialize`.
    pub node_request: Option<Recipient<RequestNodeOperation>>,
    /// `POST /failsafe`.
    pub failsafe: Option<Recipient<RequestFailsafe>>,
    /// `POST /reach`.
    pub reach: Option<Recipient<RequestReach>>,
    /// `POST /pledge`.
    pub fencing_vote: Option<Recipient<RequestFencingVote>>,
    /// `GET /patroni?look=now`.
    pub observe: Option<Recipient<ObserveNow>>,
    /// `GET /explain`.
    pub explain: Option<Recipient<RequestExplanation>>,
    /// `GET /summary`.
    pub survey: Option<Recipient<SurveyMembers>>,
    /// `/store`. `None` with an external DCS.
    pub store: Option<ManagedStore>,
    /// Records requests as events.
    pub events: Option<EventSink>,
    /// `POST /reload`.
    pub reload: Option<Recipient<ReloadRequested>>,
}
