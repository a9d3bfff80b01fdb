use super::*;
use crate::Observation;
use crate::testing::*;
use alloc::sync::Arc;
use pgherd_types::{Now, PostgresState};

/// A standby that has just started. `ttl` is 30 s, and the time begins at 60 s.
struct Standby(View, u64);

impl Standby {
    fn new(case: Case) -> Self {
        let mut view = case.build().0;
        view.currency = Currency::default();
        Self(view, 60)
    }

    /// Ten seconds later, reads the cluster unless `leader` is `None`, and observes the server.
    /// Returns whether it serves reads.
    fn step(
        &mut self,
        leader: Option<u64>,
        streaming: bool,
        [received, replayed]: [u64; 2],
    ) -> bool {
        self.1 += 10;
        let (view, at) = (&mut self.0, Instant::from_millis(self.1 * 1000));
        let now = Now {
            mono: at,
            ..Now::default()
        };
        let mut cluster = Cluster::clone(view.cluster.get().unwrap());
        cluster.status.optime = Lsn(leader.unwrap_or_default());
        let mut state = PostgresState::clone(view.postgres.get().unwrap());
        state.observed_at = at;
        if let Server::Running(server) = &mut state.server {
            (server.received, server.replayed) = (Lsn(received), Lsn(replayed));
            (server.streaming, server.latest_end) = (streaming, streaming.then_some(Lsn(received)));
        }
        let read = match leader {
            Some(_) => Observation::Cluster {
                cluster: Arc::new(cluster),
                read_at: at,
            },
            None => Observation::DcsLost { since: at },
        };
        view.apply(read, now);
        view.apply(Observation::Postgres(Arc::new(state)), now);
        at < view.currency.until
    }
}

#[test]
fn reads_begin_once_replay_has_reached_a_recent_position_of_the_leader() {
    let mut standby = Standby::new(replica());
    assert!(!standby.step(Some(5000), false, [2000, 2000]));
    assert!(!standby.step(Some(6000), true, [6000, 4000]));
    assert!(standby.step(Some(7000), true, [7000, 5000]));
    assert!((8..20).all(|it| standby.step(Some(it * 1000), true, [it * 1000 - 1, 5000])));
}

#[test]
fn reads_end_ttl_after_the_last_evidence_and_need_another_catch_up() {
    for (leader, streaming) in [
        (None, false),
        (None, true),
        (Some(9000), false),
        (Some(9000), true),
    ] {
        let mut standby = Standby::new(replica());
        assert!(standby.step(Some(5000), true, [5000, 5000]));
        let passes = [(); 3].map(|()| standby.step(leader, streaming, [5000, 5000]));
        assert_eq!(passes, [true, true, false], "{leader:?}, {streaming}");
        assert!(!standby.step(Some(9000), true, [9000, 6000]));
        assert!(standby.step(Some(9000), true, [9000, 9000]));
    }
}

#[test]
fn reads_continue_without_a_primary_beside_an_idle_one_and_on_a_delayed_replica() {
    let delayed = replica().with_server(|it| it.delays_replay = true);
    for (case, leader) in [
        (replica().unlocked(), 5100),
        (replica(), 5000),
        (delayed, 1 << 40),
    ] {
        let mut standby = Standby::new(case);
        assert!(standby.step(Some(5000), false, [5000, 5000]));
        assert!((0..9).all(|_| standby.step(Some(leader), false, [5000, 5000])));
    }
}

#[test]
fn the_loss_of_the_primary_does_not_make_an_outdated_replica_current() {
    let mut standby = Standby::new(replica().unlocked());
    assert!(!standby.step(Some(5001), false, [5000, 5000]));
}
