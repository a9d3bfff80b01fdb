//! Predicts whether the configured `pg_hba` admits the connections that the agents need. A rule that
//! cannot be evaluated here, such as one with a host name or a group, is assumed to admit them.
//! A method that relies on another system is not, because that system would not know the agent's roles.

use super::options::PostgresOptions;
use super::server_config::ServerConfig;
use ipnet::IpNet;
use pgherd_conditions::FindingSet;
use pgherd_dynamic_config::{DynamicConfig, RoleClass};
use pgherd_sql_client::credentials::Credentials;
use pgherd_types::{Cluster, Error, MemberName, err};
use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

const REPLICATION: &str = "replication";
const CERTIFICATE: &str = "sslcert";
/// These methods do not check the password that pgherd has assigned to the role.
const EXTERNAL_METHODS: [&str; 8] = [
    "bsd", "gss", "ident", "ldap", "oauth", "pam", "radius", "sspi",
];

/// What the rules do with a login, from worst to best.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Admission {
    Rejected,
    /// It needs another system, or a client certificate that is not configured.
    Doubtful,
    Admitted,
}

struct Login {
    /// `None` for the Unix socket.
    address: Option<IpAddr>,
    database: String,
    user: String,
    /// True if that is unknown.
    has_certificate: bool,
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
            if best_admission(&alternatives, &new) < best_admission(&alternatives, &old) {
                let Login {
                    address,
                    database,
                    user,
                    ..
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
            hint = "admit these roles with scram-sha-256, before any rule with another method such as ldap; a hostssl rule needs ssl = on"
        )
    }))
}

/// Whether a member on this host could clone, stream and be rewound. Blocks to resolve the host.
pub fn admits_member(options: &PostgresOptions, dynamic: &str, host: &str) -> bool {
    let lines = rules(options, dynamic, RoleClass::Primary);
    member_logins(options, dynamic, host)
        .iter()
        .all(|alternatives| best_admission(alternatives, &lines) > Admission::Rejected)
}

fn best_admission(alternatives: &[Login], lines: &[String]) -> Admission {
    let admissions = alternatives.iter().map(|login| login.admission(lines));
    admissions.max().unwrap_or(Admission::Rejected)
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
        // The role may have a certificate.
        role.extra.insert(CERTIFICATE.to_owned(), String::new());
    }
    Some(options)
}

/// Empty if pgherd does not write the file.
fn rules(options: &PostgresOptions, dynamic: &str, role: RoleClass) -> Vec<String> {
    let dynamic = DynamicConfig::first(dynamic).unwrap_or_default();
    let config = ServerConfig::merge(options, &dynamic, &FindingSet::default());
    let mut lines = match &config.for_role(role).pg_hba[..] {
        [] => Vec::new(),
        lines => config
            .networks
            .around(lines, &options.user_of(&options.replication)),
    };
    if config.disables_tls(role) {
        // An empty list would stand for an unknown file.
        let is_void = |line: &&mut String| line.trim_start().starts_with("hostssl");
        lines.iter_mut().filter(is_void).for_each(String::clear);
    }
    lines
}

/// Of each inner list, one login must be admitted.
fn own_logins(options: &PostgresOptions, is_known: bool) -> Vec<Vec<Login>> {
    let addresses = match options.use_unix_socket {
        true => vec![None],
        false => resolve(&options.local_tcp_host()),
    };
    let own = || logins(&addresses, &options.database, options, &options.superuser);
    Vec::from_iter(is_known.then(own))
}

fn member_logins(options: &PostgresOptions, dynamic: &str, host: &str) -> Vec<Vec<Login>> {
    let addresses = resolve(host);
    let mut all = vec![logins(
        &addresses,
        REPLICATION,
        options,
        &options.replication,
    )];
    if DynamicConfig::first(dynamic).is_ok_and(|it| it.settings.rewind.use_pg_rewind == Some(true))
    {
        let role = options.rewind.as_ref().unwrap_or(&options.superuser);
        all.push(logins(&addresses, &options.database, options, role));
    }
    all
}

fn logins(
    addresses: &[Option<IpAddr>],
    database: &str,
    options: &PostgresOptions,
    role: &Credentials,
) -> Vec<Login> {
    addresses
        .iter()
        .map(|&address| Login {
            address,
            database: database.to_owned(),
            user: options.user_of(role),
            has_certificate: role.extra.contains_key(CERTIFICATE),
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
    fn admission(&self, lines: &[String]) -> Admission {
        if lines.is_empty() {
            return Admission::Admitted;
        }
        let mut rules = lines.iter().flat_map(|it| it.lines());
        rules
            .find_map(|rule| self.verdict(rule))
            .unwrap_or(Admission::Rejected)
    }

    /// `None` if the next rule applies.
    fn verdict(&self, line: &str) -> Option<Admission> {
        let line = line.split('#').next()?.replace('"', "").replace(", ", ",");
        let fields = Vec::from_iter(line.split_whitespace());
        let [kind, databases, users, rest @ ..] = &fields[..] else {
            return (!fields.is_empty()).then_some(Admission::Admitted);
        };
        let admission = self.admission_by(rest);
        // A connection uses TLS if it can, and is not repeated without it after a failed login.
        let kind = match (*kind, admission) {
            ("hostssl", Admission::Doubtful) => "host",
            (kind, _) => kind,
        };
        let matches = [
            self.matches_source(kind, rest),
            matches_name(databases, &self.database, self.database != REPLICATION),
            matches_name(users, &self.user, true),
        ];
        let applies = match admission {
            Admission::Admitted => !matches.contains(&Some(false)),
            Admission::Doubtful | Admission::Rejected => matches == [Some(true); 3],
        };
        applies.then_some(admission)
    }

    /// The effect of a rule with these fields after the user name, if it matches.
    fn admission_by(&self, fields: &[&str]) -> Admission {
        let needs_certificate =
            |field: &str| field == "cert" || field.starts_with("clientcert=verify");
        let is_doubtful = |field: &&str| {
            EXTERNAL_METHODS.contains(field) || (needs_certificate(field) && !self.has_certificate)
        };
        if fields.contains(&"reject") {
            Admission::Rejected
        } else if fields.iter().any(is_doubtful) {
            Admission::Doubtful
        } else {
            Admission::Admitted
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

    fn replication_login() -> Login {
        Login {
            address: Some([10, 0, 0, 1].into()),
            database: REPLICATION.to_owned(),
            user: "r".to_owned(),
            has_certificate: false,
        }
    }

    #[test]
    fn a_method_that_the_agent_cannot_use_is_doubtful() {
        for (first, expected) in [
            (
                "host replication all all ldap ldapserver=a ldapprefix=\"cn=\"",
                Admission::Doubtful,
            ),
            (
                "hostssl replication all 10.0.0.0/8 radius",
                Admission::Doubtful,
            ),
            ("hostssl replication all all cert", Admission::Doubtful),
            (
                "hostssl replication all all md5 clientcert=verify-full",
                Admission::Doubtful,
            ),
            ("host replication +staff all ldap", Admission::Admitted),
            ("host replication all 10.1.0.0/16 ldap", Admission::Admitted),
            ("local replication all pam", Admission::Admitted),
        ] {
            let rules = [first, "host replication r all md5"].map(str::to_owned);
            assert_eq!(replication_login().admission(&rules), expected, "{first}");
        }
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let login = replication_login();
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
                login.admission(&[rules.to_owned()]) == Admission::Admitted,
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
