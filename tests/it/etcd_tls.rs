//! etcd over TLS, with client certificates.

use crate::conditions::{await_cleared, await_condition};
use crate::log_messages;
use crate::support::*;
use pgherd_testkit::authority::{Authority, Usage, write};
use pgherd_testkit::etcd::{Etcd, EtcdSetup, EtcdTls};
use pgherd_testkit::node::Node;
use std::path::{Path, PathBuf};

fn files(directory: &Path, name: &str, (certificate, key): (String, String)) -> (PathBuf, PathBuf) {
    let file = |ending: &str, text: &str| write(directory, &format!("{name}.{ending}"), text);
    (file("pem", &certificate), file("key", &key))
}

/// Writes the agent's client certificate and its trusted CAs.
fn agents_files(node: &Node, signer: &Authority, trusted: &str) {
    let (certificate, key) = signer.sign(Usage::Client, None);
    node.write_file("etcd-ca.pem", trusted);
    node.write_file("etcd.pem", &(certificate + &key));
}

fn over_tls(node: &Node, etcd: &Etcd) {
    let text = std::fs::read_to_string(node.config()).expect("read the configuration");
    let place = node.directory().display();
    let section = format!(
        "etcd3:\n  hosts: 127.0.0.1:{}\n  protocol: https\n  cacert: {place}/etcd-ca.pem\n  cert: {place}/etcd.pem\n",
        etcd.port()
    );
    let (before, after) = text.split_once("etcd3:\n").expect("a section etcd3");
    let after = after
        .split_once("\nbootstrap:")
        .expect("the next section")
        .1;
    std::fs::write(node.config(), format!("{before}{section}bootstrap:{after}"))
        .expect("write the configuration");
}

/// The agent notices the new files without a reload.
fn renew(node: &Node, write_files: impl FnOnce()) {
    let mark = node.log_mark();
    write_files();
    node.await_log(mark, log_messages::DCS_CREDENTIALS_RENEWED);
    await_renewal(node);
}

#[test]
fn server_and_client_certificates_are_rotated_under_a_running_primary() {
    let (first, second) = (Authority::new(), Authority::new());
    // etcd can be slow to recover after its restart.
    let mut cluster = Cluster::prepare(1, options_with(60, 1, 5));
    let place = cluster.directory().to_owned();
    let tls = EtcdTls {
        authority: write(&place, "ca.pem", &first.pem()),
        server: files(&place, "server", first.sign(Usage::Both, None)),
        client: Some(files(&place, "ctl", first.sign(Usage::Client, None))),
    };
    cluster.etcd = Etcd::start_setup(&EtcdSetup {
        tls: Some(tls),
        ..EtcdSetup::members(1)
    });
    agents_files(&cluster.nodes[0], &first, &first.pem());
    over_tls(&cluster.nodes[0], &cluster.etcd[0]);
    cluster.nodes[0].start();
    cluster.await_complete();
    let writer = cluster.write();

    // Both sides trust a second CA, then etcd gets a certificate from it.
    let both = first.pem() + &second.pem();
    renew(&cluster.nodes[0], || {
        drop(cluster.nodes[0].write_file("etcd-ca.pem", &both))
    });
    write(&place, "ca.pem", &both);
    files(&place, "server", second.sign(Usage::Both, None));
    cluster.etcd[0].restart();
    await_renewal(&cluster.nodes[0]);
    renew(&cluster.nodes[0], || {
        drop(cluster.nodes[0].write_file("etcd.pem", &first.expiring()))
    });
    let expiring = await_condition(&cluster.nodes[0], "certificate_expiring");
    assert!(expiring.to_string().contains("DCS client"), "{expiring}");
    // Then the agent gets a certificate from the second CA, and stops trusting the first CA.
    renew(&cluster.nodes[0], || {
        agents_files(&cluster.nodes[0], &second, &second.pem())
    });
    await_cleared(&cluster.nodes[0], "certificate_expiring");
    cluster.await_acks(&writer, 10);
    assert_undisturbed(&writer.stop());
}

#[test]
fn an_untrusted_etcd_is_used_only_if_the_verification_is_disabled() {
    let authority = Authority::new();
    let mut cluster = Cluster::prepare(1, options());
    let place = cluster.directory().to_owned();
    let tls = EtcdTls {
        authority: write(&place, "ca.pem", &authority.pem()),
        server: files(&place, "server", authority.sign(Usage::Both, None)),
        client: Some(files(&place, "ctl", authority.sign(Usage::Client, None))),
    };
    cluster.etcd = Etcd::start_setup(&EtcdSetup {
        tls: Some(tls),
        ..EtcdSetup::members(1)
    });
    let node = &cluster.nodes[0];
    agents_files(node, &authority, &authority.pem());
    over_tls(node, &cluster.etcd[0]);
    let text = std::fs::read_to_string(node.config()).expect("read the configuration");
    let list_with = |key: &str| {
        let changed = text.replace("  cacert:", &format!("  {key}\n  # cacert:"));
        std::fs::write(node.config(), changed).expect("write the configuration");
        let output = node
            .command()
            .arg("-c")
            .arg(node.config())
            .arg("list")
            .output();
        String::from_utf8_lossy(&output.expect("run pgherd list").stderr).into_owned()
    };
    for key in ["", "verify_hostname: false"] {
        let error = list_with(key);
        assert!(error.contains("etcd3.verify: false"), "{error}");
    }
    let error = list_with("verify: false");
    assert!(!error.contains("certificate"), "{error}");
}
