//! TLS to PostgreSQL by the rules of libpq. The keywords are those of `postgresql.authentication`:
//! `sslmode`, which is `prefer` by default, and the files for it.

use crate::credentials::Credentials;
use crate::error::SqlError;
use pgherd_tls::{ClientFiles, IdentityFiles, Names, Password, Revocations, fingerprint_of};
use pgherd_types::{Error, Result, bail, err};
use std::path::{Path, PathBuf};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode, SslNegotiation};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The directory below the home directory where libpq looks for certificates by default.
const HOME: &str = ".postgresql";
/// This value of `sslrootcert` selects the operating system's trusted CAs.
const SYSTEM_CAS: &str = "system";

/// Whether one connection attempt uses TLS.
pub(crate) enum TlsMode {
    /// Without TLS.
    Plain,
    /// With TLS if the server supports it.
    Preferred(MakeRustlsConnect),
    /// With TLS or not at all.
    Required(MakeRustlsConnect),
}

impl TlsMode {
    /// The mode in terms of tokio-postgres.
    pub fn mode(&self) -> SslMode {
        match self {
            Self::Plain => SslMode::Disable,
            Self::Preferred(_) => SslMode::Prefer,
            Self::Required(_) => SslMode::Require,
        }
    }
}

/// The modes to try with these credentials, in this order: if the server refuses one, the next one
/// is tried. `certificate` is the certificate file of this node's own server. It is trusted even if
/// it names another host. As in libpq, unusable files rule out only the attempt with TLS.
pub(crate) fn tls_modes(
    credentials: &Credentials,
    certificate: Option<&Path>,
) -> Result<Vec<Result<TlsMode, SqlError>>, SqlError> {
    let unusable =
        |cause: Error| SqlError::Unreachable(err!("postgresql.authentication", source = cause));
    let tls = || tls(credentials, certificate).map_err(unusable);
    Ok(match mode_of(credentials) {
        "disable" => vec![Ok(TlsMode::Plain)],
        "allow" => vec![Ok(TlsMode::Plain), tls().map(TlsMode::Required)],
        "prefer" => vec![tls().map(TlsMode::Preferred), Ok(TlsMode::Plain)],
        "require" | "verify-ca" | "verify-full" => vec![Ok(TlsMode::Required(tls()?))],
        other => {
            let cause = err!(
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full, not {other}"
            );
            return Err(unusable(cause));
        }
    })
}

impl Credentials {
    /// Why no connection with these credentials can use TLS. Blocks until the files are read.
    pub fn tls_problem(&self) -> Option<String> {
        let problem = match tls_modes(self, None) {
            Ok(modes) => modes.into_iter().find_map(Result::err),
            Err(problem) => Some(problem),
        };
        problem.map(|problem| problem.to_string())
    }
}

/// Applies the keywords that are not about certificates.
pub(crate) fn configure(config: &mut Config, credentials: &Credentials) {
    let keyword = |name: &str| credentials.extra.get(name).map(String::as_str);
    match keyword("channel_binding") {
        Some("disable") => config.channel_binding(ChannelBinding::Disable),
        Some("require") => config.channel_binding(ChannelBinding::Require),
        _ => config.channel_binding(ChannelBinding::Prefer),
    };
    if keyword("sslnegotiation") == Some("direct") {
        config.ssl_negotiation(SslNegotiation::Direct);
    }
}

fn mode_of(credentials: &Credentials) -> &str {
    credentials
        .extra
        .get("sslmode")
        .map_or("prefer", String::as_str)
}

/// As in libpq, the server certificate is verified in every mode if a root certificate file exists.
fn tls(credentials: &Credentials, certificate: Option<&Path>) -> Result<MakeRustlsConnect> {
    let keyword = |name: &str| credentials.extra.get(name).map(String::as_str);
    let mode = mode_of(credentials);
    let root_cert = keyword("sslrootcert");
    let trusts_system = root_cert == Some(SYSTEM_CAS);
    let authorities = if trusts_system {
        None
    } else {
        file(root_cert, "root.crt")
    };
    let has_no_ca = authorities.is_none() && !trusts_system;
    if has_no_ca && mode.starts_with("verify-") {
        let missing = root_cert.map_or_else(|| format!("~/{HOME}/root.crt"), str::to_owned);
        bail!("sslmode {mode} requires a root certificate: {missing} does not exist");
    }
    let client_cert = file(keyword("sslcert"), "postgresql.crt");
    let identity = client_cert.map(|certificate| IdentityFiles {
        certificate,
        key: file(keyword("sslkey"), "postgresql.key"),
        password: credentials.extra.get("sslpassword").map(Password::new),
    });
    let names = if mode == "verify-full" || trusts_system {
        Names::Checked
    } else {
        Names::Any
    };
    let own_server: Vec<String> = certificate
        .and_then(|file| fingerprint_of(file).ok())
        .into_iter()
        .collect();
    let revocation_lists = match authorities {
        Some(_) => revocation_lists(keyword("sslcrl"), keyword("sslcrldir")),
        None => Vec::new(),
    };
    let config = ClientFiles {
        authorities,
        identity,
        insecure: has_no_ca,
        ..ClientFiles::default()
    }
    .read()
    .and_then(|files| {
        files.for_postgresql(names, &own_server, Revocations::read(&revocation_lists)?)
    });
    config.map(MakeRustlsConnect::new)
}

/// The default file applies only if neither keyword is set. `openssl rehash` names the lists in a
/// directory `HASH.r0`, `HASH.r1` and so on.
fn revocation_lists(list: Option<&str>, directory: Option<&str>) -> Vec<PathBuf> {
    let Some(directory) = directory else {
        return file(list, "root.crl").into_iter().collect();
    };
    let is_list = |path: &PathBuf| {
        let number = path
            .extension()
            .and_then(|it| it.to_str()?.strip_prefix('r'));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let hashed = entries.map(|entry| entry.path()).filter(is_list);
    hashed
        .chain(list.map(PathBuf::from))
        .filter(|path| path.exists())
        .collect()
}

/// The configured file, or the one with the default name below the home directory; `None` if it
/// does not exist.
fn file(configured: Option<&str>, default_name: &str) -> Option<PathBuf> {
    let file = match configured {
        Some(path) => PathBuf::from(path),
        None => std::env::home_dir()?.join(HOME).join(default_name),
    };
    file.exists().then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(extra: &[(&str, &str)]) -> Result<Vec<SslMode>> {
        let extra = extra
            .iter()
            .map(|(keyword, value)| ((*keyword).to_owned(), (*value).to_owned()))
            .collect();
        let credentials = Credentials {
            extra,
            ..Credentials::default()
        };
        tls_modes(&credentials, None)
            .map(|tls_modes| tls_modes.iter().flatten().map(TlsMode::mode).collect())
            .map_err(Into::into)
    }

    #[test]
    fn an_unusable_certificate_is_reported_even_if_tls_is_optional() {
        let problem = |mode: &str| {
            let extra =
                [("sslmode", mode), ("sslcert", "/")].map(|(k, v)| (k.to_owned(), v.to_owned()));
            Credentials {
                extra: extra.into(),
                ..Credentials::default()
            }
            .tls_problem()
        };
        assert!(problem("prefer").unwrap().contains("not a regular file"));
        assert!(problem("require").is_some());
        assert_eq!(problem("disable"), None);
    }

    #[test]
    fn the_modes_are_those_of_libpq() {
        assert_eq!(shown(&[]), Ok(vec![SslMode::Prefer, SslMode::Disable]));
        assert_eq!(
            shown(&[("sslmode", "allow")]),
            Ok(vec![SslMode::Disable, SslMode::Require])
        );
        assert_eq!(shown(&[("sslmode", "disable")]), Ok(vec![SslMode::Disable]));
        assert_eq!(
            shown(&[("sslmode", "require"), ("sslrootcert", "/none")]),
            Ok(vec![SslMode::Require])
        );
        assert_eq!(shown(&[("sslcert", "/")]), Ok(vec![SslMode::Disable]));
        assert!(shown(&[("sslcert", "/"), ("sslmode", "require")]).is_err());
        for (mode, cause) in [
            ("verify-full", "/none does not exist"),
            ("sometimes", "sslmode must be disable"),
        ] {
            let found = shown(&[("sslmode", mode), ("sslrootcert", "/none")]).unwrap_err();
            assert!(found.to_string().contains(cause), "{found}");
        }
    }
}
