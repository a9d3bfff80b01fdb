//! Does a replication connection belong to the member whose name it uses?
//!
//! PostgreSQL recognizes a synchronous standby only by `application_name`, which any WAL receiver
//! can set: a standby cluster built from the same files, or a cloned machine that even holds the
//! member's slot. Its acknowledgements say nothing about the member's data.
//!
//! A member has one WAL receiver. So a connection is the member's if it is the only one with that
//! name, and the member confirms afterwards that it streams from this primary. The result holds as
//! long as the connection remains the only one.
//!
//! An agent that does not respond neither confirms nor denies. The member's PostgreSQL is then
//! queried every second instead, and must have all WAL that the connection has acknowledged. The
//! member key is the weakest evidence, and never overrules the agent or PostgreSQL.
//!
//! A member that is configured to stream from this primary may be unable to tell whether it does:
//! a warm standby shows that only after it has received new WAL. Such a member keeps its place for
//! as long as it has all WAL that the connection has acknowledged.
//!
//! A query that fails while the connection is stalled or catching up indicates a network outage or
//! a saturated link, not another receiver, and such a connection releases no commit.
//!
//! A foreign WAL receiver that connects under a member's name may have acknowledged commits in
//! place of any listed standby. The leader reduces the key to itself, removes the name from the
//! parameter, and requires new proofs from the other standbys.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Backoff, FailureSeries, Instant, Lsn, SyncName, SyncNames};

/// How long a member may take to confirm a connection.
pub const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a member that did not confirm is probed again.
const PROBE_BACKOFF: Backoff = Backoff::from_millis(500, 8000);
/// PostgreSQL is queried too if the agent has not responded by then.
const SERVER_QUERY_DELAY: Duration = Duration::from_millis(500);
/// The first query ends within [`CONFIRMATION_TIMEOUT`].
pub const SERVER_QUERY_TIMEOUT: Duration = Duration::from_millis(1500);
const SERVER_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// A walsender that streams or catches up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connection {
    pub name: SyncName,
    pub pid: u32,
    /// The member has a replication slot, and this walsender does not hold it.
    pub lacks_slot: bool,
    /// A member with this name has been seen, so it can be probed.
    pub is_member: bool,
    /// The position that the receiver has reported as flushed.
    pub acknowledged: Lsn,
    /// The walsender is in state `catchup`.
    pub is_catching_up: bool,
}

/// What the member's agent reports about a connection.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum AgentReport {
    Confirms,
    Denies,
    /// The member is not known to stream, but has all WAL that the connection has acknowledged.
    Inconclusive,
    Unavailable,
    /// It is unreachable, but its member key has shown for a `ttl` that it streams from somewhere.
    PublishesStreaming,
}

/// What the WAL position of the member's PostgreSQL shows about a connection.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum ServerReport {
    /// It has all acknowledged WAL, including some that was written after the connection appeared.
    Receives,
    /// It has all acknowledged WAL, but on an idle primary so does a member that is not connected.
    CaughtUp,
    /// It lacks acknowledged WAL, so another receiver has acknowledged it.
    Behind,
    Unavailable,
}

/// The result of all checks of a connection.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Standing {
    Verified,
    /// The member keeps its place, but is not newly selected.
    Pending,
    /// Neither the agent nor PostgreSQL responds, as if the member were down.
    Unverifiable,
    Foreign,
}

#[derive(Clone, Debug)]
struct Claim {
    connection: Connection,
    /// Another connection has the same name.
    contested: bool,
    since: Instant,
    /// The primary's position at `since`.
    wal_at_connect: Lsn,
    /// The member's position when its PostgreSQL last became reachable. It may have been cloned up to
    /// there.
    wal_at_return: Lsn,
    agent: Option<AgentReport>,
    /// The member may get its WAL from elsewhere, so only its agent can confirm the connection.
    needs_agent: bool,
    /// How often the agent has not confirmed it, and the last time.
    attempts: FailureSeries,
    /// What the connection had acknowledged before the last probe was sent.
    acknowledged_at_probe: Lsn,
    server: Option<ServerReport>,
    /// The last query of the member's PostgreSQL.
    query: Option<ServerQuery>,
    /// Since when the connection has lacked WAL without making progress.
    behind_since: Option<Instant>,
    /// When that had last lasted too long for WAL in transit, or the connection was catching up.
    stalled_at: Option<Instant>,
}

#[derive(Copy, Clone, Debug)]
struct ServerQuery {
    sent_at: Instant,
    /// What the connection had acknowledged before the query was sent.
    acknowledged: Lsn,
    is_pending: bool,
}

/// The connections of this primary, by name.
#[derive(Clone, Debug, Default)]
pub struct Identities {
    claims: BTreeMap<SyncName, Claim>,
    /// These connections were verified as of the last observation.
    verified: BTreeMap<SyncName, u32>,
    excluded: SyncNames,
    foreign: SyncNames,
}

impl Identities {
    /// Records one observation of the primary; `listed` is `synchronous_standby_names`, and
    /// `position` the end of its WAL. Returns true if an unconfirmed receiver may have acknowledged
    /// commits and has disconnected.
    pub fn observe(
        &mut self,
        connections: Vec<Connection>,
        listed: &SyncNames,
        position: Lsn,
        at: Instant,
    ) -> bool {
        let mut before = core::mem::take(&mut self.claims);
        let is_shared =
            |name: &SyncName| connections.iter().filter(|it| it.name == *name).count() > 1;
        for connection in &connections {
            let contested = is_shared(&connection.name);
            let is_same = |claim: &Claim| {
                claim.connection.pid == connection.pid && !claim.contested && !contested
            };
            let known = before.get(&connection.name).is_some_and(is_same);
            let claim = match known.then(|| before.remove(&connection.name)).flatten() {
                Some(claim) => claim.observed(connection, position, at),
                None => Claim {
                    connection: connection.clone(),
                    contested,
                    since: at,
                    wal_at_connect: position,
                    wal_at_return: Lsn::default(),
                    agent: None,
                    needs_agent: false,
                    attempts: FailureSeries::default(),
                    acknowledged_at_probe: connection.acknowledged,
                    server: None,
                    query: None,
                    behind_since: None,
                    stalled_at: None,
                },
            };
            self.claims.insert(connection.name.clone(), claim);
        }
        // A name stays excluded until PostgreSQL no longer waits for it, even if the receiver has
        // gone.
        self.excluded.retain(|name| listed.contains(name));
        self.verified.clear();
        self.foreign.clear();
        for (name, claim) in &self.claims {
            let standing = claim.standing(at);
            let matters = claim.connection.is_member || listed.contains(name);
            if standing == Standing::Verified {
                self.verified.insert(name.clone(), claim.connection.pid);
            } else if standing != Standing::Pending && matters {
                self.excluded.insert(name.clone());
                self.foreign
                    .extend((standing == Standing::Foreign).then(|| name.clone()));
            }
        }
        before
            .iter()
            .any(|(name, claim)| !claim.is_confirmed() && listed.contains(name))
    }

    /// Is this walsender known to serve the member?
    pub fn is_verified(&self, name: &SyncName, pid: u32) -> bool {
        self.verified.get(name) == Some(&pid)
    }

    /// Has the member received all WAL that existed when its connection appeared?
    pub fn has_caught_up(&self, name: &SyncName) -> bool {
        let claim = self.claims.get(name);
        self.verified.contains_key(name)
            && claim.is_some_and(|it| it.connection.acknowledged >= it.wal_at_connect)
    }

    /// Names that another WAL receiver may use, or may have used while PostgreSQL was waiting for
    /// them.
    pub fn excluded(&self) -> &SyncNames {
        &self.excluded
    }

    /// The excluded names for which there is evidence of another WAL receiver.
    pub fn foreign(&self) -> &SyncNames {
        &self.foreign
    }

    fn open_claims(&self) -> impl Iterator<Item = (&SyncName, &Claim)> {
        self.claims.iter().filter(|(_, claim)| {
            claim.connection.is_member && !claim.is_confirmed() && !claim.contested
        })
    }

    /// The members that have to confirm a connection, and when to probe each.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (&SyncName, Instant)> {
        self.open_claims().map(|(name, claim)| {
            let retry_at = claim.attempts.retry_at(PROBE_BACKOFF);
            (name, retry_at.unwrap_or(claim.since))
        })
    }

    /// The members whose PostgreSQL is queried because their agent is unavailable, and when.
    pub fn server_queries(&self) -> impl Iterator<Item = (&SyncName, Instant)> {
        let claims = self.open_claims().filter(|(_, claim)| !claim.is_refuted());
        claims.map(|(name, claim)| {
            let at = match claim.query {
                // The driver times out the query, but may report that late.
                Some(query) if query.is_pending => query.sent_at + 2 * SERVER_QUERY_TIMEOUT,
                Some(query) => query.sent_at + SERVER_QUERY_INTERVAL,
                None if claim.agent.is_some() => claim.since,
                None => claim.since + SERVER_QUERY_DELAY,
            };
            (name, at)
        })
    }

    /// When the connection with this name was first observed.
    pub fn connected_since(&self, name: &SyncName) -> Option<Instant> {
        self.claims.get(name).map(|claim| claim.since)
    }

    /// Records that the member's agent is about to be probed.
    pub fn probe_sent(&mut self, name: &SyncName) {
        if let Some(claim) = self.claims.get_mut(name) {
            claim.acknowledged_at_probe = claim.connection.acknowledged;
        }
    }

    /// The position that the member must report to the last probe, if the connection is its own.
    pub fn acknowledged_at_probe(&self, name: &SyncName) -> Option<Lsn> {
        Some(self.claims.get(name)?.acknowledged_at_probe)
    }

    /// The result of a probe that was sent at `probed_at`. It takes effect with the next
    /// observation, which shows whether the member had connected in addition to a foreign receiver.
    pub fn probed(
        &mut self,
        name: &SyncName,
        report: AgentReport,
        probed_at: Instant,
        now: Instant,
    ) {
        let claim = self.claims.get_mut(name);
        let Some(claim) = claim.filter(|claim| claim.since <= probed_at && !claim.is_confirmed())
        else {
            return;
        };
        // An inconclusive report is valid only until the next commit, so it causes no backoff.
        if report == AgentReport::Inconclusive {
            claim.attempts.clear();
        }
        claim.attempts.record(now);
        claim.needs_agent |= matches!(report, AgentReport::Denies | AgentReport::Inconclusive);
        claim.agent = Some(report);
    }

    /// The name may now belong to a copy of the machine that has the connection, so it is verified
    /// again. An unconfirmed claim must stay, so that its disconnection is still reported.
    pub fn member_moved(&mut self, name: &SyncName) {
        self.verified.remove(name);
        if self.claims.get(name).is_some_and(Claim::is_confirmed) {
            self.claims.remove(name);
        } else if let Some(claim) = self.claims.get_mut(name).filter(|it| !it.is_refuted()) {
            (claim.agent, claim.server, claim.query) = (None, None, None);
            claim.attempts.clear();
        }
    }

    /// The member's tags direct it to the archive or to another standby.
    pub fn has_other_source(&mut self, name: &SyncName) {
        if let Some(claim) = self.claims.get_mut(name) {
            claim.needs_agent = true;
        }
    }

    /// Records that the member's PostgreSQL is about to be queried.
    pub fn server_query_sent(&mut self, name: &SyncName, now: Instant) {
        if let Some(claim) = self.claims.get_mut(name) {
            claim.query = Some(ServerQuery {
                sent_at: now,
                acknowledged: claim.connection.acknowledged,
                is_pending: true,
            });
        }
    }

    /// The result of the query that was sent at `sent_at`: the member's position on this primary's
    /// timeline, if known. Like that of a probe, it takes effect with the next observation.
    pub fn server_queried(&mut self, name: &SyncName, position: Option<Lsn>, sent_at: Instant) {
        let Some(claim) = self.claims.get_mut(name) else {
            return;
        };
        let Some(query) = claim.query.as_mut().filter(|it| it.sent_at == sent_at) else {
            return;
        };
        query.is_pending = false;
        if claim.server == Some(ServerReport::Unavailable) {
            claim.wal_at_return = position.unwrap_or_default();
        }
        let known_wal = claim.wal_at_connect.max(claim.wal_at_return);
        claim.server = Some(match position {
            None if claim.stalled_at >= Some(sent_at.minus(SERVER_QUERY_INTERVAL)) => return,
            None => ServerReport::Unavailable,
            Some(position) if position < query.acknowledged => ServerReport::Behind,
            Some(position) if position > known_wal => ServerReport::Receives,
            Some(_) => ServerReport::CaughtUp,
        });
    }
}

impl Claim {
    fn observed(self, connection: &Connection, position: Lsn, at: Instant) -> Self {
        let acknowledged = connection.acknowledged;
        let since = self
            .behind_since
            .filter(|_| acknowledged == self.connection.acknowledged);
        let is_stalled = connection.is_catching_up
            || since.is_some_and(|since| at >= since + SERVER_QUERY_DELAY);
        Self {
            connection: connection.clone(),
            behind_since: (acknowledged < position).then(|| since.unwrap_or(at)),
            stalled_at: is_stalled.then_some(at).or(self.stalled_at),
            server: self
                .server
                .filter(|it| !is_stalled || *it != ServerReport::Unavailable),
            ..self
        }
    }

    fn is_confirmed(&self) -> bool {
        self.agent == Some(AgentReport::Confirms)
    }

    fn is_refuted(&self) -> bool {
        self.agent == Some(AgentReport::Denies) || self.server == Some(ServerReport::Behind)
    }

    fn standing(&self, at: Instant) -> Standing {
        // Slots and walsenders are not read atomically, so the slot is ignored for a new
        // connection.
        let is_new = self.agent.is_none() && self.server.is_none();
        let is_overdue = at >= self.since + CONFIRMATION_TIMEOUT;
        let awaits_agent = self.connection.is_member && self.agent.is_none();
        match self.server {
            _ if self.contested || (self.connection.lacks_slot && !is_new) => Standing::Foreign,
            _ if self.is_confirmed() => Standing::Verified,
            _ if self.is_refuted() => Standing::Foreign,
            _ if self.agent == Some(AgentReport::Inconclusive) => Standing::Pending,
            Some(ServerReport::Receives) if !self.needs_agent => Standing::Verified,
            _ if self.agent == Some(AgentReport::PublishesStreaming) && !self.needs_agent => {
                Standing::Verified
            }
            Some(ServerReport::Unavailable) if !awaits_agent => Standing::Unverifiable,
            // No address of the member's PostgreSQL is known.
            None if is_overdue && self.query.is_none() && !awaits_agent => Standing::Unverifiable,
            _ => Standing::Pending,
        }
    }
}
