//! `--url`: a member's REST API as the source of the cluster's state, in place of the DCS. Only read
//! requests without credentials are sent.

mod state;

use super::console::Stop;
use super::members::Note;
use awc::http::{Method, Uri};
use futures_util::future::join4;
use pgherd_api::cluster::ClusterStatus;
use pgherd_api::status::Status;
use pgherd_api::summary::Summary;
use pgherd_api_client::{Request, Response, Rest, printable};
use pgherd_types::{Cluster, Error, Member, MemberDoc, MemberName, Result, bail, err};
use serde_json::Value;
use std::cell::RefCell;
use std::time::Duration;

/// The member responds from cached state. `status` must stay within a monitoring plugin's 10 s.
const TIMEOUT: Duration = Duration::from_secs(4);

pub struct Remote {
    /// `scheme://host:port`.
    url: String,
    pub scope: String,
    /// The member that responded first. Behind a virtual IP address, another one may follow.
    name: MemberName,
    pub runs_patroni: bool,
    /// The footer lines of the last read for which the API has only the text, not the keys.
    notes: RefCell<Vec<String>>,
}

/// Returns `scheme://host:port`. The errors omit the text, which may contain a password.
pub fn parse_url(text: &str) -> Result<String, Stop> {
    if text.contains('@') {
        return Err(Stop::Usage(err!(
            "--url must not contain a user name or a password",
            hint = "remove them; these commands need no credentials"
        )));
    }
    let base = |uri: Uri| {
        let scheme = uri
            .scheme_str()
            .filter(|it| ["http", "https"].contains(it))?;
        // A prefix of a reverse proxy would be dropped, and the request could reach another cluster.
        let is_root = ["", "/patroni", "/ui"].contains(&uri.path().trim_end_matches('/'));
        let authority = uri
            .authority()
            .filter(|it| is_root && !it.host().is_empty())?;
        let has_valid_port = authority.port().is_some() || authority.as_str() == authority.host();
        has_valid_port.then(|| format!("{scheme}://{authority}"))
    };
    text.parse().ok().and_then(base).ok_or_else(|| {
        Stop::Usage(err!(
            "--url is not the address of a member's REST API",
            hint = "specify it as https://HOST:PORT or http://HOST:PORT, without a path"
        ))
    })
}

impl Remote {
    /// Identifies the member at a URL from [`parse_url`].
    pub async fn open(rest: &Rest, url: String) -> Result<Self> {
        let status = status(rest, &url).await?;
        let Some(scope) = status.scope() else {
            bail!("the member at {url} does not report the name of its cluster");
        };
        rest.set_cluster(scope);
        Ok(Self {
            scope: printable(scope),
            name: printable(status.name().unwrap_or_default()).as_str().into(),
            runs_patroni: status.is_from_patroni(),
            notes: RefCell::default(),
            url,
        })
    }

    /// The member, at the URL instead of its advertised address.
    pub fn member(&self) -> Member {
        member_at(self.name.clone(), &self.url)
    }

    pub fn require_scope(&self, scope: &str) -> Result<()> {
        if scope != self.scope {
            bail!(
                "the member at {} belongs to cluster {}, not {scope}",
                self.url,
                self.scope,
                hint = "omit the cluster name, or correct it or the URL"
            );
        }
        Ok(())
    }

    /// The cluster as the member last read it. Fails like a read of the DCS if that is outdated.
    pub async fn read_cluster(&self, rest: &Rest, scope: &str) -> Result<Cluster> {
        self.require_scope(scope)?;
        let status = status(rest, &self.url).await?;
        if has_lost_dcs(&status) {
            bail!(
                "could not read the cluster {scope}: the member at {} cannot reach the DCS",
                self.url,
                hint = "use the URL of another member; status, explain and events work without the DCS"
            );
        }
        let document = async |path| {
            let response = get(rest, &self.url, path).await?;
            let document = serde_json::from_str::<Value>(&response.body).ok();
            document.filter(|_| response.status == 200).ok_or_else(|| {
                err!(
                    "could not read {}{path}: {}",
                    self.url,
                    response.summary(),
                    hint = "use the URL of another member"
                )
            })
        };
        // Only the assessment of Patroni needs it, and pgherd may demand the password.
        let config = async {
            self.runs_patroni.then_some(())?;
            document("/config").await.ok()
        };
        let summary = async {
            (!self.runs_patroni).then_some(())?;
            serde_json::from_value::<Summary>(document("/summary").await.ok()?).ok()
        };
        let (cluster, history, config, summary) =
            join4(document("/cluster"), document("/history"), config, summary).await;
        let view: ClusterStatus = serde_json::from_value(cluster?).unwrap_or_default();
        let mut cluster = state::cluster(&view, &status, history?, config);
        let name = MemberName::from(status.name().unwrap_or_default());
        if let Some(own) = cluster.members.get_mut(&name) {
            own.doc.api_url = Some(self.url.clone());
        }
        if let Some(summary) = &summary {
            state::add_agents(&mut cluster, summary);
        }
        self.notes.replace(state::notes(&view, summary.as_ref()));
        Ok(cluster)
    }

    pub fn notes(&self) -> Vec<Note> {
        let note = |text| Note(None, format!(" {}", printable(text)));
        self.notes.borrow().iter().map(note).collect()
    }
}

/// A member of which only the address is known.
pub fn member_at(name: MemberName, api_url: &str) -> Member {
    let doc = MemberDoc {
        api_url: Some(api_url.to_owned()),
        ..MemberDoc::default()
    };
    Member {
        name,
        lease: None,
        doc,
    }
}

fn has_lost_dcs(status: &Status) -> bool {
    let extension = status.pgherd.get();
    extension.is_some_and(|it| it.timing.dcs_lost_ms.is_present())
}

async fn status(rest: &Rest, url: &str) -> Result<Status> {
    let response = get(rest, url, "/patroni").await?;
    let status: Status = serde_json::from_str(&response.body).unwrap_or_default();
    match response.status {
        _ if status.is_recognized() => Ok(status),
        503 if response.body.contains("is a witness") => bail!(
            "the node at {url} is a witness, which does not know the state of the cluster",
            hint = "use the URL of a member with a database"
        ),
        code => bail!(
            "{url}/patroni returned status {code} without the status of a member",
            hint = "use the address of the REST API (restapi.connect_address), usually port 8008"
        ),
    }
}

/// The request names no member, so any member at the URL responds.
async fn get(rest: &Rest, url: &str, path: &str) -> Result<Response> {
    let any = member_at(MemberName::default(), url);
    let response = Box::pin(rest.call(&any, Request::new(Method::GET, path, TIMEOUT)));
    response.await.map_err(|error| {
        let error = Error::from(error);
        let text = error.cause();
        error.or_hint(if text.contains("certificate") {
            "pass the cluster's CA certificate with --cacert (pgherd tls ca prints it on a member), \
             and use a host name that the member's certificate contains"
        } else if text.contains("corrupt message") {
            "this port does not serve HTTPS, as on a witness; use http://, or another member"
        } else {
            "check the scheme and the address, or use the URL of another member"
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_reduced_to_its_address_and_never_repeated_in_an_error() {
        for (text, base) in [
            ("https://db1:8008", "https://db1:8008"),
            ("http://[::1]:8008/patroni", "http://[::1]:8008"),
            ("https://db1/ui/?token=wax", "https://db1"),
        ] {
            assert_eq!(parse_url(text), Ok(base.to_owned()));
        }
        for text in [
            "https://admin:wax@db1:8008",
            "admin:wax@db1",
            "https://admin:wax",
            "wax:8008",
            "ftp://wax",
            "https://db1/wax",
            "",
        ] {
            let error = parse_url(text).unwrap_err().into_error().to_string();
            assert!(error.contains("--url") && !error.contains("wax"), "{error}");
        }
    }
}
