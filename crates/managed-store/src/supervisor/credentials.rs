//! The supervisor's HTTP clients and the certificate files. They are replaced when the store
//! changes, after a reload, and daily.

use super::State;
use crate::agents::Agents;
use crate::blocking;
use crate::client_files::{self, CertificatePaths};
use crate::conditions::WRITE_FAILED;
use crate::etcd::admin::Admin;
use pgherd_membership::StoreId;
use pgherd_tls::Issuer;
use pgherd_types::{Result, WallTime, err, millis};
use std::rc::Rc;

#[derive(Default)]
pub(super) struct Credentials {
    pub agents: Option<Rc<Agents>>,
    /// `None` without a store.
    pub admin: Option<Rc<Admin>>,
    issued: Option<(Option<StoreId>, WallTime)>,
    has_files: bool,
}

/// Certificates expire by the wall clock, which can jump in either direction.
pub(super) fn is_due(issued_at: WallTime) -> bool {
    pgherd_clock::wall().0.abs_diff(issued_at.0) >= millis(Issuer::RENEWAL_INTERVAL)
}

impl Credentials {
    pub async fn refresh(&mut self, state: &State) {
        let cause = self.try_refresh(state).await.err();
        let text =
            cause.map(|it| err!("could not renew the certificates of the store", source = it));
        WRITE_FAILED.set_for("certificates", text);
    }

    async fn try_refresh(&mut self, state: &State) -> Result<()> {
        let (options, issuer) = (state.options.clone(), state.issuer());
        let store = state.planner.store(state.saved.record);
        if self.issued.is_none_or(|(of, at)| of != store || is_due(at)) {
            (self.admin, self.has_files) = (None, false);
            let admin = issuer.clone().map(Admin::new).transpose();
            self.admin = admin?.map(Rc::new);
            let secret = state.secret.clone();
            self.agents = Some(Rc::new(Agents::new(
                &options.access,
                &options.scope,
                secret,
            )?));
            self.issued = Some((store, pgherd_clock::wall()));
        }
        if let Some(issuer) = issuer.filter(|_| !self.has_files) {
            blocking(move || client_files::write_certificates(&options, &issuer)).await?;
            self.has_files = true;
        }
        Ok(())
    }

    /// Ensures that etcd finds its certificates. Older files suffice if the disk is full.
    pub async fn prepare_for_etcd(&mut self, state: &State) -> Result<()> {
        self.has_files = false;
        let Err(cause) = self.try_refresh(state).await else {
            return Ok(());
        };
        let paths = CertificatePaths::of_store(&state.options.directory);
        let issuer = state.issuer();
        match blocking(move || issuer.is_some_and(|issuer| paths.are_from(&issuer))).await {
            true => Ok(()),
            false => Err(cause),
        }
    }
}

impl State {
    fn issuer(&self) -> Option<Issuer> {
        let issuer = self
            .secret
            .store_issuer(self.planner.store(self.saved.record)?);
        Some(issuer.for_hosts(self.options.certificate_hosts()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_after_a_day_or_a_jump_of_the_clock() {
        let hours_ago = |hours: i64| WallTime(pgherd_clock::wall().0 - hours * 3_600_000);
        assert!(!is_due(hours_ago(23)));
        assert!(is_due(hours_ago(25)) && is_due(hours_ago(-25)));
    }
}
