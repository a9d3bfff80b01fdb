//! Validates the requests that begin, abort, confirm or revert a major upgrade.

use super::keep;
use crate::cluster_operation::preconditions::leader_for_new;
use alloc::vec::Vec;
use alloc::{format, vec};
use pgherd_types::{
    AcceptedLosses, Cluster, Ending, Keep, Result, Settings, Stage, Upgrade, UpgradePhase, bail,
    err,
};

const CONTINUES: &str = "the upgrade is committed, and continues automatically once the errors \
                         that pgherd upgrade shows are corrected";

pub(crate) fn begin(
    cluster: &Cluster,
    settings: &Settings,
    (to, keep, check_only, accepted): (u32, &Keep, bool, AcceptedLosses),
) -> Result<Upgrade> {
    let leader = leader_for_new(cluster)?;
    let standbys = cluster.other_members(&leader.name);
    let upgrade = Upgrade {
        to,
        leader: leader.name.clone(),
        standbys: standbys.map(|member| member.name.clone()).collect(),
        keeps_by_default: *keep == Keep::Default,
        check_only,
        accepted,
        ..Upgrade::default()
    };
    keep::plan(cluster, settings, upgrade, keep)
}

pub(super) fn end(cluster: &Cluster, upgrade: &Upgrade, ending: Ending) -> Result<Upgrade> {
    use UpgradePhase::{Aborted, Confirming, Finishing, Reverting, Switching, Unconfirmed};
    let next = |phase, errors| {
        Ok(Upgrade {
            phase,
            errors,
            ..upgrade.clone()
        })
    };
    let refuse = |verb: &str, hint: &str| {
        Err(err!(
            "cannot {verb} the upgrade in phase {}",
            upgrade.phase.as_str(),
            hint = "{hint}"
        ))
    };
    match (ending, upgrade.phase) {
        (Ending::Abort, phase) if phase.precedes_commit() => {
            next(Aborted, vec![err!("an operator has aborted the upgrade")])
        }
        (Ending::Abort, Switching | Finishing | Unconfirmed) if upgrade.kept.is_some() => refuse(
            "abort",
            &format!("{CONTINUES}; --revert returns to the old version"),
        ),
        (Ending::Abort, _) => refuse("abort", CONTINUES),
        (Ending::Confirm, Unconfirmed) => next(Confirming, Vec::new()),
        (Ending::Confirm, _) => refuse("confirm", "wait for the phase unconfirmed"),
        // A new version that does not start never gets beyond `switching`.
        (_, Switching | Finishing | Unconfirmed) => {
            let kept = upgrade.kept.as_ref().ok_or_else(|| {
                err!(
                    "no standby was kept on the old version",
                    hint = "{CONTINUES}"
                )
            })?;
            match cluster.progress_of(kept).map(|it| it.stage) {
                Some(Stage::Stopped) => next(Reverting, Vec::new()),
                _ => bail!("{kept} is down, or no longer has the old data directory"),
            }
        }
        _ => refuse("revert", "before the phase switching, use --abort"),
    }
}
