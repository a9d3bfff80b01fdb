//! Operator requests (switchover, failover, restart, reinitialization and configuration changes),
//! and the failsafe protocol of a primary that has lost the DCS.

use crate::etcd::next_revision;
use crate::network::End;
use crate::node::PeerAccess;
use crate::world::{Ev, World};
use crate::{remote, sync_settings};
use pgherd_kernel::Observation;
use pgherd_types::{
    ConfigKey, Error, FailoverKey, Instant, Lsn, MemberName, NodeRequest, RequestId,
    RestartRequest, Settings, SyncSettings,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A round of failsafe requests in progress.
#[derive(Clone, Debug)]
pub struct FailsafeRound {
    round: u64,
    requested_at: Instant,
    awaited: Vec<MemberName>,
    refused: Vec<(MemberName, Error)>,
}

/// The values that operators have written to the `config` key.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct OperatorsConfig {
    /// Maintenance mode.
    pub pause: bool,
    pub standby_cluster: bool,
    /// `standby_cluster` has been removed, although the source has not been demoted.
    pub lacks_section: bool,
    /// `ttl`, if it has been changed.
    pub ttl_s: Option<u64>,
    /// The configuration of synchronous replication, if it has been changed.
    pub sync: Option<SyncSettings>,
    /// Logical slots were added at run time.
    pub slots: bool,
}

/// Does this text of the `config` key enable maintenance mode?
pub fn is_paused(config: &str) -> bool {
    config.contains("\"pause\":true")
}

impl World {
    /// Writes the `failover` key. With `with_leader`, the request is a switchover.
    pub fn request_failover(&mut self, with_leader: bool) -> bool {
        let Some(leader) = self.etcd.leader() else {
            return false;
        };
        let other =
            (leader + 1 + self.rng.below(self.nodes.len() as u64 - 1) as usize) % self.nodes.len();
        let named = !with_leader || self.rng.permille(500);
        let request = FailoverKey {
            mod_revision: next_revision(&self.etcd.cluster),
            leader: with_leader.then(|| self.nodes[leader].me.name.clone()),
            candidate: named.then(|| self.nodes[other].me.name.clone()),
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        };
        self.etcd
            .write_for_operator(|cluster| cluster.failover = Some(request));
        self.note_manual_failover();
        self.etcd_changed();
        true
    }

    /// Submits a request to node `n`. Returns whether it was accepted.
    pub fn request(&mut self, n: usize, request: NodeRequest) -> bool {
        let local = self.local(n);
        let Some(agent) = self.nodes[n]
            .agent
            .as_ref()
            .filter(|a| a.kernel.validate(&request, local).is_ok())
        else {
            return false;
        };
        let id = RequestId(agent.kernel.view().requests.last_operation + 1);
        let inc = self.nodes[n].inc;
        self.push(
            self.now,
            Ev::Turn {
                n,
                inc,
                fact: Box::new(Observation::NodeRequested { id, request }),
            },
        );
        true
    }

    pub fn request_restart(&mut self, n: usize) -> bool {
        self.request(n, NodeRequest::Restart(RestartRequest::default()))
    }

    pub fn request_waiver(&mut self, n: usize) -> bool {
        let is_accepted = self.request(n, NodeRequest::ContinueWithoutStandby);
        if is_accepted {
            self.checks.guarantee.waived_on = Some(n);
        }
        is_accepted
    }

    pub fn request_reinitialize(&mut self, n: usize) -> bool {
        let from_leader = self.rng.permille(500);
        let force = self.rng.permille(500);
        self.request(n, NodeRequest::Reinitialize { force, from_leader })
    }

    /// Enables or disables maintenance mode in the `config` key.
    pub fn set_pause(&mut self, pause: bool) {
        self.change_config(|config| config.pause = pause);
    }

    /// Rewrites the `config` key, which holds only the modeled fields. Returns whether a value
    /// changed.
    pub fn change_config(&mut self, change: impl FnOnce(&mut OperatorsConfig)) -> bool {
        let before = self.config;
        change(&mut self.config);
        let OperatorsConfig {
            pause,
            ttl_s,
            standby_cluster,
            lacks_section,
            sync,
            slots,
        } = self.config;
        let standby_cluster = standby_cluster && !lacks_section;
        let ttl = ttl_s.map_or_else(String::new, |ttl| format!(",\"ttl\":{ttl}"));
        let sync = sync.map_or_else(String::new, |sync| sync_settings::text(&sync));
        let slots = if slots { ",\"slots\":true" } else { "" };
        self.etcd.write_for_operator(|cluster| {
            let text = format!(
                "{{\"pause\":{pause},\"standby_cluster\":{standby_cluster}{slots}{sync}{ttl}}}"
            );
            cluster.config = Some(ConfigKey {
                mod_revision: next_revision(cluster),
                text,
                valid: true,
            });
        });
        self.etcd_changed();
        self.config != before
    }

    /// The modeled fields of the `config` key, if they differ from the node's settings. They apply
    /// in the same turn in which the key is read.
    pub fn changed_settings(&mut self, n: usize, fact: Option<&Observation>) -> Option<Settings> {
        let agent = self.nodes[n].agent.as_mut()?;
        let kernel = &agent.kernel;
        let cluster = match fact {
            Some(Observation::Cluster { cluster, read_at }) if !kernel.is_outdated(*read_at) => {
                cluster
            }
            _ => kernel.cluster()?,
        };
        let text = &cluster.config.as_ref().filter(|config| config.valid)?.text;
        let has_section = text.contains("\"standby_cluster\":true");
        let was_standby_cluster = kernel.settings().standby_cluster.is_some();
        let is_retained = match cluster.site.revision {
            Some(_) => cluster.site.source.is_some(),
            None => agent.has_retained_source,
        };
        agent.has_retained_source = is_retained;
        let standby_cluster = (has_section || is_retained).then(remote::section);
        if agent.parsed_config.as_ref() == Some(text)
            && standby_cluster.is_some() == was_standby_cluster
        {
            return None;
        }
        agent.parsed_config = Some(text.clone());
        let pause = is_paused(text);
        let standby_section = has_section.then(|| "{}".to_owned());
        let sync = sync_settings::read(text).unwrap_or(self.setup.settings.sync);
        let ttl_s = text
            .split_once("\"ttl\":")
            .and_then(|(_, rest)| rest.trim_end_matches('}').parse().ok());
        let before = kernel.settings();
        let ttl = ttl_s.map_or(before.ttl, Duration::from_secs);
        if before.pause != pause {
            self.trace.count(if pause {
                "happened:pause seen"
            } else {
                "happened:resume seen"
            });
        }
        if before.sync != sync {
            self.trace
                .count("happened:synchronous mode changed at run time");
        }
        let mut slots = before.slots.clone();
        if text.contains("\"slots\":true") {
            slots
                .permanent
                .clone_from(&self.setup.settings.slots.permanent);
        }
        let known = (
            before.pause,
            before.ttl,
            (&before.standby_cluster, &before.standby_section),
            before.sync,
            &before.slots,
        );
        let standby = (&standby_cluster, &standby_section);
        (known != (pause, ttl, standby, sync, &slots)).then(|| Settings {
            pause,
            ttl,
            standby_cluster,
            standby_section,
            sync,
            slots,
            ..before.clone()
        })
    }

    /// Requests a failsafe acknowledgement from every other member.
    pub fn request_failsafe_acks(
        &mut self,
        n: usize,
        round: u64,
        members: &BTreeMap<MemberName, String>,
        positions: BTreeMap<String, Lsn>,
        timeout: Duration,
    ) {
        let (now, inc, requested_at) = (self.now, self.nodes[n].inc, self.local(n));
        let me = self.nodes[n].me.name.clone();
        let others: Vec<MemberName> = members
            .keys()
            .filter(|name| **name != me)
            .cloned()
            .collect();
        let timeout = self.ms(timeout);
        if let Some(agent) = self.nodes[n].agent.as_mut() {
            let (awaited, refused) = (others.clone(), Vec::new());
            agent.failsafe_round = Some(FailsafeRound {
                round,
                requested_at,
                awaited,
                refused,
            });
        }
        let positions = Arc::new(positions);
        for name in others {
            let peer = self.nodes.iter().position(|node| node.me.name == name);
            let delay = peer.and_then(|peer| self.net.request_delay(&mut self.rng, n, peer));
            if let (Some(peer), Some(delay)) = (peer, delay) {
                self.push(
                    now + delay,
                    Ev::FailsafeRequest {
                        n,
                        inc,
                        round,
                        peer,
                        until: now + timeout,
                        slots: positions.clone(),
                    },
                );
            }
        }
        self.push(now + timeout, Ev::FailsafeTimeout { n, inc, round });
    }

    /// Delivers a failsafe request to a member.
    pub fn failsafe_request(
        &mut self,
        n: usize,
        inc: u32,
        round: u64,
        peer: usize,
        until: u64,
        slots: Arc<BTreeMap<String, Lsn>>,
    ) {
        let node = &self.nodes[peer];
        if !node.up || node.agent.is_none() || node.peer_access != PeerAccess::Normal {
            // A misaddressed request is rejected, which has the same effect as no response.
            return;
        }
        if node.paused_until > self.now {
            let at = node.paused_until;
            return self.push(
                at,
                Ev::FailsafeRequest {
                    n,
                    inc,
                    round,
                    peer,
                    until,
                    slots,
                },
            );
        }
        let to = self.nodes[n].me.name.clone();
        let local = self.local(peer);
        let acknowledged = self.nodes[peer].agent.as_ref().is_some_and(|agent| {
            agent.kernel.may_acknowledge_failsafe(local) && !agent.kernel.is_deposed(&to)
        });
        if acknowledged {
            self.turn(
                peer,
                Some(Observation::FailsafeAcknowledged {
                    to,
                    slots: slots.as_ref().clone(),
                }),
            );
        }
        let delay = self
            .net
            .delay(&mut self.rng, End::Node(peer), End::Node(n))
            .filter(|d| self.now + d < until);
        if let Some(delay) = delay {
            self.push(
                self.now + delay,
                Ev::FailsafeResponse {
                    n,
                    inc,
                    round,
                    peer,
                    acknowledged,
                },
            );
        }
    }

    /// Records a member's response to a failsafe request.
    pub fn failsafe_response(&mut self, n: usize, round: u64, peer: usize, acknowledged: bool) {
        let name = self.nodes[peer].me.name.clone();
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        let Some(pending_round) = agent.failsafe_round.as_mut().filter(|a| a.round == round) else {
            return;
        };
        pending_round.awaited.retain(|awaited| *awaited != name);
        if !acknowledged {
            pending_round.refused.push((name, "refused".into()));
        }
        if pending_round.awaited.is_empty() {
            self.finish_failsafe_round(n, round);
        }
    }

    /// Completes the round when all members have responded or the deadline has passed.
    pub fn finish_failsafe_round(&mut self, n: usize, round: u64) {
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        let Some(finished) = agent.failsafe_round.take_if(|a| a.round == round) else {
            return;
        };
        let FailsafeRound {
            round,
            requested_at,
            awaited,
            mut refused,
        } = finished;
        refused.extend(awaited.into_iter().map(|name| (name, "no response".into())));
        self.trace.count(if refused.is_empty() {
            "happened:failsafe acknowledged by all members"
        } else {
            "happened:failsafe acknowledgement missing"
        });
        let positions = Default::default();
        self.turn(
            n,
            Some(Observation::FailsafeAcksReceived {
                round,
                requested_at,
                refused,
                positions,
            }),
        );
    }
}
