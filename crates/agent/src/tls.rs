//! The certificates for the REST API and for requests to other members.
//!
//! The files are read at startup and on every configuration reload. A new fingerprint is published
//! in the member key before the API presents the certificate, so the old certificate stays in use
//! during a DCS outage. Open connections are not affected. If any file is invalid, the whole reload
//! is rejected, because a partial change is harder to diagnose than none.

use crate::expiries::Pair;
use pgherd_actors::wiring::{PeerAccess, PeerLogin};
use pgherd_messages::events::{EventInput, EventSink};
use pgherd_node_config::NodeSettings;
use pgherd_node_config::ctl::Ctl;
use pgherd_node_config::restapi::RestApi;
use pgherd_tls::{ClientMaterial, MemberTls, ServerMaterial, Unnamed, VerifyClient};
use pgherd_types::{Error, Result, err, log_warning};
use pgherd_web::ListenerTls;
use serde_json::json;

#[derive(Clone)]
pub struct Certificates {
    server: Option<(ServerMaterial, ListenerTls)>,
    client: (ClientMaterial, MemberTls),
}

impl Certificates {
    /// The error names the section and the file.
    pub fn read(settings: &NodeSettings) -> Result<Self> {
        Self::of(&settings.restapi, &settings.ctl)
    }

    pub fn of(restapi: &RestApi, ctl: &Ctl) -> Result<Self> {
        let of = |section: &'static str| move |e: Error| err!("{section}", source = e);
        let server = restapi.tls.as_ref().map(|files| {
            let material = files.read()?;
            let tls = ListenerTls::new(&material)?;
            Ok((material, tls))
        });
        // Other members may use TLS even if this one does not.
        let client = ctl
            .tls
            .clone()
            .unwrap_or_default()
            .read()
            .and_then(|material| {
                let members = material.for_members(Unnamed::Taken)?;
                Ok((material, members))
            });
        Ok(Self {
            server: server.transpose().map_err(of("restapi"))?,
            client: client.map_err(of("ctl"))?,
        })
    }

    /// The fingerprint of the REST API's certificate, for the member key.
    pub fn fingerprint(&self) -> Option<String> {
        self.server
            .as_ref()
            .and_then(|(material, _)| material.identity().fingerprint().ok())
    }

    /// Returns this node's certificates that clients with the same TLS configuration will reject.
    pub fn refusals(&self, settings: &NodeSettings) -> Vec<Refusal> {
        let Some((server, _)) = &self.server else {
            return Vec::new();
        };
        let (client, members) = &self.client;
        let host = &settings.restapi.connect_address.host;
        let served = server.identity().certificates().unwrap_or_default();
        let refused_by_clients = members.refusal(&served, host).map(|cause| Refusal {
            setting: match settings.restapi.has_managed_tls() {
                true => "restapi.managed_tls",
                false => "restapi.certfile",
            },
            cause: cause.into(),
            consequence: err!(
                "pgherd members accept it by its fingerprint in the member key, but Patroni and \
                 other clients that verify certificates do not"
            ),
            level: log::Level::Warn,
        });
        let cause = client
            .identity()
            .and_then(|identity| server.refusal_of_client(identity).ok()?);
        let refused_by_members = cause.map(|cause| Refusal {
            setting: "ctl.certfile",
            cause: cause.into(),
            consequence: err!(
                "members with the same restapi.cafile will reject this node's requests, so a \
                 failover cannot compare WAL positions",
                hint = "add the certificate or its CA to restapi.cafile on all members"
            ),
            level: log::Level::Error,
        });
        refused_by_clients
            .into_iter()
            .chain(refused_by_members)
            .collect()
    }

    /// Those of the REST API, and those for requests to other members.
    pub fn expiries(&self) -> (Pair, Pair) {
        let server = self.server.as_ref().map(|(it, _)| it.expiries());
        (server.unwrap_or_default(), self.client.0.expiries())
    }

    /// The certificates on disk, if they replace one that is about to expire.
    pub fn renewed(&self, settings: &NodeSettings) -> Option<Self> {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let all = |it: &Self| <[Pair; 2]>::from(it.expiries()).concat();
        let loaded = all(self);
        (loaded.iter().flatten()).find_map(|it| it.warning(now))?;
        let on_disk = Self::read(settings).ok()?;
        let mut pairs = loaded.into_iter().zip(all(&on_disk));
        (pairs.any(|(old, new)| pgherd_tls::Expiry::is_renewed(old, new, now))).then_some(on_disk)
    }

    pub fn listener(&self) -> Option<ListenerTls> {
        self.server.as_ref().map(|(_, tls)| tls.clone())
    }

    pub fn server_material(&self) -> Option<ServerMaterial> {
        self.server.as_ref().map(|(material, _)| material.clone())
    }

    /// Returns the TLS configuration and the credentials for requests to other members.
    pub fn peers(&self, settings: &NodeSettings) -> PeerAccess {
        let login = settings.ctl.login.as_ref();
        PeerAccess {
            login: login.map(|login| PeerLogin {
                username: login.username.clone(),
                password: login.password.expose().to_owned(),
            }),
            tls: Some(self.client.1.clone()),
        }
    }

    /// True if the REST API's certificate or TLS configuration has changed.
    pub fn server_differs(&self, other: &Self) -> bool {
        self.server_material() != other.server_material()
    }
}

/// A certificate that other members or clients will reject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The configuration key of the certificate.
    pub setting: &'static str,
    pub cause: Error,
    /// Who rejects the certificate, and what fails as a result.
    pub consequence: Error,
    pub level: log::Level,
}

/// Logs each problem and records an event. This happens when the files are read, so that the
/// problem is known before a failover depends on them.
pub fn report(refusals: &[Refusal], events: &EventSink) {
    log_refusals(refusals);
    for Refusal { setting, cause, .. } in refusals {
        events.send(EventInput::Happened(
            "certificate.refused",
            json!({"setting": setting, "why": cause}),
        ));
    }
}

pub fn log_refusals(refusals: &[Refusal]) {
    for Refusal {
        setting,
        cause,
        consequence,
        level,
    } in refusals
    {
        log::log!(
            *level,
            "the certificate in {setting} will fail verification: {cause}; {consequence}"
        );
    }
}

/// Warns about valid configurations that prevent members from reaching each other.
pub fn warn(settings: &NodeSettings) {
    let verify_client = settings
        .restapi
        .tls
        .as_ref()
        .map_or(VerifyClient::None, |tls| tls.verify_client);
    let has_no_certificate = settings
        .ctl
        .tls
        .as_ref()
        .is_none_or(|tls| tls.identity.is_none() && tls.issuer.is_none());
    match verify_client {
        VerifyClient::Required if has_no_certificate => log_warning!(
            "restapi.verify_client is required, but ctl.certfile is not set: members with this \
             configuration cannot query each other, so failover is impossible",
            hint = "set ctl.certfile on all members"
        ),
        VerifyClient::Optional if has_no_certificate => log_warning!(
            "restapi.verify_client is optional, but ctl.certfile is not set: members with this \
             configuration reject each other's requests in failsafe mode",
            hint = "set ctl.certfile on all members"
        ),
        VerifyClient::None | VerifyClient::Optional | VerifyClient::Required => {}
    }
    if settings.ctl.tls.as_ref().is_some_and(|tls| tls.insecure) {
        log_warning!(
            "ctl.insecure is set: certificates of other members are not verified",
            hint = "remove ctl.insecure and set ctl.cacert"
        );
    }
}

/// The fingerprint of the certificate in `restapi.certfile`, if the file is usable. A certificate
/// that the agent issues exists only in its memory, and is verified by its CA.
pub fn api_fingerprint(settings: &NodeSettings) -> Option<String> {
    match settings.restapi.tls.as_ref()?.identity {
        pgherd_tls::ServerIdentity::Files(_) => Certificates::read(settings).ok()?.fingerprint(),
        pgherd_tls::ServerIdentity::Issued(_) | pgherd_tls::ServerIdentity::Managed { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::authority::{Authority, self_signed, write};
    use pgherd_testkit::postgres::TestDir;

    #[test]
    fn unverifiable_certificate_is_detected_at_startup() {
        let directory = TestDir::new();
        let file = |name, text: &str| write(directory.path(), name, text).display().to_string();
        let authority = Authority::new();
        let (signed, stranger) = (
            file("signed.pem", &authority.signed()),
            file("stranger.pem", &self_signed()),
        );
        let authorities = file("ca.crt", &authority.pem());
        let refused = |restapi: &str, ctl: &str| {
            let text = format!(
                "scope: demo\nname: pg1\netcd3: {{host: h}}\nrestapi: {{listen: '127.0.0.1:8008', {restapi}}}\n\
                 ctl: {{certfile: {ctl}}}\npostgresql:\n  listen: 127.0.0.1\n  data_dir: /data\n  authentication:\n    \
                 superuser: {{username: a}}\n    replication: {{username: b}}\n"
            );
            let loaded =
                pgherd_node_config::load(&write(directory.path(), "pg.yml", &text), []).unwrap();
            let refusals = Certificates::read(&loaded.settings)
                .unwrap()
                .refusals(&loaded.settings);
            refusals
                .into_iter()
                .map(|refusal| refusal.setting)
                .collect::<Vec<_>>()
        };
        let with_authorities = |certificate: &str| {
            format!("certfile: {certificate}, cafile: {authorities}, verify_client: optional")
        };
        assert_eq!(refused(&with_authorities(&signed), &signed), [""; 0]);
        assert_eq!(
            refused(&with_authorities(&stranger), &signed),
            ["restapi.certfile"]
        );
        assert_eq!(
            refused(&with_authorities(&signed), &stranger),
            ["ctl.certfile"]
        );
        assert_eq!(
            refused(&format!("certfile: {stranger}"), &stranger),
            [""; 0],
            "members recognize it by its fingerprint"
        );
    }
}
