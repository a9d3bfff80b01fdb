//! Loads the certificates, keys and CA files that the configuration refers to, before startup
//! modifies anything.

use crate::tls::{self, Certificates};
use pgherd_dcs::DcsOptions;
use pgherd_messages::webhook::Webhook;
use pgherd_node_config::{NodeSettings, exposure};
use pgherd_tls::{ClientConfig, ClientFiles};
use pgherd_types::{Result, ResultExt};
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
    pub fn read(settings: &NodeSettings) -> Result<Self> {
        exposure::require_own_passwords(settings)?;
        let dcs = settings.dcs_options(settings.dcs.backend()?);
        let certificates = Certificates::read(settings)?;
        tls::warn(settings);
        let webhooks: Result<_, _> = settings.webhooks.iter().map(prepare_webhook).collect();
        Ok(Self {
            dcs,
            certificates,
            webhooks: webhooks.context("events.webhooks")?,
        })
    }
}

fn prepare_webhook(webhook: &Webhook) -> Result<PreparedWebhook> {
    let files = ClientFiles {
        authorities: webhook.cacert.clone(),
        ..ClientFiles::default()
    };
    let is_https = webhook.url.starts_with("https:");
    let tls = is_https.then(|| files.read()?.config()).transpose()?;
    Ok((webhook.clone(), tls))
}
