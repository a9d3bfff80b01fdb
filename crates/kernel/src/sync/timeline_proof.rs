//! Whether a walsender shows that its standby follows the primary's timeline. [`super::admission`]
//! has the argument.

use pgherd_types::{RunningServer, StandbyNames, Timeline, WalSender};

/// Is the standby admitted, or does this connection prove that it may be?
pub(super) fn is_admissible(
    primary: &RunningServer,
    names: &StandbyNames,
    sender: &WalSender,
) -> bool {
    names.admits(&sender.application_name.as_str().into()) || follows_timeline(primary, sender)
}

pub(super) fn follows_timeline(primary: &RunningServer, sender: &WalSender) -> bool {
    let switch_point = primary.history.last().map(|parent| parent.switch_lsn);
    primary.timeline == Some(Timeline(1))
        || (switch_point < sender.replayed && sender.replayed <= sender.sent)
}
