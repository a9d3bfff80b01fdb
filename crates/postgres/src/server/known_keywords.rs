//! Removes keywords from `postgresql.authentication` that the installed libpq does not know yet.
//! With such a keyword PostgreSQL's client tools could not connect at all.

use crate::conditions::SETTING_IGNORED;
use crate::settings::options::PostgresOptions;
use pgherd_conditions::FindingSet;
use pgherd_sql_client::credentials::Credentials;
use pgherd_types::{Error, err};

/// The first version whose libpq knows a keyword.
pub(crate) const KNOWN_SINCE: [(&str, u32); 4] = [
    ("channel_binding", 13),
    ("sslpassword", 13),
    ("sslcrldir", 14),
    ("sslnegotiation", 17),
];

/// Removes the keywords that the installed version does not know, and reports them.
pub(crate) fn leave_out_unknown(options: &mut PostgresOptions, findings: &FindingSet) {
    findings.set_joined(&SETTING_IGNORED, "authentication", &remove_unknown(options));
}

fn remove_unknown(options: &mut PostgresOptions) -> Vec<Error> {
    let mut ignored = Vec::new();
    let is_recent = |keyword: &String| KNOWN_SINCE.iter().any(|(recent, _)| recent == keyword);
    let logins = [
        Some(&options.superuser),
        Some(&options.replication),
        options.rewind.as_ref(),
    ];
    let uses_recent_keyword = logins
        .into_iter()
        .flatten()
        .any(|credentials| credentials.extra.keys().any(is_recent));
    if !uses_recent_keyword {
        return ignored;
    }
    let Some(installed) = options.binary_major_version() else {
        return ignored;
    };
    let PostgresOptions {
        superuser,
        replication,
        rewind,
        ..
    } = options;
    for (section, credentials) in [
        ("superuser", Some(superuser)),
        ("replication", Some(replication)),
        ("rewind", rewind.as_mut()),
    ] {
        let Some(Credentials { extra, .. }) = credentials else {
            continue;
        };
        for (keyword, since) in KNOWN_SINCE {
            let is_unknown = installed < since;
            if is_unknown && extra.remove(keyword).is_some() {
                ignored.push(err!(
                    "ignoring postgresql.authentication.{section}.{keyword}: it requires \
                     PostgreSQL {since} or later, but version {installed} is installed",
                    hint = "remove it, or upgrade PostgreSQL"
                ));
            }
        }
    }
    ignored
}
