//! Requests to the API of Kubernetes, with the service account of this pod.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use axum::body::{Body, to_bytes};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Method, Request};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::printable;
use kiva_net::{ConnectionDeadlines, Dialer, TlsCredentials, TlsFiles, root_cause};
use kiva_server_rpc::http::url;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::transport::Channel;
use tower::ServiceExt;

use super::order::{Pod, PodSet, PodState};

/// Folder with the token, the CA and the namespace.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Largest answer. Kubernetes stores no object of half this size.
const OBJECT_SIZE_MAX: usize = 8 << 20;

/// Client for the namespace of this pod.
pub(super) struct KubernetesClient {
    channel: Channel,
    namespace: String,
    timeout: Duration,
}

impl KubernetesClient {
    /// Finds the API as Kubernetes announces it to a pod. `timeout` is for each request.
    pub(super) fn in_pod(timeout: Duration) -> Result<Self, CliError> {
        let (Ok(host), Ok(port)) =
            (env::var("KUBERNETES_SERVICE_HOST"), env::var("KUBERNETES_SERVICE_PORT"))
        else {
            return Err(CliError::usage("this command runs only in a pod of Kubernetes")
                .with_hint("`helm upgrade` starts it there"));
        };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let endpoint = ConnectionDeadlines::CONTROL.endpoint(url(&format!("{host}:{port}")));
        let trust = TlsFiles::default().with_ca(Path::new(ACCOUNT).join("ca.crt"));
        let dialer = Dialer::tls(TlsCredentials::open(trust)?);
        let channel = dialer.connect_lazy(&endpoint.map_err(CliError::usage)?);
        Ok(Self { channel, namespace: account_file("namespace")?, timeout })
    }

    /// Reads a StatefulSet and its pods. Fails while one of them is missing.
    pub(super) async fn pod_set(&self, name: &str) -> Result<PodSet, CliError> {
        let namespace = &self.namespace;
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
        let set = self.send(Method::GET, &path, String::new()).await?;
        let (spec, status) = (&set["spec"], &set["status"]);
        // Until then the status has the revision of the earlier template.
        if status["observedGeneration"] != set["metadata"]["generation"] {
            return Err(CliError::refused(format!("Kubernetes has not seen the change of {name}")));
        }
        // Kubernetes leaves out a count of zero.
        let count = |count: &Value| count.as_u64().unwrap_or(0);
        let replicas = count(&spec["replicas"]);
        let mut pods = Vec::new();
        for name in (0..replicas).map(|ordinal| format!("{name}-{ordinal}")) {
            let pod = self.send(Method::GET, &self.pod_path(&name), String::new()).await?;
            let revision = &pod["metadata"]["labels"]["controller-revision-hash"];
            pods.push(Pod {
                uid: text(&pod["metadata"]["uid"]).to_owned(),
                host: format!("{name}.{}.{namespace}.svc", text(&spec["serviceName"])),
                state: state(&pod),
                is_outdated: *revision != status["updateRevision"],
                name,
            });
        }
        let is_settled =
            ["replicas", "availableReplicas"].iter().all(|it| count(&status[it]) == replicas);
        Ok(PodSet { name: name.to_owned(), pods, is_settled })
    }

    /// Begins to delete a pod, but not its successor.
    pub(super) async fn delete(&self, pod: &Pod) -> Result<(), CliError> {
        let options = json!({ "preconditions": { "uid": pod.uid } });
        self.send(Method::DELETE, &self.pod_path(&pod.name), options.to_string()).await.map(drop)
    }

    fn pod_path(&self, name: &str) -> String {
        format!("/api/v1/namespaces/{}/pods/{name}", self.namespace)
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<Value, CliError> {
        let failed = |why: &dyn Display| {
            CliError::new(ExitStatus::Unreachable, printable(&format!("Kubernetes: {why}")))
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            // The kubelet replaces the token before it expires.
            .header(AUTHORIZATION, format!("Bearer {}", account_file("token")?))
            .header(CONTENT_TYPE, "application/json")
            .body(tonic::body::Body::new(body))
            .map_err(CliError::usage)?;
        let exchange = async {
            let response = self.channel.clone().oneshot(request).await;
            let (head, body) = response.map_err(|it| failed(&root_cause(&it)))?.into_parts();
            let body =
                to_bytes(Body::new(body), OBJECT_SIZE_MAX).await.map_err(|it| failed(&it))?;
            match serde_json::from_slice::<Value>(&body) {
                Ok(object) if head.status.is_success() => Ok(object),
                Ok(refusal) => Err(CliError::refused(printable(text(&refusal["message"])))),
                Err(_) => Err(failed(&head.status)),
            }
        };
        timeout(self.timeout, exchange).await.unwrap_or_else(|_| Err(failed(&"no answer in time")))
    }
}

fn account_file(name: &str) -> Result<String, CliError> {
    let path = Path::new(ACCOUNT).join(name);
    let content = fs::read_to_string(&path);
    let content = content.map_err(|error| CliError::usage(error).with_context(path.display()))?;
    Ok(content.trim().to_owned())
}

fn state(pod: &Value) -> PodState {
    let list = |name| pod["status"][name].as_array().into_iter().flatten();
    // A service mesh adds containers.
    let server = list("containerStatuses").find(|it| it["name"] == "kiva").unwrap_or(&Value::Null);
    if !pod["metadata"]["deletionTimestamp"].is_null() {
        PodState::Terminating
    } else if list("conditions").any(|it| it["type"] == "Ready" && it["status"] == "True") {
        PodState::Ready
    } else if server["started"] == true {
        PodState::Started
    } else if server["state"]["running"].is_object() {
        PodState::Starting
    } else {
        PodState::Down
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
