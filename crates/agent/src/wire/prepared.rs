//! Loads the certificates, keys and CA files that the configuration refers to, before startup
//! modifies anything.

use super::tls::{self, Certificates};
use pgherd_actors::events::Webhook;
use pgherd_dcs::DcsOptions;
use pgherd_node_config::NodeSettings;
use pgherd_tls::ClientConfig;
use std::sync::Arc;

/// The TLS configuration is for webhooks with https.
pub type PreparedWebhook = (Webhook, Option<Arc<ClientConfig>>);

pub struct Prepared {
    pub dcs: DcsOptions,
    /// For the REST API and for requests to other members.
    pub certificates: Certificates,
    pub webhooks: Vec<PreparedWebhook>,
}

impl Prepared {
    /// An error names the section and the file. A valid but questionable configuration logs
    /// warnings.
    pub fn read(settings: &NodeSettings) -> Result<Self, String> {
        let dcs = settings.dcs_options(settings.dcs.backend()?);
        let certificates = Certificates::read(settings)?;
        tls::warn(settings);
        let prepared =
            |webhook: &Webhook| Ok((webhook.clone(), webhook.tls().map_err(|e| e.to_string())?));
        let webhooks: Result<_, String> = settings.webhooks.iter().map(prepared).collect();
        Ok(Self {
            dcs,
            certificates,
            webhooks: webhooks.map_err(|e| format!("events.webhooks: {e}"))?,
        })
    }
}
