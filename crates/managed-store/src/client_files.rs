//! Writes the certificates for etcd, and configuration files for patronictl and etcdctl. The paths
//! never change. Every function blocks.

use crate::directory::{write, write_json};
use crate::options::MemberOptions;
use pgherd_tls::Issuer;
use pgherd_types::Result;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The certificate and its key share a file. etcd reads it for each new connection, and must never
/// find a new certificate with an old key.
pub(crate) struct CertificatePaths {
    pub ca: PathBuf,
    pub identity: PathBuf,
}

impl CertificatePaths {
    pub fn of_store(directory: &Path) -> Self {
        Self {
            ca: directory.join("ca.crt"),
            identity: directory.join("member.pem"),
        }
    }

    fn of_restapi(directory: &Path) -> Self {
        Self {
            ca: directory.join("restapi-ca.crt"),
            identity: directory.join("restapi-client.pem"),
        }
    }

    fn write(&self, issuer: &Issuer) -> Result<()> {
        write(&self.identity, &issuer.issue()?)?;
        write(&self.ca, &issuer.ca()?)
    }

    /// The CA is written last, so the identity belongs to it.
    pub fn are_from(&self, issuer: &Issuer) -> bool {
        let ca = std::fs::read_to_string(&self.ca).ok();
        ca.is_some() && ca == issuer.ca().ok() && self.identity.exists()
    }
}

pub(crate) fn write_certificates(options: &MemberOptions, issuer: &Issuer) -> Result<()> {
    CertificatePaths::of_store(&options.directory).write(issuer)?;
    match options
        .access
        .https
        .as_ref()
        .and_then(|it| it.issuer.as_ref())
    {
        Some(issuer) => CertificatePaths::of_restapi(&options.directory).write(issuer),
        None => Ok(()),
    }
}

pub(crate) fn write_tool_files(options: &MemberOptions, urls: &[String]) -> Result<()> {
    let CertificatePaths { ca, identity } = CertificatePaths::of_store(&options.directory);
    let mut ctl = options.ctl.clone();
    if options.access.https.iter().any(|it| it.issuer.is_some()) {
        let paths = CertificatePaths::of_restapi(&options.directory);
        (ctl["cacert"], ctl["certfile"]) = (json!(text(&paths.ca)), json!(text(&paths.identity)));
    }
    // patronictl reads a CA only from a file.
    let inline = ctl
        .as_object_mut()
        .and_then(|it| it.remove("ca_certificate"));
    if let Some(Value::String(pem)) = inline {
        let path = CertificatePaths::of_restapi(&options.directory).ca;
        write(&path, &pem)?;
        ctl["cacert"] = json!(text(&path));
    }
    let hosts = urls.iter().map(|url| url.trim_start_matches("https://"));
    // JSON is valid YAML.
    let patronictl = json!({
        "scope": options.scope,
        "namespace": format!("{}/", options.namespace),
        "etcd3": {
            "protocol": "https",
            "hosts": hosts.collect::<Vec<_>>(),
            "cacert": text(&ca),
            "cert": text(&identity),
            "key": text(&identity),
        },
        "ctl": ctl,
    });
    write_json(&options.directory.join("patronictl.yml"), &patronictl)?;
    let variables = [
        ("ENDPOINTS", urls.join(",")),
        ("CACERT", text(&ca)),
        ("CERT", text(&identity)),
        ("KEY", text(&identity)),
    ];
    let export = |(name, value): (&str, String)| {
        format!("export ETCDCTL_{name}='{}'\n", value.replace('\'', r"'\''"))
    };
    let script = variables.map(export).concat();
    write(&options.directory.join("etcdctl.env"), &script)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
