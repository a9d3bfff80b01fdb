//! `ctl`: client configuration for requests to the members' REST APIs. Unset keys default to the
//! `restapi` section.

use super::error::SettingsError;
use super::restapi::{BasicCredentials, authentication};
use super::section::Section;
use super::{paths, tls};
use pgherd_api_client::{Login, Rest};
use pgherd_tls::{ClientFiles, Issuer, PemFile};

#[derive(Clone, PartialEq, Debug)]
pub struct Ctl {
    /// Credentials for unsafe (state-changing) requests.
    pub login: Option<BasicCredentials>,
    /// CA certificates and the client certificate. `None` if no TLS key is set, in which case no
    /// member is expected to use TLS.
    pub tls: Option<ClientFiles>,
    /// The members use `restapi.managed_tls`.
    pub managed_tls: bool,
}

impl Ctl {
    pub fn client(&self) -> Rest {
        let login = self.login.as_ref().map(|it| Login {
            username: it.username.clone(),
            password: it.password.expose().to_owned(),
            for_plain_reads: !self.managed_tls,
        });
        Rest::new(self.tls.clone().unwrap_or_default(), login)
    }

    /// The TLS configuration for the agents of the managed store, if they use HTTPS. With
    /// `restapi.managed_tls` they do not, because a witness has no certificate.
    pub fn https(&self, is_used: bool) -> Option<ClientFiles> {
        (is_used && !self.managed_tls).then(|| self.tls.clone().unwrap_or_default())
    }
}

/// `restapi` provides the default certificates. `restapi_login` provides the default credentials,
/// so that a caller that has already read them does not repeat their warnings. `issuer` replaces all
/// certificate files. `managed_ca` applies unless a CA file is configured.
pub fn read(
    section: &Section,
    restapi: &Section,
    issuer: Option<Issuer>,
    managed_ca: Option<PemFile>,
    restapi_login: impl FnOnce() -> Result<Option<BasicCredentials>, SettingsError>,
) -> Result<Ctl, SettingsError> {
    let login = authentication(section)?.map_or_else(restapi_login, |login| Ok(Some(login)))?;
    let named = paths::read(section, "cacert")?;
    let authorities =
        named.map_or_else(|| paths::read(restapi, "cafile"), |file| Ok(Some(file)))?;
    let identity = tls::identity(section)?;
    let insecure = section.flag("insecure")?.unwrap_or(false);
    if issuer.is_some() && (authorities.is_some() || identity.is_some()) {
        let key = if identity.is_some() {
            "certfile"
        } else {
            "cacert"
        };
        return Err(section.error(key, tls::conflicts_with_issuer()));
    }
    let managed_tls = managed_ca.is_some();
    let inline = managed_ca.filter(|_| authorities.is_none());
    let authorities = authorities.or_else(|| Some(inline.as_ref()?.path.clone()));
    let wanted = issuer.is_some()
        || authorities.is_some()
        || identity.is_some()
        || insecure
        || paths::read(restapi, "certfile")?.is_some();
    Ok(Ctl {
        login,
        managed_tls,
        tls: wanted.then_some(ClientFiles {
            authorities,
            identity,
            inline: inline.into_iter().collect(),
            insecure,
            issuer,
            ..ClientFiles::default()
        }),
    })
}
