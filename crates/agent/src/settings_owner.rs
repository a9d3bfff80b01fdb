//! Reloads the configuration on SIGHUP and `POST /reload`. Applies the keys that can change at run
//! time and logs those that require a restart. If the file has an error, the current configuration
//! stays in effect.

mod credential_files;
pub mod reload_report;
pub mod restart_keys;

use crate::conditions::ROTATION_UNFINISHED;
use crate::expiries::{self, Expiries};
use crate::stand_in_link::{REFRESH_INTERVAL, StandInSettings};
use crate::tls::{self, Certificates};
use crate::{logging, options};
use actix::prelude::*;
use credential_files::Versions;
use pgherd_actors::shared_settings;
use pgherd_actors::wiring::{ChangePoolers, PgbouncerRecipients, SharedPeers};
use pgherd_dcs::{Backend, DcsOptions};
use pgherd_managed_store::Link;
use pgherd_messages::coordinator::{CertificatesChanged, LocalChanged, PoolersChanged};
use pgherd_messages::events::EventSink;
use pgherd_messages::node::ReloadRequested;
use pgherd_messages::postgres_operator::OperatorCommand;
use pgherd_node_config::{Dcs, NodeSettings, Source};
use pgherd_pgbouncer::PgbouncerOptions;
use pgherd_postgres::Postgres;
use pgherd_postgres::conditions::CRASHED;
use pgherd_tls::Issuer;
use pgherd_types::{Error, Result};
use pgherd_web::{ApiServer, ChangeAccess, ChangeHeaders, ChangeTls, PublishedStatus};
use reload_report::{CERTIFICATES, DCS_CREDENTIALS, Rejection, STORE};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

pub struct SettingsOwner {
    source: Source,
    /// The configuration at startup, against which changes that require a restart are detected.
    at_start: NodeSettings,
    current: NodeSettings,
    postgres: Arc<Postgres>,
    reload_config: Recipient<OperatorCommand>,
    coordinator: Recipient<LocalChanged>,
    certificates: Certificates,
    expiries: Expiries,
    api: Option<ApiRecipients>,
    stand_in: StandInSettings,
    peers: Option<SharedPeers>,
    dcs: Option<DcsOptions>,
    /// The files with the credentials of the DCS, as last read. `None` during a check.
    credential_files: Option<Versions>,
    store: Option<Link>,
    /// The recipients of the `pgbouncer` section, and the options last sent to them.
    pgbouncer: Option<(PgbouncerRecipients, PgbouncerOptions)>,
    published: Option<(PublishedCertificates, EventSink)>,
    /// The fingerprint of the certificate that the REST API uses.
    served_fingerprint: Option<String>,
    /// The task that waits until the API may use a new certificate.
    certificate_change: Option<SpawnHandle>,
    /// The latest check of PostgreSQL's certificate.
    postgres_renewal: Option<JoinHandle<()>>,
}

/// Writes the fingerprints of this node's certificates to its member key.
#[derive(Clone)]
pub struct PublishedCertificates {
    pub recipient: Recipient<CertificatesChanged>,
    /// Contains the member key as last read from the DCS.
    pub status: PublishedStatus,
}

impl PublishedCertificates {
    fn publish(&self, fingerprints: impl IntoIterator<Item = String>) {
        self.recipient
            .do_send(CertificatesChanged(fingerprints.into_iter().collect()));
    }

    /// True if the member key in the DCS contains this fingerprint.
    fn contains(&self, fingerprint: &String) -> bool {
        let status = self.status.load();
        let member = status.cluster().and_then(|it| it.members.get(&status.name));
        member.is_some_and(|member| member.doc.certificates.contains(fingerprint))
    }
}

/// Poll interval for the member key while a new certificate is pending.
const PUBLISHED_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Short, because a certificate that was issued with a wrong clock may already have expired.
const POSTGRES_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// The users of certificates, as conditions name them.
const REST_API: &str = "the REST API (restapi)";
const REST_CLIENT: &str = "the client for other members (ctl)";
const DCS_CLIENT: &str = "the DCS client";

pub struct ApiRecipients {
    access: Recipient<ChangeAccess>,
    headers: Recipient<ChangeHeaders>,
    tls: Recipient<ChangeTls>,
}

impl ApiRecipients {
    pub fn of(api: &Addr<ApiServer>) -> Self {
        let (access, headers, tls) = (
            api.clone().recipient(),
            api.clone().recipient(),
            api.clone().recipient(),
        );
        Self {
            access,
            headers,
            tls,
        }
    }
}

type ReadSettings = (pgherd_node_config::Loaded, Certificates, Backend);

impl SettingsOwner {
    /// `reload_config` receives requests to reload PostgreSQL's configuration, and `coordinator`
    /// receives the tags and the shared settings.
    pub fn new(
        source: Source,
        (at_start, certificates): (NodeSettings, Certificates),
        postgres: Arc<Postgres>,
        reload_config: Recipient<OperatorCommand>,
        coordinator: Recipient<LocalChanged>,
        stand_in: StandInSettings,
    ) -> Self {
        Self {
            served_fingerprint: certificates.fingerprint(),
            source,
            current: at_start.clone(),
            at_start,
            postgres,
            reload_config,
            coordinator,
            certificates,
            expiries: Expiries::default(),
            api: None,
            stand_in,
            peers: None,
            dcs: None,
            credential_files: Some(Versions::default()),
            store: None,
            pgbouncer: None,
            published: None,
            certificate_change: None,
            postgres_renewal: None,
        }
    }

    /// Forwards new access rules, headers and certificates to the API server.
    pub fn with_api(self, api: ApiRecipients) -> Self {
        Self {
            api: Some(api),
            ..self
        }
    }

    /// Publishes new fingerprints in the member key, and records an event for each certificate that
    /// clients will reject.
    pub fn with_published_certificates(
        self,
        published: PublishedCertificates,
        events: EventSink,
    ) -> Self {
        Self {
            published: Some((published, events)),
            ..self
        }
    }

    /// Applies new certificates and credentials to requests to other members.
    pub fn with_peers(self, peers: SharedPeers) -> Self {
        Self {
            peers: Some(peers),
            ..self
        }
    }

    /// Applies new endpoints, certificates and credentials to requests to the DCS, or the section
    /// `store` to the managed store.
    pub fn with_dcs(self, dcs: DcsOptions, store: Option<Link>) -> Self {
        Self {
            dcs: Some(dcs),
            store,
            ..self
        }
    }

    /// Applies changes to the list of PgBouncer poolers.
    pub fn with_pgbouncer(self, recipients: PgbouncerRecipients) -> Self {
        let known = self.at_start.pgbouncer.clone();
        Self {
            pgbouncer: Some((recipients, known)),
            ..self
        }
    }

    /// Returns true if the new configuration took effect.
    fn apply(&mut self, read: Result<ReadSettings, Rejection>, ctx: &mut Context<Self>) -> bool {
        let (loaded, certificates, backend) = match read.and_then(|it| self.reload_store(it)) {
            Ok(read) => read,
            Err(rejection) => {
                reload_report::rejected(rejection);
                return false;
            }
        };
        loaded
            .warnings
            .iter()
            .for_each(|warning| log::warn!("{warning}"));
        let new = loaded.settings;
        pgherd_node_config::exposure::log_warnings(&new);
        self.postgres.take_local(options::postgres(&new));
        self.renew_postgres_certificate(ctx);
        restart_keys::report(restart_keys::changed(&self.at_start, &new));
        logging::set_levels(&new.log.levels);
        if let Some(api) = &self.api {
            api.access
                .do_send(ChangeAccess(options::access(&new.restapi)));
            api.headers
                .do_send(ChangeHeaders(new.restapi.headers.clone()));
        }
        self.apply_certificates(certificates, &new, ctx);
        if let Some(dcs) = &self.dcs
            && self.at_start.dcs.can_reload(&new.dcs)
            && dcs.reload(&backend)
        {
            log::info!("now using {} at {}", dcs.description(), new.dcs.names());
        }
        if self.at_start.dcs.can_reload(&new.dcs) {
            self.note_dcs_expiries(new.dcs.clone(), ctx);
        }
        if let Some((recipients, known)) = &mut self.pgbouncer
            && *known != new.pgbouncer
        {
            *known = new.pgbouncer.clone();
            recipients.keeper.do_send(ChangePoolers(known.clone()));
            recipients
                .coordinator
                .do_send(PoolersChanged(known.settings));
        }
        self.current = new;
        self.publish_local();
        reload_report::applied();
        // A reload acknowledges a crash.
        self.postgres.conditions.clear(&CRASHED, "");
        self.reload_config.do_send(OperatorCommand::ReloadConfig);
        true
    }

    fn publish_local(&self) {
        let command = self
            .current
            .rotation
            .as_ref()
            .and_then(|it| it.next_command());
        ROTATION_UNFINISHED
            .set(command.map(|it| format!("old secrets remain valid until {it} has completed")));
        let virtual_ips = &self.at_start.virtual_ips;
        self.coordinator.do_send(LocalChanged {
            tags: self.current.tags.clone(),
            shared_settings: shared_settings::values(&self.postgres.current(), virtual_ips),
        });
    }

    /// The store can reject a change, so it comes before all other components.
    fn reload_store(&self, read: ReadSettings) -> Result<ReadSettings, Rejection> {
        if let (Some(store), Some(options)) = (&self.store, read.0.settings.store_options()) {
            store.reload(&options).map_err(Rejection::of(STORE))?;
        }
        Ok(read)
    }

    /// Applies renewed files for the DCS. The rest of the configuration still needs a reload.
    fn renew_dcs_credentials(&mut self, ctx: &mut Context<Self>) {
        let settings = &self.current.dcs;
        if settings.credential_files().is_empty() || !self.at_start.dcs.can_reload(settings) {
            return;
        }
        let Some(known) = self.credential_files.take() else {
            return;
        };
        let settings = settings.clone();
        let read = tokio::task::spawn_blocking(move || {
            let changed = credential_files::read_if_changed(&settings, &known);
            (settings, known, changed)
        });
        ctx.spawn(read.into_actor(self).map(|read, owner, ctx| {
            owner.credential_files = Some(match read {
                Ok((_, known, None)) => known,
                Ok((settings, _, Some((versions, backend)))) if settings == owner.current.dcs => {
                    if backend.is_ok() {
                        owner.note_dcs_expiries(settings, ctx);
                    }
                    owner.apply_dcs_credentials(backend);
                    versions
                }
                // A reload has intervened, so the files are read again.
                _ => Versions::default(),
            });
        }));
    }

    fn apply_dcs_credentials(&self, backend: Result<Backend>) {
        let Some(dcs) = &self.dcs else { return };
        if reload_report::renewed(DCS_CREDENTIALS, backend).is_some_and(|it| dcs.reload(&it)) {
            log::info!(
                "now using the renewed credentials for {}",
                dcs.description()
            );
        }
    }

    fn note_dcs_expiries(&self, dcs: Dcs, ctx: &mut Context<Self>) {
        let read = tokio::task::spawn_blocking(move || expiries::of_dcs(&dcs));
        ctx.spawn(read.into_actor(self).map(|read, owner, _| {
            owner.expiries.set(DCS_CLIENT, read.unwrap_or_default());
        }));
    }

    /// Replaces the certificates of `restapi.managed_tls` and `store.secure_restapi`.
    fn renew_certificates(&mut self, ctx: &mut Context<Self>) {
        let current = self.current.clone();
        let is_derived = current.dcs.managed().is_some_and(|it| it.secure_restapi);
        if !is_derived && !current.restapi.has_managed_tls() {
            return;
        }
        let read = Certificates::read(&current);
        if let Some(certificates) = reload_report::renewed(CERTIFICATES, read) {
            self.apply_certificates(certificates, &current, ctx);
        }
    }

    /// Loads a renewed certificate. Any other change of the files may be a step of a rotation, and
    /// waits for a reload.
    fn check_expiries(&mut self, ctx: &mut Context<Self>) {
        let current = self.current.clone();
        if let Some(renewed) = self.certificates.renewed(&current) {
            log::info!("loading the renewed certificates of the REST API");
            self.apply_certificates(renewed, &current, ctx);
        }
        self.expiries.report();
    }

    /// One check at a time, so that a hanging disk does not accumulate threads.
    fn renew_postgres_certificate(&mut self, _: &mut Context<Self>) {
        let is_idle = self.postgres_renewal.iter().all(JoinHandle::is_finished);
        if is_idle && self.postgres.current().tls.is_some() {
            let postgres = self.postgres.clone();
            let renew = move || postgres.renew_certificate();
            self.postgres_renewal = Some(tokio::task::spawn_blocking(renew));
        }
    }

    /// Open connections keep their certificates. New connections use the new ones.
    fn apply_certificates(
        &mut self,
        certificates: Certificates,
        new: &NodeSettings,
        ctx: &mut Context<Self>,
    ) {
        if certificates.server_differs(&self.certificates) {
            self.serve_certificate(&certificates, ctx);
        }
        tls::warn(new);
        if let Some((_, events)) = &self.published {
            tls::report(&certificates.refusals(new), events);
        }
        if let Some(peers) = &self.peers {
            peers.change_access(certificates.peers(new));
        }
        self.stand_in.reload(new, &certificates);
        self.expiries.set(REST_CLIENT, certificates.expiries().1);
        self.certificates = certificates;
    }

    /// Makes the REST API use a new certificate.
    ///
    /// Other members recognize a certificate by its fingerprint in the member key, so the API
    /// switches only after the new fingerprint is in the DCS. If the DCS is unreachable, the old
    /// certificate stays in use, because the primary then depends on communication with the other
    /// members.
    fn serve_certificate(&mut self, new: &Certificates, ctx: &mut Context<Self>) {
        let (Some(api), Some(tls)) = (&self.api, new.listener()) else {
            return;
        };
        let (api, fingerprint) = (api.tls.clone(), new.fingerprint());
        let old_fingerprint = self.served_fingerprint.clone();
        let published = self
            .published
            .as_ref()
            .map(|(published, _)| published.clone());
        let change = async move {
            if let (Some(published), Some(fingerprint)) = (&published, &fingerprint) {
                published.publish([fingerprint.clone()].into_iter().chain(old_fingerprint));
                while !published.contains(fingerprint) {
                    tokio::time::sleep(PUBLISHED_CHECK_INTERVAL).await;
                }
            }
            api.do_send(ChangeTls(tls));
            log::info!("REST API: new connections use the renewed certificates");
            if let Some(published) = published {
                published.publish(fingerprint.clone());
            }
            fingerprint
        };
        let (expiries, _) = new.expiries();
        let change = change.into_actor(self).map(move |fingerprint, owner, _| {
            owner.served_fingerprint = fingerprint;
            owner.expiries.set(REST_API, expiries);
        });
        let earlier_change = self.certificate_change.replace(ctx.spawn(change));
        if let Some(earlier_change) = earlier_change {
            ctx.cancel_future(earlier_change);
        }
    }
}

impl Actor for SettingsOwner {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        self.publish_local();
        let (server, client) = self.certificates.expiries();
        self.expiries.set(REST_API, server);
        self.expiries.set(REST_CLIENT, client);
        self.note_dcs_expiries(self.current.dcs.clone(), ctx);
        ctx.run_interval(expiries::CHECK_INTERVAL, Self::check_expiries);
        ctx.run_interval(REFRESH_INTERVAL, |owner, _| owner.stand_in.refresh());
        ctx.run_interval(Issuer::RENEWAL_INTERVAL, Self::renew_certificates);
        ctx.run_interval(POSTGRES_RENEWAL_INTERVAL, Self::renew_postgres_certificate);
        ctx.run_interval(
            credential_files::CHECK_INTERVAL,
            Self::renew_dcs_credentials,
        );
    }
}

impl Handler<ReloadRequested> for SettingsOwner {
    type Result = AtomicResponse<Self, bool>;
    fn handle(&mut self, _: ReloadRequested, _: &mut Self::Context) -> Self::Result {
        let source = self.source.clone();
        let load = move || {
            let loaded = source.load()?;
            pgherd_node_config::exposure::require_own_passwords(&loaded.settings)
                .map_err(Rejection::of("a password"))?;
            let certificates =
                Certificates::read(&loaded.settings).map_err(Rejection::of(CERTIFICATES))?;
            let backend = loaded.settings.dcs.backend();
            let backend = backend.map_err(Rejection::of(DCS_CREDENTIALS))?;
            Ok((loaded, certificates, backend))
        };
        let work = async move {
            tokio::task::spawn_blocking(load)
                .await
                .unwrap_or_else(|e| Err(Rejection::of("the agent")(Error::new(e))))
        };
        AtomicResponse::new(Box::pin(
            work.into_actor(self)
                .map(|loaded, owner, ctx| owner.apply(loaded, ctx)),
        ))
    }
}
