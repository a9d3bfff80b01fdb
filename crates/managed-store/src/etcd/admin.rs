//! Membership and maintenance requests through etcd's JSON gateway. Each goes to one given member.

use crate::RequestError;
use crate::http::{self, PROBE_TIMEOUT};
use crate::keys::KeyCopy;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use pgherd_dcs::Layout;
use pgherd_membership::{Alarm, EtcdMember, MemberId, Probe, Version};
use pgherd_tls::{ClientFiles, Issuer};
use pgherd_types::{Error, Result, ResultExt, err};
use serde_json::{Value, json};
use std::time::Duration;

/// etcd gives up on a request after 7 s.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the restored member keys last, unless their agents replace them.
const MEMBER_KEY_TTL_S: u64 = 20;

pub(crate) struct Admin(awc::Client);

impl Admin {
    pub fn new(issuer: Issuer) -> Result<Self> {
        let tls = ClientFiles::issued_by(issuer).read()?.config()?;
        Ok(Self(http::client(Some(tls))))
    }

    /// An error is the reason why the member does not respond.
    pub async fn probe(&self, url: &str, is_local: bool) -> Result<Probe, RequestError> {
        let request = async |path, body| self.call(url, path, body, PROBE_TIMEOUT).await.ok();
        let status = self
            .call(url, "maintenance/status", json!({}), PROBE_TIMEOUT)
            .await?;
        let leader = Some(MemberId(number(&status["leader"]))).filter(|id| id.0 != 0);
        let read = json!({"key": BASE64.encode("pgherd"), "count_only": true});
        let has_quorum = leader.is_some() && request("kv/range", read).await.is_some();
        let sent_at = pgherd_clock::boottime();
        let list = request("cluster/member/list", json!({})).await;
        let response_time = pgherd_clock::boottime().since(sent_at);
        let cluster_version = match has_quorum {
            true => self.cluster_version(url).await,
            false => None,
        };
        let members: Vec<_> = list.iter().flat_map(members).collect();
        let alarms = [("NOSPACE", Alarm::NoSpace), ("CORRUPT", Alarm::Corrupt)];
        let errors = status["errors"].to_string();
        let alarms = alarms.into_iter().filter(|(name, _)| errors.contains(name));
        Ok(Probe {
            id: MemberId(number(&status["header"]["member_id"])),
            is_local,
            version: status["version"]
                .as_str()
                .and_then(Version::parse)
                .ok_or_else(|| err!("the response has no version"))?,
            cluster_version,
            leader,
            has_quorum: has_quorum && !members.is_empty(),
            members,
            alarms: alarms.map(|(_, alarm)| alarm).collect(),
            size_bytes: number(&status["dbSize"]),
            used_bytes: number(&status["dbSizeInUse"]),
            response_time,
        })
    }

    async fn cluster_version(&self, url: &str) -> Option<Version> {
        let request = self.0.get(format!("{url}/version")).send();
        let versions = http::fetch(request, PROBE_TIMEOUT).await.ok()?;
        Version::parse(versions["etcdcluster"].as_str()?)
    }

    pub async fn add_learner(&self, url: &str, peer_url: &str) -> Result<MemberId> {
        let body = json!({"peerURLs": [peer_url], "isLearner": true});
        let added = self.change(url, "cluster/member/add", body).await?;
        Ok(MemberId(number(&added["member"]["ID"])))
    }

    /// `verb` is `promote` or `remove`.
    pub async fn change_member(&self, url: &str, verb: &str, id: MemberId) -> Result<()> {
        let (path, body) = (format!("cluster/member/{verb}"), json!({"ID": text(id)}));
        self.change(url, &path, body).await.map(drop)
    }

    pub async fn set_peer_url(&self, url: &str, id: MemberId, new: &str) -> Result<()> {
        let body = json!({"ID": text(id), "peerURLs": [new]});
        let updated = self.change(url, "cluster/member/update", body).await;
        updated.map(drop)
    }

    /// Only etcd's leader accepts this request.
    pub async fn transfer_leadership(&self, url: &str, to: MemberId) -> Result<()> {
        let (path, body) = (
            "maintenance/transfer-leadership",
            json!({"targetID": text(to)}),
        );
        self.call(url, path, body, PROBE_TIMEOUT).await?;
        Ok(())
    }

    /// Deletes all history. That is harmless, because watchers then read the keys again.
    pub async fn compact(&self, url: &str) -> Result<()> {
        let status = self.change(url, "maintenance/status", json!({})).await?;
        let body = json!({"revision": status["header"]["revision"], "physical": true});
        match self.change(url, "kv/compaction", body).await {
            Err(cause) if !cause.cause().contains("has been compacted") => Err(cause),
            _ => Ok(()),
        }
    }

    pub async fn defragment(&self, url: &str) -> Result<()> {
        let request = self.call(url, "maintenance/defragment", json!({}), DEFRAGMENT_TIMEOUT);
        request.await?;
        Ok(())
    }

    /// Each member raises its own alarm, and any of them blocks all writes.
    pub async fn clear_space_alarms(&self, url: &str) -> Result<()> {
        let path = "maintenance/alarm";
        let list = self.change(url, path, json!({"action": "GET"})).await?;
        for alarm in items(&list["alarms"]).filter(|alarm| alarm["alarm"] == "NOSPACE") {
            let member = number(&alarm["memberID"]).to_string();
            let body = json!({"action": "DEACTIVATE", "memberID": member, "alarm": "NOSPACE"});
            self.change(url, path, body).await?;
        }
        Ok(())
    }

    pub async fn copy_keys(&self, url: &str, layout: &Layout, generation: u64) -> Option<KeyCopy> {
        let (prefix, end) = (layout.prefix(), layout.range_end());
        let range = json!({"key": BASE64.encode(prefix), "range_end": BASE64.encode(end)});
        let range = self
            .call(url, "kv/range", range, PROBE_TIMEOUT)
            .await
            .ok()?;
        let decode = |value: &Value| String::from_utf8(BASE64.decode(value.as_str()?).ok()?).ok();
        let entry = |entry: &Value| {
            let name = decode(&entry["key"])?.strip_prefix(prefix)?.to_owned();
            Some((name, decode(&entry["value"])?))
        };
        let version = (generation, number(&range["header"]["revision"]));
        let all = items(&range["kvs"]).filter_map(entry).collect();
        Some(KeyCopy::new(version, all))
    }

    pub async fn restore_keys(&self, url: &str, layout: &Layout, keys: &KeyCopy) -> Result<()> {
        let lease = json!({"TTL": MEMBER_KEY_TTL_S});
        let lease = self.change(url, "lease/grant", lease).await?;
        for (name, value, expires) in keys.to_restore() {
            let (key, value) = (BASE64.encode(layout.key(name)), BASE64.encode(value));
            let lease = if expires { &lease["ID"] } else { &json!("0") };
            let put = json!({"key": key, "value": value, "lease": lease});
            self.change(url, "kv/put", put).await?;
        }
        Ok(())
    }

    async fn change(&self, url: &str, path: &str, body: Value) -> Result<Value> {
        let result = self.call(url, path, body, CHANGE_TIMEOUT).await;
        result.with_context(|| format!("etcd request {path} to {url} failed"))
    }

    async fn call(
        &self,
        url: &str,
        path: &str,
        body: Value,
        timeout: Duration,
    ) -> Result<Value, RequestError> {
        let request = self.0.post(format!("{url}/v3/{path}")).send_json(&body);
        http::fetch(request, timeout).await
    }
}

/// True if etcd rejects a membership change for now, as it does for 5 s after any other one.
pub(crate) fn is_postponed(error: &Error) -> bool {
    let causes = [
        "unhealthy cluster",
        "in sync with leader",
        "too many learner",
    ];
    causes.iter().any(|cause| error.cause().contains(cause))
}

fn members(list: &Value) -> impl Iterator<Item = EtcdMember> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    items(&list["members"]).map(move |member| EtcdMember {
        id: MemberId(number(&member["ID"])),
        name: text(&member["name"]),
        peer_url: text(&member["peerURLs"][0]),
        client_url: text(&member["clientURLs"][0]),
        is_learner: member["isLearner"] == true,
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The gateway writes 64-bit integers as strings, and omits zero.
fn number(value: &Value) -> u64 {
    value.as_str().and_then(|it| it.parse().ok()).unwrap_or(0)
}

fn text(id: MemberId) -> String {
    id.0.to_string()
}
