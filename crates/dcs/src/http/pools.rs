//! The HTTP clients: one for requests, and one for watches.

use super::tls::ClientTls;
use pgherd_http_client::small_segments;
use pgherd_types::PRODUCT_VERSION;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Pools {
    pub http: awc::Client,
    pub streams: awc::Client,
}

impl Pools {
    /// The number of connections is unlimited, because a renewal must not queue behind connections
    /// to an unresponsive endpoint. Request deadlines bound it in practice.
    pub fn new(tls: Option<&ClientTls>) -> Self {
        let client = || {
            let connector = awc::Connector::new()
                .connector(small_segments::connector())
                .timeout(CONNECT_TIMEOUT)
                .limit(0);
            pgherd_http_client::builder(connector, tls.map(|it| it.config.clone()))
                .disable_timeout()
                .add_default_header(("User-Agent", format!("pgherd/{PRODUCT_VERSION}")))
                .add_default_header(("Content-Type", "application/json"))
                .finish()
        };
        Self {
            http: client(),
            streams: client(),
        }
    }
}
