//! `doctor --bundle`: one tar archive for a bug report. It omits PostgreSQL's log, which can contain
//! statements and their data.

use crate::cli::console::{Console, Stop};
use crate::cli::session::{CalledAs, Connection, Session};
use crate::cli::variables;
use awc::http::Method;
use futures_util::future::join_all;
use pgherd_api_client::Request;
use pgherd_dynamic_config::redaction::Redaction;
use pgherd_state_file::names;
use pgherd_types::{Member, Result, err};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const DOCUMENTS: [&str; 5] = [
    "patroni",
    "summary",
    "explain",
    "history",
    "events?limit=1000",
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const LOG_BYTES_MAX: u64 = 4 << 20;

#[derive(Default)]
struct Bundle {
    files: BTreeMap<String, String>,
    redaction: Redaction,
}

/// What cannot be collected is replaced by the error.
pub async fn write(target: &Path, file: &Path, report: &Value) -> Result<()> {
    let mut bundle = Bundle::default();
    let system = rustix::system::uname();
    bundle.add(
        "version.txt",
        Ok(format!(
            "pgherd {} on Linux {}\n",
            env!("CARGO_PKG_VERSION"),
            system.release().to_string_lossy()
        )),
    );
    bundle.add("doctor.json", Ok(format!("{report:#}")));
    // Without the configuration, its secrets could not be removed from the logs.
    bundle.add_configuration(
        "configuration.json",
        pgherd_node_config::merged(Some(file), variables())?,
    );
    bundle.add("journal.log", journal(file));
    if let Err(cause) = bundle.add_cluster(file).await {
        bundle.add("cluster.txt", Err(cause.into_error()));
    }
    bundle.save(target).map_err(|e| {
        err!(
            "could not create {}",
            target.display(),
            source = e,
            hint = "choose a new file in a directory that this user can write"
        )
    })
}

impl Bundle {
    fn add(&mut self, name: &str, content: Result<String>) {
        self.files.insert(
            name.to_owned(),
            content.unwrap_or_else(|cause| format!("not collected: {cause}\n")),
        );
    }

    fn add_configuration(&mut self, name: &str, mut tree: Value) {
        self.redaction.configuration("", &mut tree);
        self.add(name, Ok(format!("{tree:#}")));
    }

    async fn add_cluster(&mut self, file: &Path) -> Result<(), Stop> {
        let (console, connection) = (
            Console::process(),
            Connection::with_file(Some(file.to_owned())),
        );
        let session = Session::begin(CalledAs::Pgherd, &connection, variables(), &console)?;
        let scope = session.scope(None)?;
        if let Some(settings) = session.local_member(&scope) {
            let options = pgherd_agent::wire::postgres_options(&settings);
            for name in [names::EVENTS, names::GUARD_LOG] {
                self.add(name, tail(&options.state_dir().join(name)));
            }
            if let Some(log) = &settings.log.file {
                self.add(
                    "agent.log",
                    tail(&log.directory.join(pgherd_node_config::log::file::NAME)),
                );
            }
            let cached =
                pgherd_postgres::cached_dynamic(&options.data_dir).and_then(|it| it.parse().ok());
            self.add_configuration("dynamic-configuration.json", cached.unwrap_or_default());
        }
        if let Some((_, directory)) = session
            .own_store(&scope)
            .and_then(|it| it.access.own.as_ref())
        {
            self.add("etcd.log", tail(&directory.join("etcd.log")));
        }
        let cluster = session.cluster(&scope).await?;
        if let Some(tree) = cluster.config.as_ref().and_then(|it| it.text.parse().ok()) {
            self.add_configuration("dynamic-configuration.json", tree);
        }
        let requests = cluster
            .members
            .values()
            .flat_map(|member| DOCUMENTS.map(|it| (member, it)));
        let fetch = async |(member, path): (&Member, &str)| {
            let name = format!(
                "members/{}/{}.json",
                member.slot_name(),
                path.split('?').next().unwrap_or(path)
            );
            (
                name,
                session
                    .rest
                    .call(
                        member,
                        Request::new(Method::GET, &format!("/{path}"), REQUEST_TIMEOUT),
                    )
                    .await,
            )
        };
        for (name, response) in join_all(requests.map(fetch)).await {
            self.add(
                &name,
                response.map(|it| it.body).map_err(|e| e.text().clone()),
            );
        }
        Ok(())
    }

    fn save(&self, target: &Path) -> io::Result<()> {
        let mut archive = tar::Builder::new(
            File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(target)?,
        );
        for (name, content) in &self.files {
            let (text, mut header) = (self.redaction.text(content), tar::Header::new_gnu());
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(pgherd_clock::wall().0.unsigned_abs() / 1000);
            archive.append_data(
                &mut header,
                format!("pgherd-report/{name}"),
                text.as_bytes(),
            )?;
        }
        archive.finish()
    }
}

fn tail(path: &Path) -> Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(LOG_BYTES_MAX),
    ))?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The output explains it if this user may not read the journal.
fn journal(file: &Path) -> Result<String> {
    let service = crate::host_agents::service_for(&crate::host_agents::list(), file);
    let arguments = "20 journalctl --identifier=pgherd --identifier=patroni --lines=10000 --output=short-iso-precise --no-pager";
    let output = Command::new("timeout")
        .args(arguments.split(' '))
        .arg(format!("--identifier={service}"))
        .output()?;
    Ok(String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned())
}
