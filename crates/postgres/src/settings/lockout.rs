//! Predicts whether the configured `pg_hba` admits the connections that the agents need. A rule that
//! cannot be evaluated here, such as one with a host name or a group, is assumed to admit them.

use super::options::PostgresOptions;
use super::server_config::ServerConfig;
use ipnet::IpNet;
use pgherd_conditions::FindingSet;
use pgherd_dynamic_config::{DynamicConfig, RoleClass};
use pgherd_types::{Cluster, Error, MemberName, err};
use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

const REPLICATION: &str = "replication";

struct Login {
    /// `None` for the Unix socket.
    address: Option<IpAddr>,
    database: String,
    user: String,
}

/// The connections that the dynamic configuration `after` would newly reject. `local` is the
/// configuration of any member. Blocks to resolve the members' hosts.
pub fn lockouts(
    local: Option<&PostgresOptions>,
    cluster: &Cluster,
    before: &str,
    after: &str,
) -> Vec<Error> {
    let Some(options) = local.cloned().or_else(|| published_roles(cluster)) else {
        return Vec::new();
    };
    let mut errors = BTreeSet::new();
    for role in RoleClass::ALL {
        let [old, new] = [before, after].map(|it| rules(&options, it, role));
        if old == new {
            continue;
        }
        let mut logins = own_logins(&options, local.is_some());
        if role != RoleClass::Replica && cluster.members.len() > 1 {
            let hosts = cluster.members.values().filter_map(|it| it.doc.endpoint());
            logins.extend(hosts.flat_map(|(host, _)| member_logins(&options, after, &host)));
        }
        if role != RoleClass::Replica {
            let site = DynamicConfig::first(after)
                .ok()
                .and_then(|it| it.settings.remote_site?.host);
            let hosts = site.iter().flat_map(|it| it.split(','));
            logins.extend(hosts.flat_map(|it| member_logins(&options, after, it.trim())));
        }
        for alternatives in logins {
            let admits = |lines: &[String]| alternatives.iter().any(|it| it.is_admitted(lines));
            if admits(&old) && !admits(&new) {
                let Login {
                    address,
                    database,
                    user,
                } = &alternatives[0];
                let source = address.map_or("the Unix socket".to_owned(), |it| it.to_string());
                errors.insert(format!("{user} to {database} from {source}"));
            }
        }
    }
    let list = Vec::from_iter(errors).join(", ");
    Vec::from_iter((!list.is_empty()).then(|| {
        err!(
            "pg_hba.conf would reject connections that pgherd needs: {list}",
            hint = "keep a rule that admits them"
        )
    }))
}

/// Whether a member on this host could clone, stream and be rewound. Blocks to resolve the host.
pub fn admits_member(options: &PostgresOptions, dynamic: &str, host: &str) -> bool {
    let lines = rules(options, dynamic, RoleClass::Primary);
    member_logins(options, dynamic, host)
        .iter()
        .all(|alternatives| alternatives.iter().any(|it| it.is_admitted(&lines)))
}

/// A command on another machine knows only the names of the roles.
fn published_roles(cluster: &Cluster) -> Option<PostgresOptions> {
    let list = cluster
        .members
        .values()
        .find_map(|it| it.doc.shared_settings.get("postgresql.authentication"))?;
    let mut options = PostgresOptions::new(MemberName::default(), "", Path::new(""));
    let roles = [
        &mut options.superuser,
        &mut options.replication,
        options.rewind.get_or_insert_default(),
    ];
    for (role, name) in roles.into_iter().zip(list.split(", ")) {
        role.username = Some(name.to_owned());
    }
    Some(options)
}

/// Empty if pgherd does not write the file.
fn rules(options: &PostgresOptions, dynamic: &str, role: RoleClass) -> Vec<String> {
    let dynamic = DynamicConfig::first(dynamic).unwrap_or_default();
    let config = ServerConfig::merge(options, &dynamic, &FindingSet::default());
    match &config.for_role(role).pg_hba[..] {
        [] => Vec::new(),
        lines => config
            .networks
            .around(lines, &options.user_of(&options.replication)),
    }
}

/// Of each inner list, one login must be admitted.
fn own_logins(options: &PostgresOptions, is_known: bool) -> Vec<Vec<Login>> {
    let addresses = match options.use_unix_socket {
        true => vec![None],
        false => resolve(&options.local_tcp_host()),
    };
    Vec::from_iter(is_known.then(|| {
        logins(
            &addresses,
            &options.database,
            &options.user_of(&options.superuser),
        )
    }))
}

fn member_logins(options: &PostgresOptions, dynamic: &str, host: &str) -> Vec<Vec<Login>> {
    let addresses = resolve(host);
    let mut all = vec![logins(
        &addresses,
        REPLICATION,
        &options.user_of(&options.replication),
    )];
    if DynamicConfig::first(dynamic).is_ok_and(|it| it.settings.rewind.use_pg_rewind == Some(true))
    {
        let role = options.rewind.as_ref().unwrap_or(&options.superuser);
        all.push(logins(
            &addresses,
            &options.database,
            &options.user_of(role),
        ));
    }
    all
}

fn logins(addresses: &[Option<IpAddr>], database: &str, user: &str) -> Vec<Login> {
    addresses
        .iter()
        .map(|&address| Login {
            address,
            database: database.to_owned(),
            user: user.to_owned(),
        })
        .collect()
}

/// Debian maps a machine's own name to 127.0.1.1, from which no connection comes.
fn resolve(host: &str) -> Vec<Option<IpAddr>> {
    let addresses = (host, 0)
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .map(|it| it.ip());
    addresses
        .filter(|it| *it != IpAddr::from([127, 0, 1, 1]))
        .map(Some)
        .collect()
}

impl Login {
    fn is_admitted(&self, lines: &[String]) -> bool {
        let mut rules = lines.iter().flat_map(|it| it.lines());
        rules
            .find_map(|it| self.verdict(it))
            .unwrap_or(lines.is_empty())
    }

    /// `None` if the next rule applies.
    fn verdict(&self, line: &str) -> Option<bool> {
        let line = line.split('#').next()?.replace('"', "").replace(", ", ",");
        let fields = Vec::from_iter(line.split_whitespace());
        let [kind, databases, users, rest @ ..] = &fields[..] else {
            return (!fields.is_empty()).then_some(true);
        };
        let matches = [
            self.matches_source(kind, rest),
            matches_name(databases, &self.database, self.database != REPLICATION),
            matches_name(users, &self.user, true),
        ];
        match rest.contains(&"reject") {
            true => (matches == [Some(true); 3]).then_some(false),
            false => (!matches.contains(&Some(false))).then_some(true),
        }
    }

    /// `None` if that is unknown.
    fn matches_source(&self, kind: &str, fields: &[&str]) -> Option<bool> {
        let Some(address) = self.address.filter(|_| kind != "local") else {
            return Some(kind == "local" && self.address.is_none());
        };
        let is_inside = match *fields {
            ["all", ..] => true,
            [first, second, ..] => {
                let with_mask =
                    || IpNet::with_netmask(first.parse().ok()?, second.parse().ok()?).ok();
                first.parse().ok().or_else(with_mask)?.contains(&address)
            }
            _ => return None,
        };
        (kind == "host" || !is_inside).then_some(is_inside)
    }
}

/// `None` if that is unknown.
fn matches_name(list: &str, name: &str, all_matches: bool) -> Option<bool> {
    let is_listed = list
        .split(',')
        .any(|it| it == name || (all_matches && it == "all"));
    let is_indirect = list
        .split(',')
        .any(|it| it.starts_with(['+', '/', '@']) || it.starts_with("same"));
    (is_listed || !is_indirect).then_some(is_listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_decides() {
        let login = &logins(&resolve("10.0.0.1"), REPLICATION, "r")[0];
        for (rules, is_admitted) in [
            ("host all all all md5", false),
            ("local replication all peer", false),
            ("host replication other all md5", false),
            ("host replication r 10.0.1.0/24 md5", false),
            (
                "host all,replication all 10.0.0.0/8 reject\nhost replication r all md5",
                false,
            ),
            (
                "hostnossl replication all all reject\nhost replication r all md5",
                true,
            ),
            (
                "hostssl replication \"r\" 10.0.0.0 255.0.0.0 md5 # reject",
                true,
            ),
            ("host replication +group db.example md5", true),
            ("include more.conf", true),
        ] {
            assert_eq!(
                login.is_admitted(&[rules.to_owned()]),
                is_admitted,
                "{rules}"
            );
        }
    }

    #[test]
    fn the_other_site_cannot_be_locked_out() {
        let options = PostgresOptions::new("a".into(), "", Path::new(""));
        let [before, after] = [&["10.0.0.4"][..], &[]].map(|allowed| {
let section = serde_json::json!({"pg_hba": ["host all all all md5"], "allowed_networks": allowed});
serde_json::json!({"remote_site": {"host": "10.0.0.4"}, "postgresql": section}).to_string()
});
        let check = |old, new| lockouts(Some(&options), &Cluster::default(), old, new).len();
        assert_eq!((check(&before, &after), check(&after, &before)), (1, 0));
    }
}
