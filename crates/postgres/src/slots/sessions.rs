//! The connections for changing slots. A logical slot is changed from within its database.

use crate::server::Postgres;
use crate::server::session::{Session, own_address};
use crate::sql::slot_queries::ADVANCE_TIMEOUT;
use pgherd_sql_client::error::SqlError;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The open sessions by database. A session is opened when it is first needed.
pub(super) struct Sessions<'a> {
    server: &'a Postgres,
    open: BTreeMap<String, Session>,
}

impl<'a> Sessions<'a> {
    pub const fn new(server: &'a Postgres) -> Self {
        Self {
            server,
            open: BTreeMap::new(),
        }
    }

    /// A standby advances its physical slots every `loop_wait`. That takes far less time than
    /// connecting, so it shares the monitoring connection.
    pub async fn for_physical_advance(&mut self) -> Result<Session, SqlError> {
        match self.server.monitoring.session() {
            Some(monitoring) => Ok(monitoring),
            None => self.of(None).await.cloned(),
        }
    }

    /// `None` selects the agent's default database.
    pub async fn of(&mut self, database: Option<&str>) -> Result<&Session, SqlError> {
        let options = self.server.current();
        let name = database.unwrap_or(&options.database);
        Ok(match self.open.entry(name.to_owned()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => {
                let address = own_address(self.server);
                new.insert(Session::open_in(name, &options, &address, ADVANCE_TIMEOUT).await?)
            }
        })
    }

    pub fn close(&mut self, database: &str) {
        self.open.remove(database);
    }
}
