//! Adds the virtual IP addresses that the decision kernel assigns to this node, and removes them on
//! time. It runs in its own thread because the fence must not wait for the network.
//!
//! The leader's address must be gone before another member can acquire the leader lock. Three
//! mechanisms remove it, all within the safety margin before the lease expires:
//!
//! 1. This thread, 0.1 s after the fence deadline. The delay lets PostgreSQL close its client
//!    connections.
//! 2. The guard process, at the same time, if the agent is dead or frozen. It reads the addresses
//!    from the file `virtual-ip` in the state directory.
//! 3. Linux, within 1 s of the deadline, because the address has a lifetime (`valid_lft`) that is
//!    extended with the lease. This works even if every pgherd process is killed. It is the last
//!    resort because it has a resolution of one second and its clock stops while the machine is
//!    suspended. The agent and the guard use the boot-time clock and remove the address immediately
//!    after a resume.
//!
//! The replica address, which may be held as long as the member key exists, and the address of a
//! standby leader, which has no fence, use only 1 and 3. In maintenance mode the primary is not
//! fenced and the address has no lifetime; if the agent exits, the guard process removes the address
//! when PostgreSQL stops. The agent releases the leader lock only after the address has been
//! removed.
//!
//! A new leader adds the address as soon as PostgreSQL accepts writes: it waits for the startup
//! process to exit and reads the control file. Callbacks, poolers and the member key learn of the
//! promotion at the same time. Reconfiguration, the next health check and other DCS writes follow.
//!
//! After an early failover two members can hold the address. The old primary cannot acknowledge
//! synchronous commits, and drops the address once it can reach neither the DCS nor its synchronous
//! standbys. If its agent is frozen, it keeps the address until its lease expires, so the new
//! leader announces the address every second for one `ttl`.
//!
//! The agent receives `CAP_NET_ADMIN` and `CAP_NET_RAW` from systemd and passes them only to the
//! guard process. Otherwise a PostgreSQL superuser could reconfigure the host's network.

mod problems;

use crate::conditions::host::STATE_FILE_UNWRITABLE;
use crate::shared::Shared;
use actix::prelude::Recipient;
use parking_lot::Mutex;
use pgherd_clock::Alarm;
use pgherd_messages::coordinator::VirtualIpsChanged;
use pgherd_types::{
    AddressClaim, AddressClaims, AddressRole, Instant, VirtualIp, err, log_error, log_warning,
};
use pgherd_virtual_ip::ADDRESS_REMOVAL_DELAY;
use problems::{Action, Failure};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Linux counts address lifetimes in whole seconds. With this rounding the address expires at most
/// 0.7 s after the fence deadline and at most 0.3 s before it.
const LIFETIME_ROUNDING: Duration = Duration::from_millis(700);
const ADDRESS_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks for an address that another process added and this node must not hold.
const FOREIGN_ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks that a held address is still present. Reconfiguring the interface
/// removes it.
const OWN_ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between checks that an address could be added. They cause no wakeup.
const OBSTACLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Announcement interval while the previous holder may still have the address.
const EARLY_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Announcement interval afterwards. A network switch that has just booted may have missed the
/// earlier announcements.
const LATE_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Copy, Clone, PartialEq, Eq)]
struct Desired {
    claims: AddressClaims,
    /// The previous holder's lease expires within this time.
    ttl: Duration,
}

/// The coordinator's handle. It does nothing if no addresses are configured.
#[derive(Clone, Default)]
pub struct AddressHandle(Option<Thread>);

#[derive(Clone)]
struct Thread {
    desired: Arc<Shared<Desired>>,
    applied: watch::Receiver<AddressClaims>,
    listener: SharedListener,
}

type SharedListener = Arc<Mutex<Option<Recipient<VirtualIpsChanged>>>>;

impl AddressHandle {
    pub fn order(&self, claims: AddressClaims, ttl: Duration) {
        if let Some(thread) = &self.0 {
            thread.desired.set(Desired { claims, ttl });
        }
    }

    /// Waits until the leader's addresses have been removed as ordered. Returns false on timeout.
    pub fn when_removed(&self, timeout: Duration) -> impl Future<Output = bool> + use<> {
        let applied = self.0.as_ref().map(|thread| thread.applied.clone());
        async move {
            let Some(mut applied) = applied else {
                return true;
            };
            let removed = applied.wait_for(|claims| claims.primary == AddressClaim::Absent);
            matches!(tokio::time::timeout(timeout, removed).await, Ok(Ok(_)))
        }
    }

    /// Reports the addresses that this node holds to `to`, now and after every change.
    pub fn report_to(&self, to: Recipient<VirtualIpsChanged>) {
        if let Some(thread) = &self.0 {
            *thread.listener.lock() = Some(to);
            thread.desired.waker.wake();
        }
    }
}

/// Starts the thread. First removes leader addresses left by a previous agent, unless
/// `may_remain_primary` is set. Addresses that are no longer configured are always removed. Fails
/// only if the thread cannot be started.
pub fn start(
    addresses: Vec<VirtualIp>,
    state_dir: &Path,
    may_remain_primary: bool,
) -> std::io::Result<AddressHandle> {
    let now = pgherd_clock::boottime();
    for former in no_longer_configured(pgherd_virtual_ip::read(state_dir), &addresses) {
        let mut former = Address::new(former);
        former.reconcile(AddressClaim::Absent, Duration::ZERO, now);
        if let Some(Failure { cause, .. }) = &former.failure {
            log_error!(
                "could not remove the former virtual IP address {}: {cause}",
                former.place(),
                hint = "remove it with \"ip address delete\""
            );
        }
    }
    if let Err(e) = pgherd_virtual_ip::write(state_dir, &addresses) {
        let text = err!(
            "could not record the virtual IP addresses in {}: {e}; the guard process will not \
             remove them",
            state_dir.display(),
            hint = "check disk space and permissions, then restart pgherd"
        );
        STATE_FILE_UNWRITABLE.set_for("addresses", Some(text));
    }
    if addresses.is_empty() {
        return Ok(AddressHandle::default());
    }
    for ip in &addresses {
        // Adding or removing the address repeats this, and reports a failure.
        let _ = pgherd_virtual_ip::protect_own_addresses(ip);
    }
    let mut addresses: Vec<_> = addresses.into_iter().map(Address::new).collect();
    let is_leaders = |address: &&mut Address| address.ip.role == AddressRole::Primary;
    for address in addresses
        .iter_mut()
        .filter(|_| !may_remain_primary)
        .filter(is_leaders)
    {
        address.reconcile(AddressClaim::Absent, Duration::ZERO, now);
    }
    let (desired, alarm) = Shared::new(Desired {
        claims: AddressClaims::default(),
        ttl: Duration::ZERO,
    })?;
    let (done, applied) = watch::channel(AddressClaims::default());
    let listener = SharedListener::default();
    let mut keeper = Keeper {
        desired: desired.clone(),
        alarm,
        addresses,
        done,
        listener: listener.clone(),
        reported: None,
    };
    std::thread::Builder::new()
        .name("virtual-ip".to_owned())
        .stack_size(256 << 10)
        .spawn(move || keeper.keep())?;
    Ok(AddressHandle(Some(Thread {
        desired,
        applied,
        listener,
    })))
}

fn no_longer_configured(
    before: Vec<VirtualIp>,
    now: &[VirtualIp],
) -> impl Iterator<Item = VirtualIp> {
    let place = |ip: &VirtualIp| (ip.address, ip.interface.clone());
    let places: Vec<_> = now.iter().map(place).collect();
    before
        .into_iter()
        .filter(move |ip| !places.contains(&place(ip)))
}

struct Keeper {
    desired: Arc<Shared<Desired>>,
    alarm: Alarm,
    addresses: Vec<Address>,
    done: watch::Sender<AddressClaims>,
    listener: SharedListener,
    reported: Option<Vec<IpAddr>>,
}

impl Keeper {
    fn keep(&mut self) {
        loop {
            let Desired { claims, ttl } = self.desired.get();
            let now = pgherd_clock::boottime();
            let reconcile =
                |address: &mut Address| address.reconcile(claims.of(address.ip.role), ttl, now);
            let reconcile_at = self.addresses.iter_mut().filter_map(reconcile).min();
            if self
                .addresses
                .iter()
                .all(|address| address.satisfies(claims))
            {
                self.done.send_replace(claims);
            }
            let report_again_at = (!self.report()).then(|| now + ADDRESS_RETRY_INTERVAL);
            // Announce last: Linux takes longer to send an announcement than to change an address.
            let announce = |address: &mut Address| address.announce_if_due(now);
            let announce_again_at = self.addresses.iter_mut().filter_map(announce).min();
            self.addresses
                .iter_mut()
                .for_each(|it| it.publish_problem(now));
            let others = announce_again_at.into_iter().chain(report_again_at);
            let until = reconcile_at.into_iter().chain(others).min();
            if let Err(e) = self.alarm.wait(until) {
                log_error!(
                    "the virtual IP timer failed: {e}; retrying",
                    hint = "check the open files limit"
                );
                std::thread::sleep(ADDRESS_RETRY_INTERVAL);
            }
        }
    }

    /// Returns false if the coordinator's mailbox rejected the message.
    fn report(&mut self) -> bool {
        let held = self.addresses.iter().filter(|address| address.held);
        let has: Vec<IpAddr> = held.map(|address| address.ip.address).collect();
        if self.reported.as_ref() == Some(&has) {
            return true;
        }
        let to = self.listener.lock();
        let Some(to) = &*to else { return true };
        let taken = crate::mailbox::try_send(to, VirtualIpsChanged(has.clone()));
        if taken {
            self.reported = Some(has);
        }
        taken
    }
}

/// The next action for an address.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Step {
    Nothing,
    /// Add it if it is missing. Linux removes it after the lifetime.
    Keep {
        lifetime: Option<Duration>,
        until: Option<Instant>,
    },
    /// The fence deadline has passed and PostgreSQL is disconnecting its clients. Remove the
    /// address at `at`.
    RemoveAt {
        at: Instant,
    },
    Remove,
}

fn step(claim: AddressClaim, now: Instant) -> Step {
    match claim {
        AddressClaim::Unchanged | AddressClaim::Kept { .. } => Step::Nothing,
        AddressClaim::Held { until: None } => Step::Keep {
            lifetime: None,
            until: None,
        },
        AddressClaim::Held { until: Some(until) } if now < until => Step::Keep {
            lifetime: Some(now.until(until + LIFETIME_ROUNDING)),
            until: Some(until),
        },
        AddressClaim::Held { until: Some(until) } if now < until + ADDRESS_REMOVAL_DELAY => {
            Step::RemoveAt {
                at: until + ADDRESS_REMOVAL_DELAY,
            }
        }
        AddressClaim::Held { .. } | AddressClaim::Absent => Step::Remove,
    }
}

struct Address {
    ip: VirtualIp,
    /// Whether this node holds the address, as last observed.
    held: bool,
    /// The last claim applied.
    done: Option<AddressClaim>,
    check_at: Instant,
    announce_at: Option<Instant>,
    /// The time by which the previous holder's lease has expired.
    announce_until: Instant,
    failure: Option<Failure>,
    /// When the conditions were last updated, and the action that had failed then.
    published: Option<(Instant, Option<Action>)>,
}

impl Address {
    fn new(ip: VirtualIp) -> Self {
        Self {
            ip,
            held: false,
            done: None,
            check_at: Instant::default(),
            announce_at: None,
            announce_until: Instant::default(),
            failure: None,
            published: None,
        }
    }

    /// False if the address must be absent but is still held.
    fn satisfies(&self, claims: AddressClaims) -> bool {
        claims.of(self.ip.role) != AddressClaim::Absent || !self.held
    }

    /// Applies the claim. Returns when the next call is due.
    fn reconcile(&mut self, claim: AddressClaim, ttl: Duration, now: Instant) -> Option<Instant> {
        let claim = self.effective_claim(claim, now);
        let is_due = self.done != Some(claim) || now >= self.check_at;
        match step(claim, now) {
            Step::Nothing => None,
            Step::RemoveAt { at } => Some(at),
            Step::Keep { lifetime, until } => {
                if is_due {
                    self.add(claim, lifetime, ttl, now);
                }
                until.into_iter().chain([self.check_at]).min()
            }
            Step::Remove => {
                self.announce_at = None;
                // The claim is unchanged when it expires, so `is_due` alone is not enough.
                if is_due || self.held {
                    self.remove(claim, now);
                }
                Some(self.check_at)
            }
        }
    }

    /// Adjusts the claim to the local state. `Kept` applies only to an address that is present. An
    /// address whose deadline has just passed stays briefly, even if leadership is known to be
    /// lost, so that PostgreSQL can close its client connections.
    fn effective_claim(&self, claim: AddressClaim, now: Instant) -> AddressClaim {
        let is_ending = |done: &AddressClaim| match done {
            AddressClaim::Held { until: Some(until) } => {
                *until <= now && now < *until + ADDRESS_REMOVAL_DELAY
            }
            _ => false,
        };
        match claim {
            AddressClaim::Kept { until } if self.held || self.is_on_interface() => {
                AddressClaim::Held { until: Some(until) }
            }
            AddressClaim::Absent if self.held => self.done.filter(is_ending).unwrap_or(claim),
            _ => claim,
        }
    }

    fn is_on_interface(&self) -> bool {
        pgherd_virtual_ip::is_present(&self.ip)
    }

    fn add(
        &mut self,
        claim: AddressClaim,
        lifetime: Option<Duration>,
        ttl: Duration,
        now: Instant,
    ) {
        if self.held && self.done == Some(claim) && pgherd_virtual_ip::is_intact(&self.ip) {
            self.failure.take_if(|it| it.action != Action::Announce);
            self.check_at = now + OWN_ADDRESS_CHECK_INTERVAL;
            return;
        }
        if self.belongs_to_server(now) {
            return self.fail(Action::Add, "it belongs to this host");
        }
        let was_present = self.is_on_interface();
        if let Err(e) = pgherd_virtual_ip::add(&self.ip, lifetime) {
            self.check_at = now + ADDRESS_RETRY_INTERVAL;
            // An interface that does not exist has no addresses.
            self.held &= e.kind() != ErrorKind::NotFound;
            return self.fail(Action::Add, e);
        }
        if !self.held || !was_present {
            log::info!("added the virtual IP address {}", self.place());
            (self.announce_at, self.announce_until) = (Some(now), now + ttl);
        }
        self.held = true;
        self.failure.take_if(|it| it.action != Action::Announce);
        (self.done, self.check_at) = (Some(claim), now + OWN_ADDRESS_CHECK_INTERVAL);
    }

    fn remove(&mut self, claim: AddressClaim, now: Instant) {
        self.failure = None;
        if self.belongs_to_server(now) {
            return;
        }
        match pgherd_virtual_ip::remove(&self.ip) {
            Ok(_) if self.held => log::info!("removed the virtual IP address {}", self.place()),
            Ok(true) => log_warning!(
                "removed the virtual IP address {}, which this node must not hold; a previous \
                 agent or another process added it",
                self.place(),
                hint = "stop other tools that manage the address"
            ),
            Ok(false) => {}
            // An interface that does not exist has no addresses.
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            Err(e) => {
                self.check_at = now + ADDRESS_RETRY_INTERVAL;
                return self.fail(Action::Remove, e);
            }
        }
        self.held = false;
        (self.done, self.check_at) = (Some(claim), now + FOREIGN_ADDRESS_CHECK_INTERVAL);
    }

    /// Replacing or removing an interface's only address would make the host unreachable. Postpones
    /// the next check.
    fn belongs_to_server(&mut self, now: Instant) -> bool {
        if self.held || !pgherd_virtual_ip::is_servers_only_address(&self.ip) {
            return false;
        }
        self.check_at = now + FOREIGN_ADDRESS_CHECK_INTERVAL;
        true
    }

    /// Returns when the next announcement is due.
    fn announce_if_due(&mut self, now: Instant) -> Option<Instant> {
        if self.announce_at? <= now {
            self.announce(now);
        }
        self.announce_at
    }

    fn announce(&mut self, now: Instant) {
        let may_have_rival = now < self.announce_until;
        let pause = if may_have_rival {
            EARLY_ANNOUNCE_INTERVAL
        } else {
            LATE_ANNOUNCE_INTERVAL
        };
        self.announce_at = Some(now + pause);
        self.failure.take_if(|it| it.action == Action::Announce);
        // A failure to add the address takes precedence.
        if let (Err(e), None) = (pgherd_virtual_ip::announce(&self.ip), &self.failure) {
            self.fail(Action::Announce, e);
        }
    }

    fn fail(&mut self, action: Action, cause: impl ToString) {
        let cause = cause.to_string();
        self.failure = Some(Failure {
            action,
            cause: cause.into(),
        });
    }

    fn publish_problem(&mut self, now: Instant) {
        let failed = self.failure.as_ref().map(|it| it.action);
        let is_current = |(at, action)| action == failed && now.since(at) < OBSTACLE_CHECK_INTERVAL;
        if !self.published.is_some_and(is_current) {
            self.published = Some((now, failed));
            problems::publish(&self.ip, self.failure.as_ref());
        }
    }

    fn place(&self) -> String {
        format!("{} on {}", self.ip, self.ip.interface)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_millis(ms)
    }

    #[test]
    fn an_address_is_removed_shortly_after_the_fence_deadline() {
        let held = AddressClaim::Held {
            until: Some(at(27_000)),
        };
        let keep = |lifetime_ms| Step::Keep {
            lifetime: Some(Duration::from_millis(lifetime_ms)),
            until: Some(at(27_000)),
        };
        assert_eq!(step(held, at(0)), keep(27_700));
        assert_eq!(step(held, at(26_999)), keep(701));
        let ends = Step::RemoveAt { at: at(27_100) };
        assert_eq!(step(held, at(27_000)), ends);
        assert_eq!(step(held, at(27_100)), Step::Remove);
        assert_eq!(step(AddressClaim::Absent, at(0)), Step::Remove);
    }

    #[test]
    fn an_address_has_no_lifetime_in_maintenance_mode() {
        let unlimited = AddressClaim::Held { until: None };
        let keep = Step::Keep {
            lifetime: None,
            until: None,
        };
        assert_eq!(step(unlimited, at(5)), keep);
        assert_eq!(step(AddressClaim::Unchanged, at(5)), Step::Nothing);
    }

    /// An address on an interface that does not exist.
    fn address() -> Address {
        Address::new(VirtualIp {
            address: "192.0.2.10".parse().unwrap(),
            prefix_len: 32,
            interface: "pgherd-none".into(),
            role: AddressRole::Primary,
        })
    }

    #[test]
    fn removal_is_delayed_at_the_deadline_even_if_leadership_is_lost() {
        let ttl = Duration::from_secs(30);
        let held = || {
            let done = AddressClaim::Held {
                until: Some(at(27_000)),
            };
            Address {
                held: true,
                done: Some(done),
                ..address()
            }
        };
        let mut ends = held();
        let again = ends.reconcile(AddressClaim::Absent, ttl, at(27_001));
        assert_eq!((again, ends.held), (Some(at(27_100)), true));
        ends.reconcile(AddressClaim::Absent, ttl, at(27_100));
        assert!(!ends.held);
        let mut replaced = held();
        replaced.reconcile(AddressClaim::Absent, ttl, at(5_000));
        assert!(!replaced.held, "another member is already the leader");
    }

    #[test]
    fn a_kept_address_is_not_added() {
        let ttl = Duration::from_secs(30);
        let kept = AddressClaim::Kept { until: at(27_000) };
        let mut absent = address();
        assert_eq!(absent.reconcile(kept, ttl, at(1_000)), None);
        assert!(absent.failure.is_none(), "nothing was tried");
        let mut held = Address {
            held: true,
            ..address()
        };
        held.reconcile(kept, ttl, at(1_000));
        assert!(
            held.failure.is_some(),
            "extending the lifetime was attempted"
        );
    }

    #[test]
    fn a_new_holder_announces_every_second_until_the_old_lease_expires() {
        let mut new = Address {
            announce_until: at(8_000),
            ..address()
        };
        let mut announced_again_after = |ms| {
            new.announce(at(ms));
            new.announce_at.unwrap().since(at(ms)).as_secs()
        };
        let pauses = [0, 1_000, 7_999, 8_999, 18_999].map(&mut announced_again_after);
        assert_eq!(pauses, [1, 1, 1, 10, 10]);
    }

    #[test]
    fn addresses_that_are_no_longer_configured_are_found() {
        let ip = address().ip;
        let elsewhere = VirtualIp {
            interface: "pgherd-old".into(),
            ..ip.clone()
        };
        let with_prefix = VirtualIp {
            prefix_len: 24,
            ..ip.clone()
        };
        let before = vec![ip, elsewhere.clone()];
        let gone: Vec<_> = no_longer_configured(before, &[with_prefix]).collect();
        assert_eq!(gone, [elsewhere]);
    }

    #[test]
    fn an_interface_that_is_missing_is_an_error_and_nothing_is_held() {
        let mut address = address();
        let held = AddressClaim::Held {
            until: Some(at(27_000)),
        };
        let again = address.reconcile(held, Duration::from_secs(30), at(1_000));
        assert_eq!((again, address.held), (Some(at(2_000)), false));
        assert!(address.failure.is_some());
        let again = address.reconcile(AddressClaim::Absent, Duration::from_secs(30), at(1_500));
        assert_eq!((again, address.held), (Some(at(11_500)), false));
    }
}
