//! The parts of a major upgrade that are not operations: the tasks beside a running server, the
//! download of the bundle, and the report of the record.

use super::on_own_thread;
use crate::peer_client::{PeerClient, SharedPeers};
use actix::prelude::*;
use awc::error::PayloadError;
use awc::http::Method;
use futures_util::StreamExt;
use pgherd_messages::cluster_requests::BUNDLE_PROOF_HEADER;
use pgherd_messages::coordinator::UpgradeRecorded;
use pgherd_postgres::{OperationControl, Postgres};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Converted, Error, MemberName, OperationEnd, Result, UpgradeTask, bail};
use pgherd_upgrade::{TEST_BUNDLE, bundle_proof, create_bundle, run_upgrade_task, upgrade_record};
use std::io::Write;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// The limit for the response's header, and for each part of its body.
const DOWNLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_BUFFER_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct UpgradeLinks {
    pub recorded: Recipient<UpgradeRecorded>,
    pub peers: SharedPeers,
}

pub(super) async fn run(
    server: Arc<Postgres>,
    links: Option<UpgradeLinks>,
    task: UpgradeTask,
) -> Result<()> {
    let mut download_error = None;
    if let UpgradeTask::Check { source, .. } = &task
        && let (Some(source @ (leader, _)), Some(links)) = (source, &links)
    {
        let what = format!("could not test the download of the new catalog from {leader}");
        let response = links.request(&server, source, TEST_BUNDLE).await;
        download_error = response.err().map(|it| it.context(what));
    }
    let own = server.clone();
    let work = async move || {
        let control = OperationControl::new(None);
        let result = run_upgrade_task(&own, task, download_error, &control).await;
        result.map_or_else(|error| error.end(), |()| OperationEnd::Done)
    };
    let end = on_own_thread("the upgrade's task", work).await;
    if let Some(cause) = end.failure() {
        log::error!("major upgrade: {cause}");
    }
    if let Some(links) = links {
        links.report(&server).await;
    }
    end.failure().cloned().map_or(Ok(()), Err)
}

impl UpgradeLinks {
    pub async fn report(&self, server: &Arc<Postgres>) {
        let server = server.clone();
        match spawn_blocking(move || Ok(upgrade_record(&server)?))
            .await
            .and_then(|it| it)
        {
            Ok(record) => drop(self.recorded.send(UpgradeRecorded(record)).await),
            Err(cause) => log::error!("major upgrade: {cause}"),
        }
    }

    /// Returns the body of the response.
    async fn request(
        &self,
        server: &Postgres,
        (member, api_url): &(MemberName, String),
        sha256: &str,
    ) -> Result<
        impl Stream<Item = Result<impl Deref<Target = [u8]> + use<>, PayloadError>> + Unpin + use<>,
    > {
        let url = format!(
            "{}/upgrade/bundle",
            api_url.strip_suffix("/patroni").unwrap_or(api_url)
        );
        let proof = bundle_proof(server, sha256).ok_or("no replication password is configured")?;
        let request =
            PeerClient::new(self.peers.clone()).request_with_login(Method::GET, member, &url)?;
        let request = request
            .insert_header((BUNDLE_PROOF_HEADER, proof))
            .timeout(DOWNLOAD_STALL_TIMEOUT);
        let response = request.send().await.map_err(Error::new)?;
        if !response.status().is_success() {
            bail!(
                "status {}",
                response.status(),
                hint = "check that all members have the same replication password and REST API credentials"
            );
        }
        Ok(response)
    }

    /// The link verifies the checksum.
    pub async fn download(
        &self,
        server: &Arc<Postgres>,
        source: &(MemberName, String),
        bundle: &Converted,
        control: &OperationControl,
    ) -> Result<()> {
        let mut response = self.request(server, source, &bundle.bundle_sha256).await?;
        let own = server.clone();
        let mut file = spawn_blocking(move || create_bundle(&own)).await??;
        let (mut buffer, mut remaining) = (Vec::new(), bundle.bundle_bytes);
        let progress = server.count_progress();
        while remaining > 0 {
            control.check_cancelled()?;
            let chunk = pgherd_clock::timeout(DOWNLOAD_STALL_TIMEOUT, response.next()).await;
            let chunk = chunk
                .flatten()
                .ok_or("the transfer has stopped")?
                .map_err(Error::new)?;
            remaining = remaining
                .checked_sub(chunk.len() as u64)
                .ok_or("the bundle is too large")?;
            progress.add(chunk.len() as u64);
            buffer.extend_from_slice(&chunk);
            if buffer.len() >= WRITE_BUFFER_BYTES || remaining == 0 {
                let part = std::mem::take(&mut buffer);
                file = spawn_blocking(move || file.write_all(&part).map(|()| file)).await??;
            }
        }
        Ok(())
    }
}
