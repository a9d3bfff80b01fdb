//! Enforces the minimum timeouts and then `loop_wait + 2*retry_timeout <= ttl`, which gives the
//! leader time for a second attempt. Every agent corrects the same text in the same way, so the
//! stored text is not modified.

use crate::findings::Diagnostics;
use pgherd_types::{Settings, err};
use std::time::Duration;

/// The minimums, in seconds.
pub(crate) const PATRONI_TTL_MIN: u64 = 20;
pub(crate) const PATRONI_RETRY_TIMEOUT_MIN: u64 = 3;
pub(crate) const LOOP_WAIT_MIN: u64 = 1;

/// `has_intervals` if the configuration sets `loop_wait` or `retry_timeout`. Their defaults may shrink.
pub(crate) fn correct(
    settings: &mut Settings,
    all_pgherd: bool,
    has_intervals: bool,
    diagnostics: &Diagnostics,
) {
    let (ttl_min, retry_min) = match all_pgherd {
        true => (3, 1),
        false => (PATRONI_TTL_MIN, PATRONI_RETRY_TIMEOUT_MIN),
    };
    raise("ttl", &mut settings.ttl, ttl_min, diagnostics);
    raise(
        "loop_wait",
        &mut settings.loop_wait,
        LOOP_WAIT_MIN,
        diagnostics,
    );
    raise(
        "retry_timeout",
        &mut settings.retry_timeout,
        retry_min,
        diagnostics,
    );
    let (ttl, loop_wait, retry) = (
        settings.ttl.as_secs(),
        settings.loop_wait.as_secs(),
        settings.retry_timeout.as_secs(),
    );
    if loop_wait + 2 * retry <= ttl {
        return;
    }
    if 1 + 2 * retry > ttl {
        settings.loop_wait = Duration::from_secs(1);
        settings.retry_timeout = Duration::from_secs((ttl - 1) / 2);
    } else {
        settings.loop_wait = Duration::from_secs(ttl - 2 * retry);
    }
    let violation = err!(
        "Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl={ttl}: \
         loop_wait={loop_wait} and retry_timeout={retry} are used as loop_wait={} and \
         retry_timeout={}",
        settings.loop_wait.as_secs(),
        settings.retry_timeout.as_secs()
    );
    match has_intervals {
        true => diagnostics.ineffective(violation),
        false => diagnostics.warn(violation),
    }
}

/// Raises a value to its minimum, as Patroni does. A duration with a unit that amounts to zero,
/// such as `30ms`, is reported as an error.
fn raise(key: &str, value: &mut Duration, min_s: u64, diagnostics: &Diagnostics) {
    let given = value.as_secs();
    if given >= min_s {
        return;
    }
    *value = Duration::from_secs(min_s);
    match given {
        0 => diagnostics.config_error(
            key,
            err!("must be more than 0 seconds"),
            &format!("using {min_s}"),
        ),
        _ => diagnostics.ineffective(err!("{key}={given} is below the minimum, using {min_s}")),
    }
}
