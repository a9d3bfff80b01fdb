//! The keys of the configuration file that must agree between members. Each member publishes its
//! values in its member key, and raises a condition if it is the one that deviates.
//!
//! Secrets cannot be published, so `peer_access` tests them. The backup keeper compares the
//! repositories, and the managed store its own section.

use crate::conditions::host::{SETTINGS_DIFFER, SETTINGS_UNUSUAL};
use pgherd_conditions::Kind;
use pgherd_postgres::PostgresOptions;
use pgherd_types::{AddressRole, CallbackAction, Cluster, Error, MemberName, VirtualIp, err};
use std::collections::{BTreeMap, BTreeSet};

// Agents of different releases compare the values, so their format must not change.
const NOT_SET: &str = "not set";
const SEPARATOR: &str = ", ";

struct Setting {
    key: &'static str,
    /// The items of the value, which are served without authentication.
    items: fn(&PostgresOptions, &[VirtualIp]) -> Vec<String>,
    rule: Rule,
    kind: &'static Kind,
    consequence: fn() -> Error,
}

#[derive(Copy, Clone)]
enum Rule {
    Equal,
    EqualWithinSite,
    /// Each list contains the first item of the other, as in every step of a CA rotation.
    MutualTrust,
}

static SETTINGS: [Setting; 4] = [
    Setting {
        key: "postgresql.tls.ca_keys",
        items: |options, _| {
            let tls = options.tls.iter();
            let cas = tls.flat_map(|tls| std::iter::once(&tls.issuer).chain(&tls.also_trusted));
            cas.map(|ca| ca.name().to_owned()).collect()
        },
        rule: Rule::MutualTrust,
        kind: &SETTINGS_DIFFER,
        consequence: || {
            err!(
                "standbys and clients cannot verify every possible primary",
                hint = "copy the same section postgresql.tls to all members, and reload them"
            )
        },
    },
    Setting {
        key: "virtual_ip",
        items: |_, ips| {
            let of_primary = ips.iter().filter(|ip| ip.role == AddressRole::Primary);
            sorted(of_primary.map(|ip| ip.address.to_string()))
        },
        rule: Rule::EqualWithinSite,
        kind: &SETTINGS_DIFFER,
        consequence: || {
            err!(
                "the address does not follow the primary",
                hint = "configure the same addresses, or a different site for each subnet, and \
                        restart pgherd"
            )
        },
    },
    Setting {
        key: "postgresql.authentication",
        items: |options, _| {
            let rewind = options.rewind.as_ref().unwrap_or(&options.superuser);
            let roles = [&options.superuser, &options.replication, rewind];
            roles
                .map(|role| role.username.as_deref().unwrap_or(NOT_SET).to_owned())
                .into()
        },
        rule: Rule::Equal,
        kind: &SETTINGS_UNUSUAL,
        consequence: || {
            err!("every member must accept each of these superuser, replication and rewind roles")
        },
    },
    Setting {
        key: "promotion scripts",
        items: |options, _| {
            let (scripts, action) = (&options.scripts, CallbackAction::OnRoleChange);
            let pre_promote = scripts.pre_promote.iter().filter(|it| !it.is_empty());
            let callback = scripts
                .callbacks
                .iter()
                .filter(|it| it.contains_key(&action));
            let names = pre_promote
                .map(|_| "pre_promote")
                .chain(callback.map(|_| action.as_str()));
            names.map(str::to_owned).collect()
        },
        rule: Rule::Equal,
        kind: &SETTINGS_UNUSUAL,
        consequence: || err!("a failover may skip a script"),
    },
];

fn sorted(items: impl Iterator<Item = String>) -> Vec<String> {
    items.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The values for the member key.
pub fn values(options: &PostgresOptions, virtual_ips: &[VirtualIp]) -> BTreeMap<String, String> {
    let value = |setting: &Setting| match (setting.items)(options, virtual_ips) {
        items if items.is_empty() => NOT_SET.to_owned(),
        items => items.join(SEPARATOR),
    };
    SETTINGS
        .iter()
        .map(|it| (it.key.to_owned(), value(it)))
        .collect()
}

/// Updates the conditions after a read of the cluster.
pub fn check(me: &MemberName, cluster: &Cluster) {
    for setting in &SETTINGS {
        let (key, consequence) = (setting.key, (setting.consequence)());
        let all = published(cluster, key);
        let text = all.iter().find(|it| it.member == me).and_then(|own| {
            let other = setting.rule.deviation(own, &all)?;
            Some(consequence.reword(|consequence| {
                format!(
                    "the configuration files differ in {key} ({me}: {}; {}: {}), so {consequence}",
                    own.value, other.member, other.value
                )
            }))
        });
        setting.kind.set_for(key, text);
    }
}

struct Published<'c> {
    member: &'c MemberName,
    site: Option<&'c str>,
    is_leader: bool,
    value: &'c str,
}

/// The known values of the members that are or may become the leader.
fn published<'c>(cluster: &'c Cluster, key: &str) -> Vec<Published<'c>> {
    let values = cluster.members.iter().filter_map(|(name, member)| {
        let is_leader = cluster.leader.as_ref().is_some_and(|it| it.name == *name);
        let value = member.doc.shared_settings.get(key)?;
        (is_leader || member.doc.tags.allows_promotion()).then_some(Published {
            member: name,
            site: member.doc.site.as_deref(),
            is_leader,
            value,
        })
    });
    values.collect()
}

impl Rule {
    fn is_broken(self, a: &Published, b: &Published) -> bool {
        let trusts = |list: &str, other: &str| {
            let issuer = other.split(SEPARATOR).next();
            list.split(SEPARATOR).any(|ca| Some(ca) == issuer)
        };
        match self {
            Self::Equal => a.value != b.value,
            Self::EqualWithinSite => a.site == b.site && a.value != b.value,
            Self::MutualTrust => !trusts(a.value, b.value) || !trusts(b.value, a.value),
        }
    }

    /// A member from which `own` deviates. A value takes precedence over none, then the majority,
    /// then the leader. In a tie, both members deviate.
    fn deviation<'a, 'c>(
        self,
        own: &Published,
        all: &'a [Published<'c>],
    ) -> Option<&'a Published<'c>> {
        let precedence = |of: &Published| {
            let compatible = all.iter().filter(|it| !self.is_broken(of, it));
            let has_leader = compatible.clone().any(|it| it.is_leader);
            (of.value != NOT_SET, compatible.count(), has_leader)
        };
        all.iter()
            .find(|other| self.is_broken(own, other) && precedence(own) <= precedence(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first member is the leader. A value may end with `@site`.
    fn deviating(rule: Rule, values: &[&str]) -> Vec<usize> {
        let member = MemberName::from("pg");
        let all = values.iter().enumerate().map(|(index, text)| Published {
            member: &member,
            site: text.split('@').nth(1),
            is_leader: index == 0,
            value: text.split('@').next().unwrap(),
        });
        let all: Vec<_> = all.collect();
        (0..all.len())
            .filter(|index| rule.deviation(&all[*index], &all).is_some())
            .collect()
    }

    #[test]
    fn a_missing_value_deviates_before_the_minority_and_the_standby() {
        assert_eq!(deviating(Rule::Equal, &[NOT_SET, NOT_SET, "a"]), [0, 1]);
        assert_eq!(deviating(Rule::Equal, &["a", "b", "b"]), [0]);
        assert_eq!(deviating(Rule::Equal, &["a", "b", "b", "a"]), [1, 2]);
    }

    #[test]
    fn each_site_has_its_own_value() {
        assert_eq!(
            deviating(Rule::EqualWithinSite, &["a@1", "b@2", "c@2"]),
            [1, 2]
        );
    }

    #[test]
    fn a_ca_rotation_deviates_only_if_a_step_is_skipped() {
        let steps = ["old", "old, new", "new, old", "new"];
        for pair in steps.windows(2) {
            assert!(deviating(Rule::MutualTrust, pair).is_empty());
        }
        assert_eq!(deviating(Rule::MutualTrust, &[steps[0], steps[2]]), [1]);
        assert!(deviating(Rule::MutualTrust, &[NOT_SET, NOT_SET]).is_empty());
    }
}
