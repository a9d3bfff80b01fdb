//! A real kube-apiserver on loopback, without a kubelet or controllers. A Pod is only an object.

use crate::authority::{Authority, Usage, write};
use crate::etcd::Etcd;
use crate::eventually::{PATIENCE, eventually_blocking};
use crate::http::{self, Response, Tls};
use crate::process::await_stopped;
use crate::{ports, service};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

const ADMIN_TOKEN: &str = "admin-token";
const SERVICE_ACCOUNT: &str = "pgherd";

pub struct KubeApiServer {
    port: u16,
    tls: Tls,
    child: Mutex<Child>,
    etcd: Etcd,
    /// Removes the directory when its input is closed, because a shared server is never dropped.
    janitor: Child,
}

impl KubeApiServer {
    /// Waits until the server is ready, which takes at least 5 s.
    pub fn start() -> Arc<Self> {
        let (etcd, authority, port) = (Etcd::start(), Authority::new(), ports::lasting_port());
        let dir = etcd.dir();
        let (certificate, key) = authority.sign(Usage::Server, None);
        write(dir, "ca.crt", &authority.pem());
        write(dir, "server.crt", &certificate);
        write(dir, "server.key", &key);
        let admin = format!("{ADMIN_TOKEN},root,1,system:masters\n");
        write(dir, "tokens", &admin);
        let janitor = Command::new("/bin/sh")
            .args(["-c", "read -r _; rm -rf \"$0\""])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let server = Self {
            port,
            tls: Some(authority.client(dir, false)),
            child: Mutex::new(spawn(&etcd, port)),
            janitor: janitor.expect("start a shell"),
            etcd,
        };
        eventually_blocking(PATIENCE, "kube-apiserver is ready", || {
            if let Ok(Some(status)) = server.child().try_wait() {
                let log = std::fs::read_to_string(server.file("kube-apiserver.log"));
                panic!(
                    "kube-apiserver exited ({status}): {}",
                    log.unwrap_or_default()
                );
            }
            let response = server.try_request("GET", "/readyz", &Value::Null)?;
            (response.status == 200).then_some(())
        });
        Arc::new(server)
    }

    /// One server for all tests of this process. They must not stop it.
    pub fn shared() -> Arc<Self> {
        static SERVER: LazyLock<Arc<KubeApiServer>> = LazyLock::new(KubeApiServer::start);
        SERVER.clone()
    }

    pub fn port(&self) -> u16 {
        self.port
    }
    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }
    pub fn ca_file(&self) -> PathBuf {
        self.file("ca.crt")
    }
    /// A path that is removed with the server.
    pub fn file(&self, name: &str) -> PathBuf {
        self.etcd.dir().join(name)
    }

    /// Sends a request as the administrator. A `PATCH` is a merge patch.
    pub fn request(&self, method: &str, path: &str, body: &Value) -> Response {
        let response = self.try_request(method, path, body);
        response.expect("a response from kube-apiserver")
    }
    /// Like `request`, and asserts success.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.request(method, path, body);
        assert!(
            response.status < 300,
            "{method} {path}: {}",
            response.json()
        );
        response.json()
    }

    fn try_request(&self, method: &str, path: &str, body: &Value) -> Option<Response> {
        let format = if method == "PATCH" {
            "merge-patch+"
        } else {
            ""
        };
        let headers = format!(
            "Authorization: Bearer {ADMIN_TOKEN}\r\nContent-Type: application/{format}json\r\n"
        );
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let stream = http::open(self.port, &self.tls, PATIENCE)?;
        http::request_over(stream, method, path, &headers, &body)
    }

    /// Creates a namespace whose service account has only the rights that Crunchy's operator
    /// grants. `resource` is `configmaps` or `endpoints`.
    pub fn new_namespace(&self, resource: &str) -> String {
        static COUNTER: AtomicU32 = AtomicU32::new(0);
        let namespace = format!("test-{}", COUNTER.fetch_add(1, Ordering::Relaxed));
        let named = |name: &str| json!({"metadata": {"name": name}});
        self.call("POST", "/api/v1/namespaces", &named(&namespace));
        let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        self.call("POST", &accounts, &named(SERVICE_ACCOUNT));
        let rules = json!([
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "watch", "patch"]},
            {"apiGroups": [""], "resources": ["services"], "verbs": ["create"]},
            {
                "apiGroups": [""],
                "resources": [resource],
                "verbs": ["get", "list", "watch", "patch", "create", "deletecollection"],
            },
        ]);
        self.grant(&namespace, &namespace, &rules);
        namespace
    }

    /// Gives the service account of `namespace` rights in `target`, and waits until they apply.
    pub fn grant(&self, namespace: &str, target: &str, rules: &Value) {
        let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{target}");
        let metadata = json!({"name": namespace});
        let role = json!({"metadata": metadata, "rules": rules});
        self.call("POST", &format!("{rbac}/roles"), &role);
        let binding = json!({
            "metadata": metadata,
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": namespace},
            "subjects": [{"kind": "ServiceAccount", "name": SERVICE_ACCOUNT, "namespace": namespace}],
        });
        self.call("POST", &format!("{rbac}/rolebindings"), &binding);
        let review = json!({"spec": {
            "user": format!("system:serviceaccount:{namespace}:{SERVICE_ACCOUNT}"),
            "resourceAttributes": {
                "namespace": target,
                "resource": rules[0]["resources"][0],
                "verb": rules[0]["verbs"][0],
            },
        }});
        eventually_blocking(PATIENCE, "the role applies", || {
            let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
            (self.call("POST", path, &review)["status"]["allowed"] == true).then_some(())
        });
    }

    /// Issues a token for the namespace's service account.
    pub fn token(&self, namespace: &str) -> String {
        let path =
            format!("/api/v1/namespaces/{namespace}/serviceaccounts/{SERVICE_ACCOUNT}/token");
        let response = self.call("POST", &path, &json!({"spec": {}}));
        let token = response["status"]["token"].as_str();
        token.expect("a token").to_owned()
    }

    /// Creates a Pod with the address 192.0.2.1, unless it exists.
    pub fn create_pod(&self, namespace: &str, name: &str, labels: &Value) {
        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        let pod = json!({
            "metadata": {"name": name, "labels": labels},
            "spec": {
                "serviceAccountName": SERVICE_ACCOUNT,
                "nodeName": "node1",
                "containers": [{"name": "postgres", "image": "pgherd"}],
            },
        });
        let response = self.request("POST", &pods, &pod);
        assert!(matches!(response.status, 201 | 409), "{}", response.json());
        let status = json!({"status": {"podIP": "192.0.2.1"}});
        self.call("PATCH", &format!("{pods}/{name}/status"), &status);
    }

    /// Sends SIGSTOP. Connections stay open, but requests get no response.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        await_stopped(self.child().id());
    }
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }
    pub fn kill(&self) {
        let mut child = self.child();
        let _ = child.kill();
        let _ = child.wait();
    }
    /// Restarts the server with the same objects, without waiting until it is ready.
    pub fn spawn_again(&self) {
        self.kill();
        *self.child() = spawn(&self.etcd, self.port);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child()), signal).expect("signal kube-apiserver");
    }
    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for KubeApiServer {
    fn drop(&mut self) {
        self.kill();
        self.etcd.kill();
        let _ = self.janitor.wait();
    }
}

fn spawn(etcd: &Etcd, port: u16) -> Child {
    let program = std::env::var_os("PGHERD_TEST_KUBE_APISERVER");
    let log = std::fs::File::create(etcd.dir().join("kube-apiserver.log")).expect("create a log");
    // After SIGTERM the server would wait for etcd, which exits at the same time.
    let mut command = service::command(Path::new("/usr/bin/setpriv"));
    command
        .args(["--pdeathsig", "KILL"])
        .arg(program.unwrap_or_else(|| "kube-apiserver".into()))
        .arg(format!("--etcd-servers={}", etcd.url()))
        .arg(format!("--secure-port={port}"))
        .args([
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=198.51.100.0/24",
            "--authorization-mode=RBAC",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--token-auth-file=tokens",
            "--service-account-issuer=https://localhost",
            "--service-account-key-file=server.crt",
            "--service-account-signing-key-file=server.key",
        ])
        .current_dir(etcd.dir())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    service::spawn(command).expect("start kube-apiserver")
}
