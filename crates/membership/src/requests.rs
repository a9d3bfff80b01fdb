//! Decides whether an operator's command is safe. Each error is a message with a hint.

use crate::compatibility::{check_binary, check_change};
use crate::facts::{EtcdMember, Facts, MemberId, Probe, majority};
use alloc::string::ToString;
use pgherd_types::{Error, Result, bail, err, suggestion};

/// `pgherd store restart`, for the local member. A single voter may be restarted: etcd extends all
/// leases when it starts.
pub fn check_restart(facts: &Facts) -> Result<()> {
    let me = facts.identity().ok_or("it is not a member of the store")?;
    let view = quorum(facts)?;
    check_change(facts).map_err(|wait| wait.message())?;
    if view.members.iter().any(|member| member.is_learner) {
        bail!(
            "a member is joining the store",
            hint = "try again when it is a voter"
        );
    }
    let voters = view.voters().count();
    match voters == 1 || healthy_voters_except(facts, view, me.member) >= majority(voters) {
        true => Ok(()),
        false => Err(would_lose_quorum()),
    }
}

/// `pgherd store remove`. `target` is a name or an ID.
pub fn check_removal(facts: &Facts, target: &str) -> Result<MemberId> {
    let view = quorum(facts)?;
    let is_target = |it: &&EtcdMember| it.name == target || it.id.to_string() == target;
    let member = view.members.iter().find(is_target).ok_or_else(|| {
        err!("{target} is not a member of the store")
            .with_hints(suggestion(target, view.members.iter().map(|it| &it.name)))
            .or_hint("see pgherd store status")
    })?;
    let lists = facts.peers.iter().map(|(name, peer)| (name, &peer.listed));
    let mut lists = [(&facts.me, &facts.listed)].into_iter().chain(lists);
    if let Some((agent, _)) = lists.find(|(_, listed)| listed.contains(&member.name)) {
        bail!(
            "{agent} still has {} in store.members",
            member.name,
            hint = "use pgherd member remove, or change the list on every node and reload them"
        );
    }
    let remaining = view.voters().filter(|voter| voter.id != member.id).count();
    match healthy_voters_except(facts, view, member.id) >= majority(remaining) {
        true => Ok(member.id),
        false => Err(would_lose_quorum()),
    }
}

/// A member whose record says that it no longer votes. The agent of etcd's leader removes it, or any
/// agent if that one is down.
pub(crate) fn due_removal(facts: &Facts, view: &Probe) -> Option<MemberId> {
    let leader = &view.member(view.leader?)?.name;
    if facts.contacts().any(|(name, _)| name == leader) {
        return None;
    }
    let mut former = facts
        .records
        .by_name
        .iter()
        .filter(|(_, it)| it.voter == Some(false));
    former.find_map(|(name, _)| check_removal(facts, name.as_str()).ok())
}

/// `pgherd store recover`, with this node as the founder of the new store.
pub fn check_recovery(facts: &Facts) -> Result<()> {
    if facts.quorum().is_some() {
        return Err("the store has a quorum, so it needs no recovery".into());
    }
    if !facts.is_listed() {
        bail!("{} is not in store.members", facts.me);
    }
    if let Some((name, _)) = facts.peers.iter().find(|(_, peer)| peer.is_recovering) {
        bail!("{name} is already recovering the store");
    }
    check_binary(facts).map(drop).map_err(|wait| wait.message())
}

fn quorum(facts: &Facts) -> Result<&Probe> {
    facts.quorum().ok_or(err!(
        "the store has no quorum",
        hint = "see pgherd store status"
    ))
}

fn healthy_voters_except(facts: &Facts, view: &Probe, except: MemberId) -> usize {
    view.voters()
        .filter(|voter| voter.id != except && facts.is_healthy(voter.id))
        .count()
}

fn would_lose_quorum() -> Error {
    err!(
        "the store would lose its quorum",
        hint = "repair the unhealthy members first"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Version;
    use crate::testing::member_of_three;

    #[test]
    fn a_restart_needs_a_remaining_quorum_and_a_compatible_binary() {
        let mut facts = member_of_three();
        assert_eq!(check_restart(&facts), Ok(()));
        facts.probes.pop();
        assert_eq!(check_restart(&facts), Err(would_lose_quorum()));
        let mut facts = member_of_three();
        facts.binary = Some(Version::new(3, 4, 23));
        assert!(check_restart(&facts).is_err());
    }

    #[test]
    fn a_member_is_removed_only_after_every_list_has_changed() {
        let mut facts = member_of_three();
        facts.peers.remove("c");
        facts.listed[2] = "d".into();
        assert!(
            check_removal(&facts, "c")
                .unwrap_err()
                .to_string()
                .starts_with("b ")
        );
        facts.peers.get_mut("b").unwrap().listed[2] = "d".into();
        assert_eq!(check_removal(&facts, "c"), Ok(MemberId(3)));
        assert_eq!(check_removal(&facts, "3"), Ok(MemberId(3)));
        facts.probes.remove(1);
        assert_eq!(check_removal(&facts, "c"), Err(would_lose_quorum()));
    }

    #[test]
    fn a_store_with_a_quorum_is_not_recovered() {
        let mut facts = member_of_three();
        assert!(check_recovery(&facts).is_err());
        facts.probes.clear();
        assert_eq!(check_recovery(&facts), Ok(()));
    }
}
