//! Reports that pgherd enables `hot_standby_feedback` contrary to the configuration.

use super::{Inputs, Replication};
use crate::conditions::STANDBY_FEEDBACK_FORCED;
use crate::config_files::auto_conf;
use crate::settings::units::boolean;
use pgherd_conditions::Finding;
use pgherd_dynamic_config::RoleClass;
use pgherd_types::err;

const PARAMETER: &str = "hot_standby_feedback";

/// Blocks on disk I/O.
pub(super) fn check(server: &Inputs, replication: &Replication) -> Option<Finding> {
    let configured = server.config.parameter(RoleClass::Replica, PARAMETER)?;
    let is_forced = replication.in_recovery
        && server.needs_standby_feedback
        && boolean(configured) == Some(false)
        && !auto_conf::sets(&server.options.data_dir, PARAMETER);
    is_forced.then(|| {
        let text = err!(
            "{PARAMETER} is on although it is configured as off, because logical slots need it to \
             survive a failover; long queries on this standby hold back vacuum on the primary"
        );
        Finding::new(&STANDBY_FEEDBACK_FORCED, "", text)
    })
}
