//! Startup steps before the first request to the DCS. A previously managed primary is stopped
//! unless a recorded lease still covers it, in which case the fence is armed with that lease's
//! deadline. A server with no record of this agent keeps running until the DCS responds.

use crate::address_keeper::{self, AddressHandle};
use crate::dcs_watcher::Adopted;
use crate::fence_keeper::{self, FenceHandle, Watch};
use crate::vote_record::VoteRecord;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_guard::{GuardProgram, Post};
use pgherd_kernel::{LeaseView, RecordedVote, Unmanaged};
use pgherd_postgres::{
    Postgres, cached_dynamic, forget_promotion, observe_data_directory, only_archives,
    promotion_is_unfinished,
};
use pgherd_postmaster::{Alive, Fencer, Killer, alive};
use pgherd_state_file::names;
use pgherd_types::{
    DataDirectory, FenceOrder, Instant, LeaseGrant, LeaseId, Result, ResultExt, StoreDescription,
    VirtualIp, err,
};
use std::path::Path;
use std::time::Duration;

/// How long an immediate stop may take before PostgreSQL is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// State inherited from the previous agent.
pub struct Inherited {
    pub fence: FenceHandle,
    pub addresses: AddressHandle,
    /// The recorded lease, even if it has expired: this agent tries to renew it first.
    pub leader_grant: Option<LeaseGrant>,
    /// Maintenance mode was on when the agent last ran.
    pub paused: bool,
    pub unmanaged: Option<Unmanaged>,
}

impl Inherited {
    /// The lease that this agent tries to renew first. In maintenance mode it may be the lease of
    /// the leader key that an earlier agent left, even if no lease is recorded.
    pub fn take_lease_over(&self, left: Option<LeaseId>) -> Option<Adopted> {
        let recorded = self.leader_grant.map(
            |LeaseGrant {
                 lease,
                 requested_ttl_ms,
                 ..
             }| Adopted {
                id: lease,
                requested_ttl_ms,
            },
        );
        recorded.or(left.filter(|_| self.paused).map(|id| Adopted {
            id,
            requested_ttl_ms: None,
        }))
    }
}

/// Stops PostgreSQL if it must not run, arms the fence, and finds or starts the guard process by
/// running `program`. Removes virtual IP addresses that this node must not hold. Blocks. An error
/// means that PostgreSQL may still accept writes.
pub fn inherit(
    server: &Postgres,
    program: &Path,
    watch: Watch,
    virtual_ips: Vec<VirtualIp>,
    store: &StoreDescription,
) -> Result<Inherited> {
    let record_path = server.state_dir().path().join(names::LEASE);
    let leader_grant = fence_keeper::read_record(&record_path);
    let shared = cached_dynamic(&server.options().data_dir);
    let paused =
        fence_keeper::is_paused(&record_path) || shared.as_deref().is_some_and(enables_pause);
    record_lost_vote(server, shared.as_deref())?;
    let now = pgherd_clock::boottime();
    if promotion_is_unfinished(server) && alive(&server.options().data_dir) != Alive::Nothing {
        log::warn!("pgherd exited during a promotion; stopping PostgreSQL before anything else");
        end(&server.killer())?;
    }
    // Also ends a suspension of the archive that an interrupted start has left.
    forget_promotion(server);
    let writable = may_be_writable(server);
    let unmanaged = match server_without_record(server, &record_path, shared.is_some())? {
        Some(Unmanaged::Recently) if !writable || paused => None,
        found => found,
    };
    server.leave_alone(unmanaged.is_some());
    let order = match leader_grant.map(|leader_grant| order_of(leader_grant, now)) {
        _ if writable && paused => {
            log::info!(
                "PostgreSQL runs as a primary in maintenance mode: leaving it running, with or without a lease"
            );
            FenceOrder::Disarmed
        }
        Some(FenceOrder::Armed {
            stop_at,
            lease,
            kill_at,
        }) if writable && now < stop_at => {
            log::info!(
                "PostgreSQL runs as a primary, and its lease is valid for {} ms: adopting it",
                now.until(stop_at).as_millis()
            );
            FenceOrder::Armed {
                stop_at,
                lease,
                kill_at,
            }
        }
        _ if unmanaged == Some(Unmanaged::Ever) => {
            log::warn!(
                "PostgreSQL is running and pgherd has not managed it before; leaving it running \
                 until it can be adopted"
            );
            FenceOrder::Disarmed
        }
        _ if unmanaged == Some(Unmanaged::Recently) => {
            log::warn!(
                "PostgreSQL is running as a primary with no recorded lease; checking the leader lock in {store}"
            );
            FenceOrder::Disarmed
        }
        _ if writable => {
            log::warn!(
                "PostgreSQL runs as a primary without a valid lease: stopping it before anything else"
            );
            end(&server.killer())?;
            FenceOrder::Disarmed
        }
        _ => FenceOrder::Disarmed,
    };
    server.killer().resume();
    let lease_is_valid = leader_grant.is_some_and(|leader_grant| {
        matches!(order_of(leader_grant, now), FenceOrder::Armed { stop_at, .. } if now < stop_at)
    });
    let may_remain_primary = lease_is_valid || unmanaged.is_some() || writable && paused;
    let addresses =
        address_keeper::start(virtual_ips, server.state_dir().path(), may_remain_primary)
            .context("could not start the virtual IP thread")?;
    let (data_dir, state_dir) = (
        server.options().data_dir.clone(),
        server.state_dir().path().to_owned(),
    );
    let guard = GuardProgram {
        program: program.to_owned(),
        post: Post {
            data_dir,
            state_dir,
        },
    };
    let fence = fence_keeper::start(
        Fencer::new(&server.options().data_dir),
        record_path,
        order,
        leader_grant,
        Some(guard),
        watch,
    )
    .context("could not start the fence thread")?;
    Ok(Inherited {
        fence,
        addresses,
        leader_grant,
        paused,
        unmanaged,
    })
}

/// Stops a previously managed primary whose leadership cannot be verified in the DCS. Blocks.
pub fn fence_without_dcs(server: &Postgres, store: &StoreDescription) -> Result<()> {
    log::warn!(
        "PostgreSQL runs as a primary without a valid lease, and {store} is unreachable: stopping \
         it before anything else"
    );
    server.leave_alone(false);
    end(&server.killer())
}

/// PostgreSQL runs, and there is no lease record. Finds out whether an agent has managed it:
/// Patroni leaves its dynamic configuration in the data directory.
fn server_without_record(
    server: &Postgres,
    record_path: &Path,
    has_dynamic: bool,
) -> Result<Option<Unmanaged>> {
    let has_record = record_path
        .try_exists()
        .with_context(|| format!("could not read {}", record_path.display()))?;
    if has_record || alive(&server.options().data_dir) == Alive::Nothing {
        return Ok(None);
    }
    if fence_keeper::is_unmanaged(record_path) {
        return Ok(Some(Unmanaged::Ever));
    }
    if !server.state_dir().is_new() || has_dynamic {
        return Ok(Some(Unmanaged::Recently));
    }
    let noted = fence_keeper::note_unmanaged(record_path);
    noted.with_context(|| format!("could not write to {}", server.state_dir().path().display()))?;
    Ok(Some(Unmanaged::Ever))
}

/// With a new state directory, a previous fencing vote may have been lost. Records that, so that
/// later agents know it too.
fn record_lost_vote(server: &Postgres, dynamic: Option<&str>) -> Result<()> {
    let may_have_voted = |text| {
        DynamicConfig::first(text).is_ok_and(|config| config.settings.allows_early_failover())
    };
    if !server.state_dir().is_new() || !dynamic.is_some_and(may_have_voted) {
        return Ok(());
    }
    let state_dir = server.state_dir().path();
    let noted = VoteRecord::new(state_dir).write(&RecordedVote::Unknown);
    noted.with_context(|| format!("could not write to {}", state_dir.display()))
}

fn enables_pause(dynamic: &str) -> bool {
    DynamicConfig::first(dynamic).is_ok_and(|config| config.settings.pause)
}

fn order_of(leader_grant: LeaseGrant, now: Instant) -> FenceOrder {
    let mut lease = LeaseView::default();
    lease.prove(leader_grant, now);
    lease.fence_order(now)
}

/// True if processes of this data directory run, unless it is known that they are a standby's or
/// only archive WAL after the shutdown checkpoint.
fn may_be_writable(server: &Postgres) -> bool {
    if alive(&server.options().data_dir) == Alive::Nothing || only_archives(server.options()) {
        return false;
    }
    !matches!(observe_data_directory(server.options()), DataDirectory::Present(control) if control.standby_signal)
}

fn end(killer: &Killer) -> Result<()> {
    killer.stop_immediate();
    let deadline = pgherd_clock::boottime() + STOP_TIMEOUT;
    while killer.anything_alive() && pgherd_clock::boottime() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    killer.kill_all(KILL_TIMEOUT).map_err(|e| {
        err!(
            "PostgreSQL processes {:?} survived SIGKILL, so pgherd cannot continue safely",
            e.0,
            hint = "check for hung storage, or reset the host"
        )
    })
}
