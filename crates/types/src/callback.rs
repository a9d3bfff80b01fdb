//! The events on which a callback script runs.

/// The first argument of a callback script.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum CallbackAction {
    /// PostgreSQL was started, or was found running by a new agent.
    OnStart,
    /// PostgreSQL was shut down cleanly.
    OnStop,
    /// PostgreSQL was restarted.
    OnRestart,
    /// PostgreSQL's configuration was reloaded.
    OnReload,
    /// The role of this node changed.
    OnRoleChange,
}

impl CallbackAction {
    pub const ALL: [Self; 5] = [
        Self::OnStart,
        Self::OnStop,
        Self::OnRestart,
        Self::OnReload,
        Self::OnRoleChange,
    ];

    /// The name in the configuration and on the script's command line.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
