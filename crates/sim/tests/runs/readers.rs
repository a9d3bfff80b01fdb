//! Six members in mode `quorum`: a replica fails, and then the primary.

use pgherd_sim::scenario_file;

/// The runs in which no member is promoted within 10 s, for each replica and several seeds.
fn without_failover(settings: &str, fault: &str, delay_s: u64) -> Vec<String> {
    let run = |(replica, seed)| {
        let commands = format!(
            "nodes 6\nsync quorum\n{settings}\nseed {seed}\nbootstrap n1\n\
             at 40 {fault} n{replica} for 30\nat {} {fault} n1 for 30\nuntil 150\n",
            40 + delay_s
        );
        let transcript = scenario_file::play(&commands).unwrap();
        assert!(transcript.ends_with("no violations\n"), "{transcript}");
        let mut lines = transcript.lines();
        let promotion = lines.find(|line| line.contains("promoted to timeline 2"));
        let at_s = promotion.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        at_s.is_none_or(|at_s| at_s > 50 + delay_s)
            .then_some(commands)
    };
    let cases = (2..=6).flat_map(|replica| (1..=2).map(move |seed| (replica, seed)));
    cases.filter_map(run).collect()
}

#[test]
fn a_replica_that_fails_three_seconds_before_the_primary_does_not_prevent_the_failover() {
    for settings in ["spare 1", "spare 1\nidle", "", "idle"] {
        for fault in ["NodeDeath", "Reboot"] {
            assert_eq!(without_failover(settings, fault, 3), [""; 0]);
        }
    }
}

/// Each seed has two voters, as with three members.
#[test]
fn only_a_voter_that_fails_together_with_the_primary_prevents_the_failover() {
    assert_eq!(without_failover("spare 1", "Reboot", 0).len(), 2 * 2);
    assert_eq!(without_failover("", "Reboot", 0).len(), 5 * 2);
}
