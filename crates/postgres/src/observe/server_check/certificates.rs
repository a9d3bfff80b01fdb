//! Finds the certificates of the running server and of the agent's connections that expire soon.
//! PostgreSQL keeps using the files of its last successful reload, whatever is on disk now, so
//! the agent reloads once such a file has been renewed. Any other change may be a step of a rotation.

use super::{Finding, Inputs};
use crate::conditions::CERTIFICATE_EXPIRING;
use crate::server::session;
use crate::sql::server_facts::{ServerFacts, TlsFiles};
use pgherd_sql_client::connection::{Address, CONNECT_TIMEOUT};
use pgherd_tls::{Expiry, PemFile, served_certificates};
use pgherd_types::err;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::UNIX_EPOCH;

/// An SSLRequest: its length, 8, and its code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// `ssl_ca_file` and `ssl_crl_file` at the time of the last reload, because no client can see them.
#[derive(Default)]
pub(super) struct LoadedFiles {
    loaded_at: String,
    authorities: Option<PemFile>,
    revocations: Option<PemFile>,
}

/// Blocks on the files and on a TLS handshake.
pub(super) fn check(
    server: &Inputs,
    facts: &ServerFacts,
    loaded: &mut LoadedFiles,
) -> Vec<Finding> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut expiries = of_connections(server);
    if let Some(files) = &facts.tls {
        loaded.update(server, files, &facts.loaded_at);
        let served = connect(server).and_then(|mut it| served_certificates(&mut it));
        let chain = served.unwrap_or_default();
        let bundle = loaded.authorities.as_ref();
        let lists = loaded.revocations.as_ref();
        let in_use = [
            (
                "the certificate that PostgreSQL serves",
                Expiry::of_chain(&chain),
            ),
            (
                "the CA certificate that PostgreSQL has loaded from ssl_ca_file",
                bundle.and_then(|it| Expiry::of_bundle(it, &chain)),
            ),
            (
                "the revocation list that PostgreSQL has loaded from ssl_crl_file",
                lists.and_then(Expiry::of_revocation_lists),
            ),
        ];
        let read = |path| PemFile::read(&server.options.data_dir.join(path)).ok();
        let on_disk = [
            (read(&files.cert_file).and_then(|it| it.certificates().ok()))
                .and_then(|it| Expiry::of_chain(&it)),
            read(&files.ca_file).and_then(|it| Expiry::of_bundle(&it, &chain)),
            read(&files.crl_file).and_then(|it| Expiry::of_revocation_lists(&it)),
        ];
        let mut pairs = in_use.iter().zip(&on_disk);
        if let Some(((subject, _), _)) =
            pairs.find(|((_, old), new)| Expiry::is_renewed(*old, **new, now))
            && let Some(agent) = server.agent.as_ref().filter(|it| !it.is_left_alone())
        {
            log::info!("reloading PostgreSQL, because {subject} has been renewed on disk");
            agent.reload();
        }
        expiries.extend(in_use.map(|(subject, expiry)| (subject.to_owned(), expiry)));
    }
    let finding = |(subject, expiry): (String, Option<Expiry>)| {
        let text = err!("{subject} {}", expiry?.warning(now)?);
        Some(Finding::new(&CERTIFICATE_EXPIRING, &subject, text))
    };
    expiries.into_iter().filter_map(finding).collect()
}

impl LoadedFiles {
    fn update(&mut self, server: &Inputs, files: &TlsFiles, loaded_at: &str) {
        if self.loaded_at != loaded_at {
            let read = |path| PemFile::read(&server.options.data_dir.join(path)).ok();
            *self = Self {
                loaded_at: loaded_at.to_owned(),
                authorities: read(&files.ca_file),
                revocations: read(&files.crl_file),
            };
        }
    }
}

/// Each connection reads these files again.
fn of_connections(server: &Inputs) -> Vec<(String, Option<Expiry>)> {
    let options = &server.options;
    let logins = [
        ("superuser", Some(&options.superuser)),
        ("replication", Some(&options.replication)),
        ("rewind", options.rewind.as_ref()),
    ];
    let mut expiries = Vec::new();
    for (role, credentials) in logins {
        let read = |key: &str| PemFile::read(credentials?.extra.get(key)?.as_ref()).ok();
        let chain = read("sslcert").and_then(|it| it.certificates().ok());
        let chain = chain.unwrap_or_default();
        let bundle = read("sslrootcert").and_then(|it| Expiry::of_bundle(&it, &chain));
        let lists = read("sslcrl").and_then(|it| Expiry::of_revocation_lists(&it));
        let files = [
            ("sslcert", Expiry::of_chain(&chain)),
            ("sslrootcert", bundle),
            ("sslcrl", lists),
        ];
        let subject = |key| format!("the file in postgresql.authentication.{role}.{key}");
        expiries.extend(files.map(|(key, expiry)| (subject(key), expiry)));
    }
    expiries
}

/// A connection to the local server that is ready for the TLS handshake.
fn connect(server: &Inputs) -> Option<TcpStream> {
    let Address::Own(host, port, _) = session::address(&server.options, &server.config, false)
    else {
        return None;
    };
    let mut addresses = (host, port).to_socket_addrs().ok()?;
    let mut stream =
        addresses.find_map(|it| TcpStream::connect_timeout(&it, CONNECT_TIMEOUT).ok())?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT)).ok()?;
    stream.write_all(&SSL_REQUEST).ok()?;
    let mut response = [0];
    stream.read_exact(&mut response).ok()?;
    (response == *b"S").then_some(stream)
}
