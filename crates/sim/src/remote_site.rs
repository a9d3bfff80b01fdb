//! The other site in `remote_site`: a standby cluster that an operator may promote, behind a link
//! that may be cut. Only its role is modeled. `remote` models it as the source of this cluster.

use crate::etcd::next_revision;
use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::remote;
use crate::rng::Rng;
use crate::scenario::Setup;
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::site_record::{
    SiteQuery, SiteRecord, SiteReport, SiteResponse, SiteRole, SiteSample, SiteServer, SiteTerm,
};
use pgherd_types::{Cluster, Instant, Lsn, StandbyCluster, SystemId, Timeline};

/// Any other host in `remote_site` belongs to a standby cluster that was never set up.
const HOST: &str = "second";
/// How long the other site stays promoted after the link is back, beyond `detection_ms`.
const PROMOTED_MS: u64 = 30_000;
/// The time for a query, an operator's statement and a heartbeat.
const REACTION_MS: u64 = 20_000;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum SiteFault {
    /// The sites cannot reach each other.
    LinkCut,
    /// This site loses power, the other one is promoted, and this one boots before the link is back.
    Replaced,
    /// The link is cut, and the other site is promoted on the false statement that this one is down.
    ReplacedWhileRunning,
    /// `standby_cluster` is removed while the source accepts writes.
    PromotedBesideSource,
}

pub const FAULTS: [Fault; 4] = [
    Fault::TwoSites(SiteFault::LinkCut),
    Fault::TwoSites(SiteFault::Replaced),
    Fault::TwoSites(SiteFault::ReplacedWhileRunning),
    Fault::TwoSites(SiteFault::PromotedBesideSource),
];
const ORDINARY: [Fault; 5] = [
    Fault::Reboot,
    Fault::AgentRestart,
    Fault::PostmasterCrash,
    Fault::Switchover,
    Fault::Restart,
];

#[derive(Debug, Default)]
pub struct RemoteSite {
    cut_until: u64,
    /// While it accepts writes: its term, and when an operator demotes it.
    promoted: Option<(SiteTerm, u64)>,
    /// Until when this site may be unaware of a promotion on a false statement.
    unaware_until: u64,
    /// Until when this site may lack a primary because of the other one.
    blocks_until: u64,
}

impl Setup {
    /// In a third of the runs, one ordinary event occurs while the link stays cut to the end.
    pub fn with_two_sites(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x0002_517E);
        let mut setup = Self::focused(seed, &ORDINARY);
        setup.nodes = setup.nodes.max(2);
        setup.settings.rewind.use_pg_rewind = Some(true);
        setup.settings.remote_site = Some(StandbyCluster {
            host: Some(HOST.to_owned()),
            port: 5432,
        });
        let planned = |at, fault, lasts| PlannedFault {
            at,
            fault,
            target: FaultTarget::Leader,
            lasts: Some(lasts),
        };
        let at = rng.range(40_000, 60_000);
        let lasts = rng.range(1000, 60_000);
        let [cut, replaced, replaced_while_running, promoted] = FAULTS;
        for fault in &mut setup.faults {
            fault.at += at;
        }
        let added = match rng.below(6) {
            0 | 1 => {
                setup.faults.clear();
                let event = ORDINARY[rng.below(5) as usize];
                vec![
                    planned(at, cut, u64::from(u32::MAX)),
                    planned(at + 10_000, event, lasts),
                ]
            }
            2 => vec![planned(at, replaced, lasts)],
            3 => vec![
                planned(at, replaced_while_running, lasts),
                planned(at + lasts + 25_000, cut, 20_000),
            ],
            4 => vec![planned(at, Fault::SiteLost, lasts)],
            _ => vec![
                planned(at, Fault::StandbyCluster, 120_000),
                planned(at + lasts, promoted, 0),
            ],
        };
        setup.faults.extend(added);
        setup.faults.sort_by_key(|planned| planned.at);
        setup.heal_at += 400_000;
        setup.end_at += 400_000;
        setup
    }
}

pub fn put_record(cluster: &mut Cluster, record: &SiteRecord) {
    cluster.site = SiteRecord {
        revision: Some(next_revision(cluster)),
        ..record.clone()
    };
}

impl World {
    pub(crate) fn apply_site_fault(&mut self, index: usize, fault: SiteFault, over: u64) -> bool {
        let record = &self.etcd.cluster.site;
        if fault == SiteFault::PromotedBesideSource {
            let has_source = self.remote.data.is_some() && record.source.is_some();
            return has_source && self.change_config(|config| config.lacks_section = true);
        }
        let is_set_up = record.known_hosts.contains_key(HOST);
        let is_complete = (self.nodes.iter()).all(|node| node.up && node.agent.is_some());
        let is_unaware = self.remote_site.promoted.is_some() && record.superseded_by.is_none();
        if !is_set_up || (fault == SiteFault::Replaced && !is_complete) {
            return false;
        }
        let cut_until = match fault {
            SiteFault::Replaced => over + 2 * self.ttl_longest(),
            _ => over,
        };
        let detected_at = cut_until + self.detection_ms();
        if fault == SiteFault::Replaced {
            self.lose_site(index, 0, over);
        }
        let data = self.nodes.iter().filter_map(|node| node.pg.data.as_ref());
        let term = SiteTerm {
            promoted_from: data.map(|it| it.timeline.0).min().unwrap_or(1),
            since: self.clocks(0).wall,
        };
        let site = &mut self.remote_site;
        site.cut_until = site.cut_until.max(cut_until);
        if fault == SiteFault::ReplacedWhileRunning || is_unaware {
            site.unaware_until = detected_at;
        }
        if fault != SiteFault::LinkCut {
            site.promoted = Some((term, detected_at + PROMOTED_MS));
        }
        true
    }

    /// A primary may fail just before it would have seen the other site, and so may its successor.
    fn detection_ms(&self) -> u64 {
        self.ttl_longest() + REACTION_MS
    }

    /// The operator, and S16: at most one site accepts writes.
    pub(crate) fn remote_site_tick(&mut self) {
        let (now, site) = (self.now, &mut self.remote_site);
        site.promoted.take_if(|(_, until)| *until <= now);
        if site.promoted.is_some() || now < site.cut_until {
            site.blocks_until = now + REACTION_MS;
        }
        let is_promoted = site.promoted.is_some();
        let is_exclusive = (is_promoted && now >= site.unaware_until) || self.config.lacks_section;
        if let Some(n) = self.nodes.iter().position(|node| node.pg.writable)
            && is_exclusive
        {
            self.fail(format!(
                "S16: n{} accepts writes, and so does the other site",
                n + 1
            ));
        }
        let mut record = self.etcd.cluster.site.clone();
        if record.superseded_by.is_some() {
            self.trace.count("happened:site superseded");
        } else if record.refusal.is_some() {
            self.trace.count("happened:promotion of the site refused");
        } else {
            return;
        }
        if !is_promoted && !self.remote.wanted && !record.primary_is_down {
            (record.primary_is_down, record.refusal) = (true, None);
            self.etcd
                .write_for_operator(|cluster| put_record(cluster, &record));
            self.etcd_changed();
        }
    }

    /// Whether the other site is a legitimate cause for the lack of a primary.
    pub(crate) fn awaits_other_site(&self) -> bool {
        self.now < self.remote_site.blocks_until
    }

    pub(crate) fn query_sites(&mut self, n: usize, query: &SiteQuery, sent_at: Instant) {
        let system_id = self.nodes[n].pg.data.as_ref().map(|it| it.system);
        let server = |listed: &(String, u16)| SiteServer {
            host: listed.0.clone(),
            listed: listed.clone(),
            response: self.site_response(&listed.0, system_id.unwrap_or(SystemId(0))),
        };
        let report = SiteReport {
            servers: query.servers.iter().map(server).collect(),
            ends_with_shutdown: Some(false),
        };
        let took = match self.now < self.remote_site.cut_until {
            true => self.ms(SiteQuery::STEP_TIMEOUT),
            false => 10,
        };
        let fact = Box::new(Observation::SitesQueried { report, sent_at });
        let inc = self.nodes[n].inc;
        self.push(self.now + took, Ev::Turn { n, inc, fact });
    }

    /// The timeline is always the first, so that it cannot decide which site stops.
    fn site_response(&self, host: &str, system_id: SystemId) -> SiteResponse {
        let term = match host {
            HOST if self.now < self.remote_site.cut_until => {
                return SiteResponse::Unreachable("no response".into());
            }
            HOST => self.remote_site.promoted.map(|(term, _)| term),
            remote::HOST => self.remote.wanted.then(SiteTerm::default),
            _ => return SiteResponse::Closed,
        };
        SiteResponse::Sample(SiteSample {
            system_id,
            cluster_name: host.to_owned(),
            in_recovery: term.is_none(),
            timeline: Timeline(1),
            position: Lsn(0),
            role: Some(term.map_or(SiteRole::StandbyLeader, SiteRole::Primary)),
        })
    }
}
