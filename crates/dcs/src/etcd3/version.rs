//! The supported versions of etcd, and the path of the API in each.

use pgherd_types::{Error, Result, bail, err};

/// `cluster` is the cluster version, which is the version of its oldest member. The error includes
/// a hint.
pub(super) fn api_for(cluster: &str) -> Result<&'static str> {
    let mut numbers = cluster
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(3), Some(3)) => Ok("/v3beta"),
        (Some(3), Some(4..)) | (Some(4..), Some(_)) => Ok("/v3"),
        (Some(_), Some(_)) => bail!(
            "etcd {cluster} is too old: it cannot compare a key's lease in a transaction, which \
             pgherd needs for every write",
            hint = "upgrade etcd to 3.4 or later (3.3 is the oldest version that works)"
        ),
        _ => bail!(
            "etcd's cluster version is {cluster:?}; etcd has not decided on a version yet, or \
             another service uses this address"
        ),
    }
}

/// Describes a serious bug in this server version, with a hint.
pub(super) fn known_fault(server: &str) -> Option<Error> {
    let patch: u32 = server.strip_prefix("3.5.")?.parse().ok()?;
    (patch <= 6).then(|| {
        err!(
            "etcd {server} crashes when a client disconnects during a read-only transaction \
             (pgherd sends none, other clients may), and before 3.5.3 may also lose data when it \
             is killed",
            hint = "upgrade etcd to 3.5.7 or later"
        )
    })
}

/// True for versions with etcd issue 15247.
pub fn revokes_live_leases(server: &str) -> bool {
    let version = || {
        let (minor, patch) = server.strip_prefix("3.")?.split_once('.')?;
        Some((minor.parse::<u32>().ok()?, patch.parse::<u32>().ok()?))
    };
    version().is_some_and(|version| version < (4, 31) || ((5, 0)..(5, 13)).contains(&version))
}

/// Warns about versions that revoke live leases.
pub(super) fn advisory(server: &str) -> Option<Error> {
    revokes_live_leases(server).then(|| {
        err!(
            "etcd {server} can revoke live leases after the disk of its leader has stalled, which \
             causes an unnecessary failover",
            hint = "upgrade etcd to 3.4.31, 3.5.13 or later"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_that_revoke_live_leases_get_an_advisory() {
        for version in ["3.3.27", "3.4.23", "3.4.30", "3.5.0", "3.5.12"] {
            assert!(advisory(version).is_some(), "{version}");
        }
        for version in ["3.4.31", "3.5.13", "3.6.0", "4.0.0", "", "3.5.x"] {
            assert_eq!(advisory(version), None, "{version}");
        }
    }

    #[test]
    fn versions_with_serious_bugs_are_reported() {
        assert!(
            ["3.5.0", "3.5.6"]
                .iter()
                .all(|version| known_fault(version).is_some())
        );
        assert!(
            ["3.4.23", "3.5.7", "3.5.30", "3.6.0", "", "3.5.x"]
                .iter()
                .all(|v| known_fault(v).is_none())
        );
    }

    #[test]
    fn old_versions_are_rejected_with_an_explanation() {
        for (version, api) in [
            ("3.3.0", "/v3beta"),
            ("3.4.0", "/v3"),
            ("3.5.30", "/v3"),
            ("3.10.1", "/v3"),
            ("4.0.0", "/v3"),
        ] {
            assert_eq!(api_for(version), Ok(api));
        }
        for (version, word) in [
            ("3.2.32", "too old"),
            ("3.0.4", "too old"),
            ("2.3.8", "too old"),
            ("not_decided", "not decided"),
            ("", "not"),
        ] {
            assert!(
                api_for(version).unwrap_err().to_string().contains(word),
                "{version}"
            );
        }
    }
}
