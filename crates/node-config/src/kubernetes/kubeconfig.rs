//! Reads kubeconfig files. Of several files, the first that defines a name takes precedence.
//! Messages never quote a credential.

use super::access::{Access, Login};
use crate::secret::Secret;
use crate::{files, yaml};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pgherd_dcs::{Endpoint, kubernetes};
use pgherd_tls::{ClientFiles, IdentityFiles, PemFile};
use pgherd_types::{Error, Result, ResultExt, err};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Patroni's default. If no file defines it, `current-context` applies.
const DEFAULT_CONTEXT: &str = "kind-kind";

struct File {
    path: PathBuf,
    tree: Value,
}

/// A context, a cluster or a user.
struct Entry<'a> {
    file: &'a Path,
    kind: &'static str,
    name: String,
    fields: &'a Value,
}

pub fn read(paths: &[&PathBuf], context: Option<&str>) -> Result<Access> {
    let files: Result<Vec<_>, _> = paths.iter().map(|path| parse(path)).collect();
    let access = files.and_then(|files| access(&files, context));
    access.context("could not use the kubeconfig file")
}

fn parse(path: &Path) -> Result<File> {
    let name = path.display().to_string();
    let text = files::read_text(path)?;
    let tree = yaml::parse(&name, &text)?.root.try_deserialize();
    Ok(File {
        path: std::path::absolute(path).with_context(|| name.to_string())?,
        tree: tree.map_err(|_| err!("{name}: not valid YAML"))?,
    })
}

fn access(files: &[File], context: Option<&str>) -> Result<Access> {
    let context = match context {
        Some(name) => find(files, "context", name),
        None => find(files, "context", DEFAULT_CONTEXT).or_else(|_| {
            let name = files
                .iter()
                .find_map(|it| text(&it.tree["current-context"]));
            find(files, "context", name.as_deref().unwrap_or(DEFAULT_CONTEXT))
        }),
    };
    let context = context
        .map_err(|cause| cause.with_hint("set kubernetes.context to an existing context"))?;
    let cluster = find(files, "cluster", &context.required("cluster")?)?;
    cluster.reject(
        &["proxy-url", "tls-server-name"],
        "connect to the API server directly",
    )?;
    let mut tls = ClientFiles::default();
    tls.authorities = cluster.pem("certificate-authority", &mut tls.inline)?;
    tls.insecure = cluster.fields["insecure-skip-tls-verify"] == true;
    let mut login = Login::None;
    if let Some(name) = context.text("user") {
        let user = find(files, "user", &name)?;
        let hint = "use a token or a client certificate, for example that of a service account";
        user.reject(&["exec", "auth-provider", "as"], hint)?;
        tls.identity = identity(&user, &mut tls.inline)?;
        login = login_of(&user);
    }
    Ok(Access {
        endpoint: server(&cluster)?,
        tls,
        login,
        context: Some(context.name),
    })
}

fn server(cluster: &Entry) -> Result<Endpoint> {
    let url = cluster.required("server")?;
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", &url));
    let authority = rest.trim_end_matches('/');
    if authority.contains(['/', '?', '@']) {
        return Err(cluster.error(err!(
            "a server URL with a path or credentials is not supported",
            hint = "use the address of the API server itself"
        )));
    }
    let has_port = authority.contains(':') && !authority.ends_with(']');
    let port = if scheme == "http" && !has_port {
        ":80"
    } else {
        ""
    };
    kubernetes::endpoint(&format!("{scheme}://{authority}{port}")).map_err(|e| cluster.error(&e))
}

fn identity(user: &Entry, inline: &mut Vec<PemFile>) -> Result<Option<IdentityFiles>> {
    let key = user.pem("client-key", inline)?;
    let certificate = user.pem("client-certificate", inline)?;
    if certificate.is_none() && key.is_some() {
        return Err(user.error("client-certificate is required when client-key is set"));
    }
    Ok(certificate.map(|certificate| IdentityFiles {
        certificate,
        key,
        password: None,
    }))
}

/// As with kubectl, the file takes precedence over the token, because it can be rotated.
fn login_of(user: &Entry) -> Login {
    let basic = user.text("username").zip(user.text("password"));
    match (user.path("tokenFile"), user.text("token"), basic) {
        (Some(path), _, _) => Login::TokenFile(path),
        (None, Some(token), _) => Login::Token(Secret::new(token.trim())),
        (None, None, Some((name, password))) => {
            Login::Basic(Secret::new(STANDARD.encode(format!("{name}:{password}"))))
        }
        (None, None, None) => Login::None,
    }
}

fn find<'a>(files: &'a [File], kind: &'static str, name: &str) -> Result<Entry<'a>> {
    let entry = files.iter().find_map(|file| {
        let mut items = file.tree[format!("{kind}s")].as_array()?.iter();
        let item = items.find(|item| text(&item["name"]).as_deref() == Some(name))?;
        Some(Entry {
            file: &file.path,
            kind,
            name: name.to_owned(),
            fields: &item[kind],
        })
    });
    entry.ok_or_else(|| {
        let paths = files.iter().map(|file| file.path.display().to_string());
        let paths = paths.collect::<Vec<_>>().join(", ");
        err!("{paths}: the {kind} {name} is not defined")
    })
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

impl Entry<'_> {
    fn error(&self, message: impl Into<Error>) -> Error {
        let (file, kind, name) = (self.file.display(), self.kind, &self.name);
        err!("{file}: {kind} {name}", source = message.into())
    }

    fn text(&self, key: &str) -> Option<String> {
        text(&self.fields[key])
    }

    fn required(&self, key: &str) -> Result<String> {
        self.text(key)
            .ok_or_else(|| self.error(format!("{key} is missing")))
    }

    /// A relative path starts at the directory of the kubeconfig file.
    fn path(&self, key: &str) -> Option<PathBuf> {
        Some(self.file.parent()?.join(self.text(key)?))
    }

    /// The file that `key` names. The content of `<key>-data` takes precedence, and is added to
    /// `inline`.
    fn pem(&self, key: &str, inline: &mut Vec<PemFile>) -> Result<Option<PathBuf>> {
        let Some(encoded) = self.text(&format!("{key}-data")) else {
            return Ok(self.path(key));
        };
        let bytes = STANDARD.decode(encoded.split_whitespace().collect::<String>());
        let bytes = bytes.map_err(|_| self.error(format!("{key}-data is not valid base64")))?;
        let path = PathBuf::from(format!("{} ({key}-data)", self.file.display()));
        inline.push(PemFile {
            path: path.clone(),
            bytes,
        });
        Ok(Some(path))
    }

    fn reject(&self, keys: &[&str], hint: &str) -> Result<()> {
        let is_set = |key: &str| self.fields[key].is_object() || self.text(key).is_some();
        match keys.iter().find(|key| is_set(key)) {
            Some(key) => Err(self.error(err!("`{key}` is not supported", hint = "{hint}"))),
            None => Ok(()),
        }
    }
}
