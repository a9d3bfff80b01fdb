//! The section `standby_cluster` of the dynamic configuration: it makes the leader a
//! standby of another cluster's primary.

use crate::findings::Section;
use crate::values::whole;
use pgherd_types::StandbyCluster;

const DEFAULT_HOST: &str = "localhost";
const DEFAULT_PORT: u16 = 5432;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbySection {
    /// The remote primary.
    pub remote: StandbyCluster,
    /// The replication slot on the remote primary. It must exist. `None`: it streams without a
    /// slot.
    pub slot: Option<String>,
    /// Overrides the recovery parameters of every node.
    pub restore_command: Option<String>,
    pub archive_cleanup_command: Option<String>,
    /// This delay applies only to the standby leader.
    pub recovery_min_apply_delay: Option<String>,
    /// The methods for creating every node of this cluster.
    pub create_replica_methods: Vec<String>,
}

/// If the section is invalid, the previous one stays in effect, because a typo must not promote a
/// standby cluster.
pub(crate) fn read(
    document: &Section<'_>,
    before: Option<&StandbySection>,
) -> Option<StandbySection> {
    let Some(section) = document.section("standby_cluster") else {
        return before
            .filter(|_| document.is_invalid_section("standby_cluster"))
            .cloned();
    };
    let text = |key: &str, before: Option<&String>| trimmed(&section, key, before);
    let earlier = |of: fn(&StandbySection) -> Option<&String>| before.and_then(of);
    let remote = address(&section, before.map(|it| &it.remote));
    let restore_command = text("restore_command", earlier(|it| it.restore_command.as_ref()));
    let read = StandbySection {
        remote,
        slot: text("primary_slot_name", earlier(|it| it.slot.as_ref())),
        restore_command,
        archive_cleanup_command: text(
            "archive_cleanup_command",
            earlier(|it| it.archive_cleanup_command.as_ref()),
        ),
        recovery_min_apply_delay: text(
            "recovery_min_apply_delay",
            earlier(|it| it.recovery_min_apply_delay.as_ref()),
        ),
        create_replica_methods: section
            .texts(
                &["create_replica_methods", "create_replica_method"],
                before.map(|it| &it.create_replica_methods),
            )
            .unwrap_or_default(),
    };
    section.report_unknown_except_methods(&read.create_replica_methods);
    let has_source = read.remote.host.is_some() || read.restore_command.is_some();
    has_source.then_some(read)
}

pub(crate) fn remote_site(
    document: &Section<'_>,
    before: Option<&StandbyCluster>,
) -> Option<StandbyCluster> {
    let Some(section) = document.section("remote_site") else {
        return before
            .filter(|_| document.is_invalid_section("remote_site"))
            .cloned();
    };
    let site = address(&section, before);
    section.report_unknown();
    site.host.is_some().then_some(site)
}

fn address(section: &Section<'_>, before: Option<&StandbyCluster>) -> StandbyCluster {
    let host = trimmed(section, "host", before.and_then(|it| it.host.as_ref()));
    let port = section.get("port").map(|_| {
        let before = before.map_or(DEFAULT_PORT, |it| it.port);
        section.read(&["port"], DEFAULT_PORT, before, "a port", |value| {
            u16::try_from(whole(value)?).ok()
        })
    });
    StandbyCluster {
        host: host.or_else(|| port.map(|_| DEFAULT_HOST.to_owned())),
        port: port.unwrap_or(DEFAULT_PORT),
    }
}

fn trimmed(section: &Section<'_>, key: &str, before: Option<&String>) -> Option<String> {
    let text = section.text(key, before.cloned())?;
    Some(text.trim().to_owned()).filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DynamicConfig;
    use serde_json::{Value, json};

    fn read(section: Value, before: &DynamicConfig) -> (Option<StandbySection>, usize) {
        let checked = crate::read(
            &json!({"standby_cluster": section}).to_string(),
            before,
            true,
        )
        .unwrap();
        (checked.config.standby_cluster, checked.config_errors.len())
    }

    #[test]
    fn one_of_three_keys_makes_a_standby_cluster() {
        let none = DynamicConfig::default();
        for nothing in [
            json!(null),
            json!({}),
            json!({"host": "", "primary_slot_name": "s"}),
        ] {
            assert_eq!(read(nothing, &none), (None, 0));
        }
        let it = |section| read(section, &none).0.unwrap();
        let remote = it(json!({"host": "h1,h2", "port": "5433", "primary_slot_name": "s"}));
        assert_eq!(
            remote.remote,
            StandbyCluster {
                host: Some("h1,h2".into()),
                port: 5433
            }
        );
        assert_eq!(remote.slot.as_deref(), Some("s"));
        assert!(remote.remote.is_at("h2,h1", 5433) && remote.remote.is_at("h1", 5433));
        assert!(!remote.remote.is_at("h1,h3", 5433) && !remote.remote.is_at("h1", 5432));
        assert_eq!(
            it(json!({"port": 6000})).remote,
            StandbyCluster {
                host: Some("localhost".into()),
                port: 6000
            }
        );
        let archive =
            it(json!({"restore_command": "cp /a/%f %p", "recovery_min_apply_delay": "1h"}));
        assert_eq!(archive.remote.upstream(), None);
        assert_eq!(archive.recovery_min_apply_delay.as_deref(), Some("1h"));
    }

    #[test]
    fn invalid_section_does_not_change_the_cluster_type() {
        let (section, _) = read(
            json!({"host": "far", "port": 5433}),
            &DynamicConfig::default(),
        );
        let before = DynamicConfig {
            standby_cluster: section.clone(),
            ..DynamicConfig::default()
        };
        assert_eq!(read(json!("yes"), &before), (section.clone(), 1));
        assert_eq!(read(json!("yes"), &DynamicConfig::default()), (None, 1));
        assert_eq!(
            read(json!({"host": "far", "port": "many"}), &before),
            (section, 1)
        );
    }
}
