//! The servers of a machine that need a port.

use pgherd_managed_store::DEFAULT_PORT as STORE_PORT;
use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    Postgres,
    RestApi,
    Store,
}

impl Listener {
    pub const ALL: [Self; 3] = [Self::Postgres, Self::RestApi, Self::Store];

    pub const fn default_port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::RestApi => 8008,
            Self::Store => STORE_PORT,
        }
    }

    /// The port in a configuration; `None` if it has no such listener.
    pub fn port_in(self, tree: &Value) -> Option<u16> {
        let (section, key) = match self {
            Self::Postgres => ("postgresql", "listen"),
            Self::RestApi => ("restapi", "listen"),
            Self::Store => ("store", "port"),
        };
        let value = &tree.get(section)?[key];
        let text = value.as_str().map_or(value.to_string(), str::to_owned);
        let port = text.rsplit(':').next().and_then(|it| it.parse().ok());
        Some(port.unwrap_or(self.default_port()))
    }

    /// Every port that the listener uses if it is configured with this one.
    pub fn ports(self, port: u16) -> impl Iterator<Item = u16> {
        port..=port.saturating_add(u16::from(self == Self::Store))
    }
}
