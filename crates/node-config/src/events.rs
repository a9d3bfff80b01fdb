//! `events`: webhooks that receive the events of this node.

use super::error::SettingsError;
use super::paths;
use super::section::{Section, items};
use pgherd_messages::events::Kinds;
use pgherd_messages::webhook::Webhook;

const WEBHOOKS_MAX: usize = 16;

pub fn read(section: Section) -> Result<Vec<Webhook>, SettingsError> {
    let webhooks = items(&section, "webhooks")?
        .into_iter()
        .enumerate()
        .map(webhook)
        .collect::<Result<Vec<_>, _>>()?;
    if webhooks.len() > WEBHOOKS_MAX {
        return Err(section.error(
            "webhooks",
            format!("must not have more than {WEBHOOKS_MAX} entries"),
        ));
    }
    section.finish();
    Ok(webhooks)
}

fn webhook((index, item): (usize, Section)) -> Result<Webhook, SettingsError> {
    let url = item.required_text("url")?;
    let without_scheme = ["http://", "https://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme))
        .unwrap_or_default();
    let authority = without_scheme.split('/').next().unwrap_or_default();
    if authority.is_empty() || authority.contains('@') {
        return Err(item.error(
            "url",
            "must be http[s]://host:port/path, without a user name or password",
        ));
    }
    let cacert = paths::read(&item, "cacert")?;
    let types = item.texts("types")?.unwrap_or_default();
    let kinds = Kinds::read(types.iter().map(String::as_str))
        .map_err(|message| item.error("types", message))?;
    let secret = item.text("secret")?.filter(|secret| !secret.is_empty());
    item.finish();
    Ok(Webhook {
        index,
        url,
        kinds,
        secret,
        cacert,
    })
}
