//! Caches whether a standby's recovery parameters are outdated, so that an observation repeats the
//! comparison only after a change.

use crate::server::Postgres;
use crate::settings::options::PostgresOptions;
use parking_lot::Mutex;
use pgherd_dynamic_config::DynamicConfig;
use std::sync::Arc;

/// The inputs of a comparison.
pub(crate) struct DriftInputs {
    /// The current values, which may contain passwords.
    pub in_force: String,
    local: Arc<PostgresOptions>,
    dynamic: Arc<DynamicConfig>,
}

impl DriftInputs {
    /// Call this before the comparison, so that a concurrent change invalidates its result.
    pub fn new(server: &Postgres, in_force: String) -> Self {
        Self {
            in_force,
            local: server.current(),
            dynamic: server.dynamic(),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        self.in_force == other.in_force
            && Arc::ptr_eq(&self.local, &other.local)
            && Arc::ptr_eq(&self.dynamic, &other.dynamic)
    }
}

#[derive(Default)]
pub(crate) struct KnownDrift(Mutex<Option<(DriftInputs, bool)>>);

impl KnownDrift {
    /// Are the parameters outdated? `None` if these inputs have not been compared.
    pub fn get(&self, inputs: &DriftInputs) -> Option<bool> {
        let known = self.0.lock();
        let (compared, is_outdated) = known.as_ref()?;
        compared.is_same(inputs).then_some(*is_outdated)
    }

    pub fn set(&self, inputs: DriftInputs, is_outdated: bool) {
        *self.0.lock() = Some((inputs, is_outdated));
    }
}

/// Omits the values, because of the passwords.
impl std::fmt::Debug for KnownDrift {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KnownDrift").finish_non_exhaustive()
    }
}
