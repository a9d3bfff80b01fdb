//! The value of `synchronous_standby_names` that pgherd sets. It overrides the user's value. It is
//! kept in the state directory, so that a restart of pgherd or PostgreSQL does not change it.
//! Otherwise a primary could acknowledge commits alone for a moment after its start. The state file
//! is written before the configuration file.

use crate::process::error::{Outcome, Tried};
use crate::server::files;
use crate::server::state_dir::StateDir;
use parking_lot::{Mutex, MutexGuard};
use pgherd_state_file::names;
use pgherd_types::{StandbyNames, SyncFlag, bail};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

pub(crate) const PARAMETER: &str = "synchronous_standby_names";

/// The value that pgherd has set, and whether every server process uses it already.
#[derive(Debug)]
pub(crate) struct StandbyNamesOwner {
    path: PathBuf,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// `None` if the user's value applies.
    set: Option<String>,
    /// Overrides `set` on a standby, until the next change: whether the value must not be empty.
    standby_flag: Option<bool>,
    /// Incremented when a change begins, and when it takes effect.
    changes: u64,
    /// A change has begun, and some server process may still use the former value.
    unsettled: bool,
    /// The value before the last change.
    former: String,
    proof: Proof,
    /// Incremented whenever a proof that has begun becomes invalid.
    proof_epoch: u64,
}

/// The progress of the proof in [`crate::config_files::sync_flag`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Proof {
    /// The value in the configuration file is empty.
    #[default]
    Unconfigured,
    Missing,
    Signaled,
    Complete,
}

impl Inner {
    fn restart_proof(&mut self, proof: Proof) {
        self.proof = proof;
        self.proof_epoch += 1;
    }

    fn advance_proof(&mut self, begun: Moment, proof: Proof) {
        if begun.proof_epoch == self.proof_epoch && self.proof != Proof::Unconfigured {
            self.proof = self.proof.max(proof);
        }
    }
}

/// The state at the beginning of an observation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Moment {
    changes: u64,
    unsettled: bool,
    proof: Proof,
    proof_epoch: u64,
}

impl Moment {
    pub fn is_settled(self) -> bool {
        !self.unsettled
    }

    pub fn is_flag_proven(self) -> bool {
        self.proof == Proof::Complete
    }
}

impl StandbyNamesOwner {
    /// Reads the value that the last pgherd process has set. An unreadable file is an error,
    /// because commits may have to wait for standbys.
    pub fn open(state: &StateDir) -> Outcome<Self> {
        let path = state.path().join(names::STANDBY_NAMES);
        let set = match fs::read_to_string(&path) {
            Ok(text) => Some(text),
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => bail!(
                "could not read {}, which stores the synchronous standby names",
                path.display(),
                source = e,
                hint = "make it readable, or remove it if synchronous mode is not used"
            ),
        };
        Ok(Self {
            path,
            inner: Mutex::new(Inner {
                proof: match set.as_deref() {
                    None | Some("") => Proof::Unconfigured,
                    Some(_) => Proof::Missing,
                },
                set,
                ..Inner::default()
            }),
        })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// The value that pgherd has set; `None` if the user's value applies.
    pub fn set_by_agent(&self) -> Option<String> {
        self.inner().set.clone()
    }

    pub fn standby_flag(&self) -> Option<bool> {
        self.inner().standby_flag
    }

    pub fn set_standby_flag(&self, is_on: bool) {
        self.inner().standby_flag = Some(is_on);
    }

    /// Whether the effective value lists standbys, and all of them are pending.
    pub fn awaits_first_admission(&self) -> bool {
        let inner = self.inner();
        let effective = match inner.unsettled {
            true => &inner.former,
            false => inner.set.as_deref().unwrap_or_default(),
        };
        let listed = StandbyNames::read(effective);
        !listed.pending.is_empty() && listed.pending == listed.names
    }

    /// Saves the value, so that it survives a restart of pgherd. Blocks on disk I/O. Does not write
    /// the configuration file.
    pub fn set(&self, state: &StateDir, names: Option<&str>) -> Outcome<()> {
        let mut inner = self.inner();
        match names {
            Some(text) if inner.set.as_deref() != names => state.write(&self.path, text)?,
            None if inner.set.is_some() => self.forget()?,
            Some(_) | None => {}
        }
        (inner.set, inner.standby_flag) = (names.map(str::to_owned), None);
        Ok(())
    }

    fn forget(&self) -> Outcome<()> {
        files::remove(&self.path)?;
        self.path
            .parent()
            .map_or(Ok(()), |dir| File::open(dir)?.sync_all())
            .tried(|| format!("remove {}", self.path.display()))
    }

    /// Begins a change from this value. Returns the last value that all server processes used.
    pub fn change_begins(&self, from: &str) -> String {
        let mut inner = self.inner();
        if !inner.unsettled {
            (inner.unsettled, inner.former) = (true, from.to_owned());
            inner.changes += 1;
        }
        inner.former.clone()
    }

    /// Every server process has read the configuration files: the change has taken effect.
    pub fn settled(&self) {
        let mut inner = self.inner();
        if std::mem::take(&mut inner.unsettled) {
            inner.changes += 1;
        }
    }

    /// Call this before an observation begins.
    pub fn moment(&self) -> Moment {
        let inner = self.inner();
        Moment {
            changes: inner.changes,
            unsettled: inner.unsettled,
            proof: inner.proof,
            proof_epoch: inner.proof_epoch,
        }
    }

    /// The configuration file was written with this value.
    pub fn configured(&self, names: &str) {
        let mut inner = self.inner();
        if names.is_empty() {
            inner.restart_proof(Proof::Unconfigured);
        } else if inner.proof == Proof::Unconfigured {
            inner.restart_proof(Proof::Missing);
        }
    }

    /// A session has shown an empty value, which `ALTER SYSTEM` can cause.
    pub fn shown_empty(&self, at_start: Moment) {
        let mut inner = self.inner();
        if at_start.proof > Proof::Missing && at_start.proof_epoch == inner.proof_epoch {
            inner.restart_proof(Proof::Missing);
        }
    }

    /// Whether the postmaster is known to have signaled the checkpointer for a non-empty value.
    pub fn is_signaled(&self) -> bool {
        self.inner().proof >= Proof::Signaled
    }

    /// Records the first step of a proof that began at `begun`.
    pub fn signaled(&self, begun: Moment) {
        self.inner().advance_proof(begun, Proof::Signaled);
    }

    /// Completes a proof that began at `begun`, unless the value has been empty since.
    pub fn flag_proven(&self, begun: Moment) {
        self.inner().advance_proof(begun, Proof::Complete);
    }

    /// The state of the flag throughout an observation that returned a non-empty value.
    pub fn flag(&self, at_start: Moment) -> SyncFlag {
        let inner = self.inner();
        if inner.proof == Proof::Unconfigured {
            SyncFlag::Unconfigured
        } else if at_start.is_flag_proven() && at_start.proof_epoch == inner.proof_epoch {
            SyncFlag::Proven
        } else {
            SyncFlag::Unproven
        }
    }

    /// The effective value during an observation that returned `seen`. During a change, a new
    /// connection shows the new value before it has taken effect: another server process may still
    /// acknowledge commits according to the previous one.
    pub fn in_force(&self, at_start: Moment, seen: &str) -> String {
        let inner = self.inner();
        let nothing_changed = !at_start.unsettled && at_start.changes == inner.changes;
        if nothing_changed {
            seen.to_owned()
        } else {
            inner.former.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::PostgresOptions;

    fn state(home: &tempfile::TempDir) -> StateDir {
        let dir = home.path().join("data");
        StateDir::open(&PostgresOptions::new("a".into(), "s", &dir)).unwrap()
    }

    #[test]
    fn the_value_set_by_the_agent_survives_a_restart() {
        let home = tempfile::tempdir().unwrap();
        let state = state(&home);
        let found = || StandbyNamesOwner::open(&state).map(|owner| owner.set_by_agent());
        assert_eq!(found(), Ok(None));
        for text in ["", "ANY 1 (\"a b\",c)"] {
            StandbyNamesOwner::open(&state)
                .unwrap()
                .set(&state, Some(text))
                .unwrap();
            assert_eq!(found(), Ok(Some(text.to_owned())));
        }
        StandbyNamesOwner::open(&state)
            .unwrap()
            .set(&state, None)
            .unwrap();
        assert_eq!(found(), Ok(None));
        fs::write(state.path().join(names::STANDBY_NAMES), [0xff, 0xfe]).unwrap();
        assert!(
            found()
                .unwrap_err()
                .to_string()
                .contains(state.path().to_str().unwrap())
        );
    }

    #[test]
    fn only_an_empty_value_or_a_restart_voids_the_proof_of_the_flag() {
        let home = tempfile::tempdir().unwrap();
        let state = state(&home);
        let owner = StandbyNamesOwner::open(&state).unwrap();
        let flag = |owner: &StandbyNamesOwner| owner.flag(owner.moment());
        owner.flag_proven(owner.moment());
        assert_eq!(flag(&owner), SyncFlag::Unconfigured);
        owner.set(&state, Some("a")).unwrap();
        owner.configured("a");
        let begun = owner.moment();
        owner.flag_proven(begun);
        assert_eq!(owner.flag(begun), SyncFlag::Unproven, "it began earlier");
        owner.configured("b");
        assert_eq!(flag(&owner), SyncFlag::Proven);
        let restarted = StandbyNamesOwner::open(&state).unwrap();
        assert_eq!(flag(&restarted), SyncFlag::Unproven);
        owner.shown_empty(owner.moment());
        assert_eq!(flag(&owner), SyncFlag::Unproven);
        let begun = owner.moment();
        owner.configured("");
        owner.configured("b");
        owner.flag_proven(begun);
        assert_eq!(flag(&owner), SyncFlag::Unproven);
    }

    #[test]
    fn an_observation_during_a_change_reports_the_previous_value() {
        let home = tempfile::tempdir().unwrap();
        let state = state(&home);
        let owner = StandbyNamesOwner::open(&state).unwrap();
        let before = owner.moment();
        assert_eq!(owner.in_force(before, "a"), "a");
        assert_eq!(owner.change_begins("a"), "a");
        let during = owner.moment();
        assert_eq!(
            (owner.in_force(before, "b"), owner.in_force(during, "b")),
            ("a".to_owned(), "a".to_owned())
        );
        // The change failed and is retried, so it has not taken effect yet.
        assert_eq!(owner.change_begins("b"), "a");
        owner.settled();
        let after = owner.moment();
        assert_eq!(
            (owner.in_force(before, "b"), owner.in_force(during, "b")),
            ("a".to_owned(), "a".to_owned())
        );
        assert_eq!(owner.in_force(after, "b"), "b");
    }
}
