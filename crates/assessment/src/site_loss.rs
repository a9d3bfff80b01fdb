//! What the loss of a site would do to the cluster, for `GET /summary` and `GET /explain`. The
//! kernel predicts the election. The quorum of the managed store and strict mode are judged here.

use pgherd_api::explain::Explanation;
use pgherd_api::summary::{Answer, Level, SiteLoss, SitesSummary, Verdict};
use pgherd_membership::{MemberState, MemberStatus, StoreStatus};
use pgherd_types::{Cluster, CrossSite, Error, Member, Settings, SyncMode, err};
use std::collections::{BTreeMap, BTreeSet};

/// Where the databases and the voters of the store are.
pub struct Placement<'a> {
    pub cluster: &'a Cluster,
    pub settings: &'a Settings,
    /// `None` with an external DCS.
    pub store: Option<&'a StoreStatus>,
    /// The standbys that are known to be running.
    pub standbys: Vec<&'a Member>,
    /// The election after the loss of the leader's site; `None` if the coordinator did not respond.
    pub election: Option<&'a Explanation>,
}

pub fn leader_site(cluster: &Cluster) -> Option<&str> {
    cluster.leader_member()?.doc.site.as_deref()
}

impl Placement<'_> {
    /// The names of the databases and witnesses in each site.
    pub fn sites(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let databases = self.cluster.members.values();
        let databases = databases.map(|it| (it.doc.site.as_deref(), it.name.as_str()));
        let machines = self.store.iter().flat_map(|store| &store.members);
        let machines = machines.map(|it| (it.site.as_deref(), it.name.as_str()));
        let mut sites: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (site, name) in databases.chain(machines) {
            if let Some(site) = site {
                sites.entry(site).or_default().insert(name);
            }
        }
        sites
    }

    /// `None` with fewer than two sites.
    pub fn summary(&self) -> Option<SitesSummary> {
        let loss = |(name, members): (&str, BTreeSet<&str>)| SiteLoss {
            name: name.to_owned(),
            members: members.into_iter().map(str::to_owned).collect(),
            verdict: self.outcome(name),
        };
        let sites: Vec<_> = self.sites().into_iter().map(loss).collect();
        let names = |answer| {
            let sites = sites.iter().filter(|it| it.verdict.answer == answer);
            sites.map(|it| it.name.as_str()).collect::<Vec<_>>()
        };
        let (fatal, unknown) = (names(Answer::No), names(Answer::Unknown));
        let verdict = if !fatal.is_empty() {
            no(format!(
                "the loss of {} would stop writes",
                fatal.join(" or ")
            ))
        } else if !unknown.is_empty() {
            let text = format!("the effect of losing {} is unknown", unknown.join(" or "));
            Verdict::new(Level::Warning, Answer::Unknown, text)
        } else if self.store.is_some() {
            yes("the cluster survives the loss of any one site")
        } else {
            yes("the cluster survives the loss of any one site, if the DCS does")
        };
        (sites.len() > 1).then_some(SitesSummary { verdict, sites })
    }

    /// Would the cluster accept writes after the loss of this site?
    pub fn outcome(&self, site: &str) -> Verdict {
        if let Some(verdict) = self.store.and_then(|store| lost_quorum(store, site)) {
            return verdict;
        }
        let verdict = match self.cluster.leader_member() {
            None => return unknown("the cluster has no leader"),
            Some(leader) if leader.doc.site.as_deref() == Some(site) => self.failover(site),
            Some(leader) if self.commits_would_wait(leader, None) => no(err!(
                "commits already wait for a standby in strict mode",
                hint = "start one"
            )),
            Some(leader) if self.commits_would_wait(leader, Some(site)) => no(strict_mode_blocks()),
            Some(leader) => yes(format!("{} remains the leader", leader.name)),
        };
        match self.machine_without_site() {
            Some(name) if verdict.answer == Answer::Yes => unknown(err!(
                "{name} has no site, and may be lost too",
                hint = "set site in its configuration file"
            )),
            _ => verdict,
        }
    }

    fn failover(&self, site: &str) -> Verdict {
        if self.settings.pause {
            return no("automatic failover is disabled in maintenance mode");
        }
        let Some(election) = self.election else {
            return unknown("the election could not be predicted");
        };
        let winners = election.next_leader.iter().flatten();
        let winners = winners.filter_map(|name| self.standbys.iter().find(|it| it.name == *name));
        let winners: Vec<&Member> = winners.copied().collect();
        let names: Vec<_> = winners.iter().map(|it| it.name.as_str()).collect();
        let names = names.join(" or ");
        let mode = self.settings.sync_mode();
        if winners.is_empty() {
            no(self.no_successor(site))
        } else if winners
            .iter()
            .all(|it| self.commits_would_wait(it, Some(site)))
        {
            no(strict_mode_blocks().reword(|it| format!("{names} would take over, but {it}")))
        } else if self.cluster.sync.active_in(mode).is_some() {
            yes(format!(
                "{names} would take over, with every synchronous commit"
            ))
        } else {
            yes(format!(
                "{names} would take over, but the latest commits can be lost"
            ))
        }
    }

    fn no_successor(&self, site: &str) -> Error {
        let prefers_remote = matches!(
            self.settings.sync.cross_site,
            CrossSite::RemoteOnly | CrossSite::PreferRemote | CrossSite::Balanced
        );
        if self.survivors(Some(site)).next().is_none() {
            err!(
                "no standby is running in another site",
                hint = "start or add one"
            )
        } else if self.settings.sync_mode() != SyncMode::Off && !prefers_remote {
            err!(
                "no other site is certain to have every commit",
                hint = "run pgherd edit-config -s synchronous_cross_site=prefer_remote"
            )
        } else {
            err!(
                "no standby in another site is eligible for promotion",
                hint = "see pgherd explain"
            )
        }
    }

    fn survivors<'s>(&'s self, site: Option<&'s str>) -> impl Iterator<Item = &'s Member> {
        let standbys = self.standbys.iter().copied();
        standbys.filter(move |it| site.is_none() || it.doc.site.as_deref() != site)
    }

    fn commits_would_wait(&self, primary: &Member, lost_site: Option<&str>) -> bool {
        let sync = &self.settings.sync;
        let may_be_synchronous = |it: &Member| {
            let sites = (primary.doc.site.as_deref(), it.doc.site.as_deref());
            it.name != primary.name
                && it.doc.tags.allows_sync()
                && sync.cross_site.allows(sites.0, sites.1)
        };
        self.settings.is_strict() && !self.survivors(lost_site).any(may_be_synchronous)
    }

    fn machine_without_site(&self) -> Option<&str> {
        let mut databases = self.cluster.members.values();
        let database = databases.find(|it| it.doc.site.is_none());
        let mut voters = self.store.into_iter().flat_map(healthy_voters);
        let voter = voters.find(|it| it.site.is_none());
        let name = database.map(|it| it.name.as_str());
        name.or(voter.map(|it| it.name.as_str()))
    }
}

fn strict_mode_blocks() -> Error {
    err!(
        "commits would wait, because no permitted standby would remain in strict mode",
        hint = "add a standby in another site"
    )
}

fn healthy_voters(store: &StoreStatus) -> impl Iterator<Item = &MemberStatus> {
    let members = store.members.iter();
    members.filter(|it| it.state == MemberState::Voter && it.healthy)
}

fn lost_quorum(store: &StoreStatus, site: &str) -> Option<Verdict> {
    let remaining = healthy_voters(store).filter(|it| it.site.as_deref() != Some(site));
    let (remaining, voters) = (remaining.count(), store.voters());
    let hint = match store.healthy_voters() < voters {
        true => "start the voters that are down",
        false => "no site may have half of the voters, so add a witness at a third site",
    };
    (2 * remaining <= voters).then(|| {
        no(err!(
            "the store would lose its quorum ({remaining} of {voters} voters remain)",
            hint = "{hint}"
        ))
    })
}

fn yes(text: impl Into<Error>) -> Verdict {
    Verdict::new(Level::Ok, Answer::Yes, text)
}

fn no(text: impl Into<Error>) -> Verdict {
    Verdict::new(Level::Warning, Answer::No, text)
}

fn unknown(text: impl Into<Error>) -> Verdict {
    Verdict::new(Level::Warning, Answer::Unknown, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{LeaderKey, MemberDoc, SyncKey, SyncSeen};

    /// The letter of a name is its site. `a1` is the leader, and `w` is a witness without a site.
    fn outcomes(names: &[&str], successor: Option<&str>, settings: &Settings) -> Vec<Verdict> {
        let site = |name: &str| (name != "w").then(|| name[..1].to_owned());
        let member = |name: &&str| {
            let doc = MemberDoc {
                site: site(name),
                ..MemberDoc::default()
            };
            let member = Member {
                name: (*name).into(),
                lease: None,
                doc,
            };
            (member.name.clone(), member)
        };
        let voter = |name: &&str| MemberStatus {
            name: (*name).to_owned(),
            id: None,
            state: MemberState::Voter,
            healthy: true,
            version: None,
            role: None,
            site: site(name),
        };
        let cluster = Cluster {
            leader: Some(LeaderKey {
                name: "a1".into(),
                lease: None,
            }),
            members: names.iter().filter(|it| **it != "w").map(member).collect(),
            sync: SyncSeen::Valid(SyncKey {
                leader: Some("a1".into()),
                ..SyncKey::default()
            }),
            ..Cluster::default()
        };
        let store = StoreStatus {
            members: names.iter().map(voter).collect(),
            ..StoreStatus::default()
        };
        let election = Explanation {
            next_leader: Some(successor.map(Into::into).into_iter().collect()),
            ..Explanation::default()
        };
        let placement = Placement {
            cluster: &cluster,
            settings,
            store: Some(&store),
            standbys: cluster.members.values().skip(1).collect(),
            election: Some(&election),
        };
        let sites = placement.summary().map(|it| it.sites).unwrap_or_default();
        sites.into_iter().map(|it| it.verdict).collect()
    }

    fn answers(verdicts: &[Verdict]) -> Vec<Answer> {
        verdicts.iter().map(|it| it.answer).collect()
    }

    #[test]
    fn the_store_must_keep_its_quorum() {
        use Answer::*;
        let of = |names| outcomes(names, Some("b1"), &Settings::default());
        assert_eq!(answers(&of(&["a1", "a2", "a3"])), []);
        assert_eq!(answers(&of(&["a1", "b1", "c1"])), [Yes; 3]);
        assert_eq!(answers(&of(&["a1", "a2", "b1", "b2"])), [No, No]);
        assert_eq!(answers(&of(&["a1", "b1", "w"])), [Unknown, Unknown]);
        let two_sites = of(&["a1", "a2", "b1"]);
        assert_eq!(answers(&two_sites), [No, Yes]);
        assert!(
            two_sites[0]
                .text
                .to_string()
                .contains("witness at a third site")
        );
    }

    #[test]
    fn a_successor_and_in_strict_mode_a_standby_must_remain() {
        use Answer::*;
        let mut settings = Settings::default();
        settings.sync.mode = SyncMode::On;
        let names = ["a1", "a2", "b1", "b2", "c1"];
        let local_standby = outcomes(&names, None, &settings);
        assert_eq!(answers(&local_standby), [No, Yes, Yes]);
        assert!(local_standby[0].text.to_string().ends_with("prefer_remote"));
        (settings.sync.strict, settings.sync.cross_site) = (true, CrossSite::LocalOnly);
        let of = |successor| answers(&outcomes(&names, Some(successor), &settings));
        assert_eq!((of("b1"), of("c1")), (vec![Yes; 3], vec![No, Yes, Yes]));
    }
}
