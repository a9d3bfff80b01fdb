//! Replication slots: which slots this node should have, the changes needed to get there, and what
//! to publish.
//!
//! Every eligible member keeps the permanent slots from the configuration, and a physical slot for
//! each member that may stream from it now or after a failover, so that a new primary still has the
//! WAL that the others need. The leader publishes the slot positions in `status`, at most once per
//! `loop_wait`, and the standbys advance their own slots to them. In failsafe mode the positions
//! are carried by the failsafe requests, and the responses carry those of cascading standbys. A
//! standby advances slots only while it is on the leader's timeline, because positions from a
//! former leader may be on an abandoned branch.
//!
//! The agent changes only slots that it created or adopted, and merely reports others, unless
//! the user has extended the WAL budget to them. It records
//! each name in the state directory before it creates the slot. A manually created slot is
//! therefore never dropped, and a slot that was removed from the configuration while the member was
//! down is still cleaned up.
//!
//! - Each change carries its own SQL condition: only inactive slots are dropped, and no slot moves
//!   backwards. A failed change is retried with a backoff from 10 s to 5 minutes and does not block
//!   the others.
//! - A logical slot that is lost on the primary, or in a failover, is not recreated, because that
//!   would hide the gap from its consumer.
//! - A physical slot that holds back vacuum for a standby that now streams from another server is
//!   recreated.
//! - The slot of a member that is being cloned follows the WAL that its base backup has received.
//! - If two member names map to the same slot name (`a-b` and `a.b`), the second gets a suffix that
//!   is a hash of its name. So does a name longer than 63 characters, unless the cluster contains
//!   Patroni or an older pgherd. The member key publishes the result as `pgherd_slot`.
//!
//! A logical slot on a standby starts as a copy of the leader's, and is reported as `not-safe-yet`
//! until nothing that it needs can have been removed. An unsafe copy blocks a switchover to that
//! standby. In a failover, the number of safe slots breaks ties between members with the same WAL.
//! A member that is promoted regardless logs a warning and reports the slot as `unsafe`.
//!
//! The modules, in reading order:
//!
//! - The desired slots: `wanted`, `chain`, `versions`, `changes`, `published`, `memory`.
//! - Logical slots on standbys: `copy`, `ready`, `readiness`, `consumer`, `activity`, `waited_for`.
//! - Consumers that would skip changes: `stopped`.
//! - Retained WAL: `retention`, `budget`, `outlook`.
//! - Warnings: `notes`.

mod activity;
mod budget;
mod chain;
mod changes;
pub(crate) mod consumer;
pub mod copy;
mod memory;
mod notes;
mod outlook;
mod published;
mod readiness;
mod ready;
mod retention;
mod stopped;
mod versions;
mod waited_for;
mod wanted;

pub use chain::{can_sync_natively, feedback};
pub(crate) use chain::{has_upstream_standby, upstream_is_cloned};
pub use memory::{LeaderPositions, SlotMemory};
pub use notes::notes;
pub use published::{legacy_optime, positions_for_failsafe, status};
pub use ready::{needed, required_slots, safe, unsafe_slots};
pub(crate) use retention::WalVolume;
pub use waited_for::waited_for;
use wanted::wanted;

use crate::View;
use pgherd_types::{Cluster, Instant, RunningServer, SlotTarget};

/// The changes to this node's slots; `None` if slots are not managed.
pub fn plan(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> Option<SlotTarget> {
    if !view.settings.use_slots {
        return None;
    }
    let wants = wanted(view, cluster, running, now);
    let compare = ready::comparison(view, cluster, running, &wants, now);
    let mut target = changes::changes(view, cluster, running, &wants, now);
    budget::enforce(view, cluster, running, &mut target);
    Some(SlotTarget { compare, ..target })
}
