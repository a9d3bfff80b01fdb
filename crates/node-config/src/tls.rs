//! Paths of certificates, keys and CA files. The files are read later, when they are used.

use super::error::SettingsError;
use super::paths;
use super::section::Section;
use pgherd_tls::{IdentityFiles, Issuer, Password, ServerFiles, ServerIdentity, VerifyClient};
use pgherd_types::{Error, err};

pub(super) fn conflicts_with_issuer() -> Error {
    err!(
        "conflicts with store.secure_restapi, which derives all certificates from store.secret",
        hint = "remove one of them"
    )
}

/// `certfile`, `keyfile` and `keyfile_password`.
pub fn identity(section: &Section) -> Result<Option<IdentityFiles>, SettingsError> {
    let (certificate, key) = (
        paths::read(section, "certfile")?,
        paths::read(section, "keyfile")?,
    );
    let password = section.text("keyfile_password")?.map(Password::new);
    if certificate.is_none() && key.is_some() {
        section.warn("keyfile", "has no effect without certfile");
    }
    Ok(certificate.map(|certificate| IdentityFiles {
        certificate,
        key,
        password,
    }))
}

/// The HTTPS configuration of the REST API. All of its keys require `certfile` or an issuer.
pub fn server(
    section: &Section,
    issuer: Option<Issuer>,
) -> Result<Option<ServerFiles>, SettingsError> {
    let authorities = paths::read(section, "cafile")?;
    let verify_client = verify_client(section, issuer.is_some())?;
    let ciphers = ciphers(section)?;
    if let Some(issuer) = issuer {
        if let Some(key) = ["certfile", "keyfile", "cafile"]
            .into_iter()
            .find(|key| section.raw(key).is_some())
        {
            return Err(section.error(key, conflicts_with_issuer()));
        }
        return Ok(Some(ServerFiles {
            identity: ServerIdentity::Issued(issuer),
            authorities,
            verify_client,
            ciphers,
        }));
    }
    let Some(identity) = identity(section)? else {
        if verify_client != VerifyClient::None {
            return Err(section.error(
                "verify_client",
                "requires certfile, because clients can present a certificate only over TLS",
            ));
        }
        return Ok(None);
    };
    if verify_client != VerifyClient::None && authorities.is_none() {
        return Err(section.error(
            "verify_client",
            "requires cafile, which is used to verify client certificates",
        ));
    }
    Ok(Some(ServerFiles {
        identity: identity.into(),
        authorities,
        verify_client,
        ciphers,
    }))
}

pub(super) fn ciphers(section: &Section) -> Result<Option<String>, SettingsError> {
    Ok(section.text("ciphers")?.filter(|text| !text.is_empty()))
}

/// With an issuer every member has a client certificate, so changes require one by default.
fn verify_client(section: &Section, has_issuer: bool) -> Result<VerifyClient, SettingsError> {
    match section
        .text("verify_client")?
        .map(|text| text.to_ascii_lowercase())
        .as_deref()
    {
        None if has_issuer => Ok(VerifyClient::Optional),
        None | Some("none" | "") => Ok(VerifyClient::None),
        Some("optional") => Ok(VerifyClient::Optional),
        Some("required") => Ok(VerifyClient::Required),
        Some(_) => Err(section.error("verify_client", "must be none, optional or required")),
    }
}
