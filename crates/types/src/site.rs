//! Sites: availability zones or data centers, whose members can be lost together. Their names are
//! compared exactly.

use crate::{Result, err};

/// `synchronous_cross_site`: where synchronous standbys are chosen, relative to the primary.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum CrossSite {
    #[default]
    Any,
    LocalOnly,
    RemoteOnly,
    /// Other standbys only fill up to `synchronous_node_count`.
    PreferLocal,
    /// Other standbys only fill up to `synchronous_node_count`.
    PreferRemote,
    /// One standby of each site in turn, the primary's site last.
    Balanced,
}

impl CrossSite {
    pub const ALL: [Self; 6] = [
        Self::Any,
        Self::LocalOnly,
        Self::RemoteOnly,
        Self::PreferLocal,
        Self::PreferRemote,
        Self::Balanced,
    ];

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn parse(text: &str) -> Option<Self> {
        let is_named = |mode: &Self| mode.as_str().eq_ignore_ascii_case(text.trim());
        Self::ALL.into_iter().find(is_named)
    }

    /// Whether a standby is on the side that this mode names. For a primary without a site, every
    /// standby is.
    pub fn prefers(self, primary: Option<&str>, standby: Option<&str>) -> bool {
        match self {
            _ if primary.is_none() => true,
            Self::Any | Self::Balanced => true,
            Self::LocalOnly | Self::PreferLocal => standby == primary,
            Self::RemoteOnly | Self::PreferRemote => standby.is_some() && standby != primary,
        }
    }

    /// Whether a standby may be synchronous at all.
    pub fn allows(self, primary: Option<&str>, standby: Option<&str>) -> bool {
        !matches!(self, Self::LocalOnly | Self::RemoteOnly) || self.prefers(primary, standby)
    }
}

/// The longest name of a site, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Returns the cause if this text is not the name of a site.
pub fn validate(name: &str) -> Result<()> {
    if name.is_empty() || name != name.trim() {
        Err(err!("must not be empty, or begin or end with a space"))
    } else if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        Err(err!(
            "must have at most {NAME_BYTES_MAX} bytes and no control characters"
        ))
    } else {
        Ok(())
    }
}
