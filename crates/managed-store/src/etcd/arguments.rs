//! etcd's command line. It contains no secret.

use crate::client_files::CertificatePaths;
use crate::options::{ETCD_DATA_DIR, MemberOptions};
use pgherd_membership::{EtcdMember, Launch, Version};
use pgherd_types::{Result, err};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

pub(crate) fn data_dir(path: &Path) -> String {
    format!("--data-dir={}", path.display())
}

pub(crate) fn peer_url(options: &MemberOptions) -> String {
    format!("--initial-advertise-peer-urls={}", options.peer_url())
}

/// Identifies the etcd of this store directory, wherever its data is.
pub(crate) fn certificate(directory: &Path) -> String {
    let path = CertificatePaths::of_store(directory).identity;
    format!("--cert-file={}", path.display())
}

/// The store directory and the data directory. `None` for an etcd that pgherd has not started.
pub(crate) fn directories(arguments: &[String]) -> Option<(PathBuf, PathBuf)> {
    let path = |name: &str| {
        arguments
            .iter()
            .find_map(|it| it.strip_prefix(name))
            .map(Path::new)
    };
    let (directory, data) = (path("--cert-file=")?.parent()?, path("--data-dir=")?);
    data.ends_with(ETCD_DATA_DIR)
        .then(|| (directory.to_owned(), data.to_owned()))
}

/// A running etcd that lacks one of these must be restarted. It reads its CA only at startup, and
/// `token` identifies the CA.
pub(crate) fn required(options: &MemberOptions, token: &str) -> Vec<String> {
    vec![
        format!("--name={}", options.name),
        format!("--advertise-client-urls={}", options.client_url()),
        peer_url(options),
        format!("--initial-cluster-token={token}"),
    ]
}

/// Blocks to resolve the listen address, because etcd accepts only IP addresses there.
pub(crate) fn all(
    options: &MemberOptions,
    token: &str,
    launch: &Launch,
    version: Version,
) -> Result<Vec<String>> {
    let host = options.listen_host();
    let resolved = (host, options.port).to_socket_addrs().ok();
    let clients = resolved
        .and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6))
        .ok_or_else(|| err!("could not resolve {host}", hint = "check restapi.listen"))?;
    let peers = SocketAddr::new(clients.ip(), options.port + 1);
    let alone = format!("{}={}", options.name, options.peer_url());
    // With `existing`, an etcd whose data directory has just disappeared cannot create a cluster.
    let (cluster, state) = match launch {
        Launch::Found => (alone, "new"),
        Launch::Resume => (alone, "existing"),
        Launch::Join(members) => (initial_cluster(options, members), "existing"),
    };
    let mut arguments = required(options, token);
    arguments.extend([
        data_dir(&options.etcd_data_dir()),
        format!("--listen-client-urls=https://{clients}"),
        format!("--listen-peer-urls=https://{peers}"),
        format!("--initial-cluster={cluster}"),
        format!("--initial-cluster-state={state}"),
    ]);
    let CertificatePaths { ca, identity } = CertificatePaths::of_store(&options.directory);
    for side in ["", "peer-"] {
        arguments.extend([
            format!("--{side}cert-file={}", identity.display()),
            format!("--{side}key-file={}", identity.display()),
            format!("--{side}trusted-ca-file={}", ca.display()),
            format!("--{side}client-cert-auth"),
        ]);
    }
    // Behind NAT, a peer's source address is not in its certificate.
    let any_source_address = match version >= Version::new(3, 6, 0) {
        true => "--peer-skip-client-san-verification",
        false => "--experimental-peer-skip-client-san-verification",
    };
    let fixed = [
        any_source_address,
        // A member that returns from a network partition must not depose etcd's leader.
        "--pre-vote",
        "--auto-compaction-mode=periodic",
        "--auto-compaction-retention=10m",
        // The default keeps ten times as many log entries in memory.
        "--snapshot-count=10000",
        "--logger=zap",
        "--log-outputs=stderr",
    ];
    arguments.extend(fixed.map(str::to_owned));
    Ok(arguments)
}

/// etcd compares only the URLs, so the other members are named by their IDs.
fn initial_cluster(options: &MemberOptions, members: &[EtcdMember]) -> String {
    let entry = |member: &EtcdMember| match member.peer_url == options.peer_url() {
        true => format!("{}={}", options.name, member.peer_url),
        false => format!("{}={}", member.id, member.peer_url),
    };
    members.iter().map(entry).collect::<Vec<_>>().join(",")
}
