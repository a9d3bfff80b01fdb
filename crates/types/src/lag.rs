//! Replication lag, from positions of the same moment.
//!
//! Members publish their positions once per `loop_wait`, each at another time. The difference
//! between two published positions is therefore mostly the WAL that was written in between.
//! Instead, every member publishes the lag of its standbys, from one query of `pg_stat_replication`.

use crate::{Cluster, Lsn, MemberName, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How far a position of a standby is behind.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lag {
    pub bytes: u64,
    /// Zero if `bytes` is zero.
    pub ms: u64,
    /// When `ms` was measured, if neither server has advanced since. The lag in time then grows
    /// without another write to the DCS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_at: Option<WallTime>,
}

impl Lag {
    /// One WAL segment. Lag below this is normal under load, whatever `maximum_lag_on_failover` is.
    pub const NORMAL_BYTES_MAX: u64 = 16 << 20;

    /// The lag in milliseconds at this time.
    pub fn ms_at(&self, now: WallTime) -> u64 {
        let stalled_ms = self.stalled_at.map_or(0, |at| now.0.saturating_sub(at.0));
        self.ms
            .saturating_add(u64::try_from(stalled_ms).unwrap_or(0))
    }

    /// The lag of a cascading standby whose upstream has this receive lag.
    fn behind(self, upstream: Self) -> Self {
        let stalls = self.stalled_at.into_iter().chain(upstream.stalled_at);
        Self {
            bytes: self.bytes.saturating_add(upstream.bytes),
            ms: self.ms.saturating_add(upstream.ms),
            stalled_at: stalls.min(),
        }
    }
}

/// The lag of a streaming standby.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StandbyLag {
    pub receive: Lag,
    pub replay: Lag,
}

impl Cluster {
    /// The leader's last published WAL position. A standby leader that accepts no sessions publishes
    /// it only in its member key.
    pub fn leader_position(&self) -> Lsn {
        let received = self.leader_member().and_then(|it| it.doc.receive_lsn);
        self.status.optime.max(received.unwrap_or_default())
    }

    /// The lag behind the leader of each member that streams from it, directly or through other
    /// members. A member is missing if it is disconnected, or if an upstream runs Patroni or an
    /// older release.
    pub fn measured_lags(&self) -> BTreeMap<&MemberName, StandbyLag> {
        let mut lags = BTreeMap::new();
        let Some(leader) = self.leader_member() else {
            return lags;
        };
        let mut upstreams = vec![(leader, Lag::default())];
        while let Some((upstream, upstream_lag)) = upstreams.pop() {
            for (name, lag) in &upstream.doc.standbys {
                // The standby reports a lost connection before its upstream does.
                let member = self.members.get(name).filter(|member| {
                    member.doc.replication_state.as_deref() == Some("streaming")
                        && *name != leader.name
                        && !lags.contains_key(name)
                });
                let Some(member) = member else { continue };
                let receive = lag.receive.behind(upstream_lag);
                let replay = lag.replay.behind(upstream_lag);
                lags.insert(name, StandbyLag { receive, replay });
                upstreams.push((member, receive));
            }
        }
        lags
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LeaderKey, Member, MemberDoc};

    fn lag(receive: u64, replay: u64) -> StandbyLag {
        let of = |bytes| Lag {
            bytes,
            ms: bytes * 10,
            stalled_at: None,
        };
        StandbyLag {
            receive: of(receive),
            replay: of(replay),
        }
    }

    #[test]
    fn lag_adds_up_along_streaming_connections_to_the_leader() {
        let member = |name: &str, streams: bool, standbys: &[(&str, StandbyLag)]| {
            let doc = MemberDoc {
                replication_state: streams.then(|| "streaming".to_owned()),
                standbys: standbys.iter().map(|(n, l)| ((*n).into(), *l)).collect(),
                ..MemberDoc::default()
            };
            let (name, lease) = (MemberName::from(name), None);
            (name.clone(), Member { name, lease, doc })
        };
        let mut cluster = Cluster {
            leader: Some(LeaderKey {
                name: "a".into(),
                lease: None,
            }),
            members: [
                member("a", true, &[("b", lag(1, 50)), ("lost", lag(0, 0))]),
                member("b", true, &[("c", lag(2, 3)), ("a", lag(0, 0))]),
                member("c", true, &[("b", lag(0, 0)), ("gone", lag(0, 0))]),
                member("lost", false, &[("below_lost", lag(0, 0))]),
                member("below_lost", true, &[]),
            ]
            .into(),
            ..Cluster::default()
        };
        let (b, c) = ("b".into(), "c".into());
        assert_eq!(
            cluster.measured_lags(),
            BTreeMap::from([(&b, lag(1, 50)), (&c, lag(3, 4))])
        );
        cluster.leader = None;
        assert!(cluster.measured_lags().is_empty());
    }

    #[test]
    fn a_new_standby_is_published_promptly_but_a_new_lag_is_not() {
        let doc = |name: &str, bytes| {
            let standbys = [(name.into(), lag(bytes, bytes))].into();
            MemberDoc {
                standbys,
                ..MemberDoc::default()
            }
            .without_positions()
        };
        assert_eq!(doc("b", 0), doc("b", 9));
        assert_ne!(doc("b", 0), doc("c", 0));
    }

    #[test]
    fn only_a_stalled_lag_grows_with_time() {
        let mut lag = lag(0, 7).replay;
        assert_eq!(lag.ms_at(WallTime(5000)), 70);
        lag.stalled_at = Some(WallTime(4000));
        assert_eq!(lag.ms_at(WallTime(5000)), 1070);
        assert_eq!(lag.ms_at(WallTime(3000)), 70, "this clock is behind");
    }
}
