//! The three requests that `cluster scale-down` sends to the Kubernetes API server, from inside a pod.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};

use super::failed;
use crate::failure;

/// The chart's admission policy reads this annotation of the StatefulSet. Its value is `GENERATION:REPLICAS`.
const PERMIT_ANNOTATION: &str = "malachi/drained";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The API of one namespace.
pub(super) struct Api {
    http: reqwest::Client,
    server: String,
    namespace: String,
    /// The kubelet renews the token in this file.
    token_file: PathBuf,
}

pub(super) struct StatefulSet {
    pub(super) replicas: u64,
    /// Every change of the specification raises it.
    generation: u64,
}

impl Api {
    /// `credentials` is a directory with a service account's `token` and `ca.crt`.
    pub(super) fn in_pod(credentials: &Path, namespace: &str) -> anyhow::Result<Self> {
        let variable = |name: &str| {
            std::env::var(name).map_err(|_| failure::usage(format!("{name} is not set; run this in a pod")))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let server = format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);

        let mut roots = rustls::RootCertStore::empty();
        let pem = read(&credentials.join("ca.crt"))?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let http =
            reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().timeout(REQUEST_TIMEOUT);
        let http = http.build().expect("reqwest uses our version of rustls");
        Ok(Self { http, server, namespace: namespace.to_owned(), token_file: credentials.join("token") })
    }

    /// `None` if it does not exist.
    pub(super) async fn stateful_set(&self, name: &str) -> anyhow::Result<Option<StatefulSet>> {
        let Some(object) = self.send(self.http.get(self.stateful_set_url(name))).await? else {
            return Ok(None);
        };
        match (object["spec"]["replicas"].as_u64(), object["metadata"]["generation"].as_u64()) {
            (Some(replicas), Some(generation)) => Ok(Some(StatefulSet { replicas, generation })),
            _ => Err(failed(format!("the StatefulSet {name} has no replica count or generation"))),
        }
    }

    /// Lets the next change of `seen` lower its count to `replicas`. Any other change voids that.
    pub(super) async fn permit(&self, name: &str, seen: &StatefulSet, replicas: u64) -> anyhow::Result<()> {
        let permit = format!("{}:{replicas}", seen.generation);
        let patch = json!({ "metadata": { "annotations": { PERMIT_ANNOTATION: permit } } });
        let request = self.http.patch(self.stateful_set_url(name));
        self.send(request.header(CONTENT_TYPE, "application/merge-patch+json").body(patch.to_string()))
            .await?;
        Ok(())
    }

    /// Kubernetes keeps the claim until its pod is gone.
    pub(super) async fn delete_claim(&self, name: &str) -> anyhow::Result<()> {
        let url =
            format!("{}/api/v1/namespaces/{}/persistentvolumeclaims/{name}", self.server, self.namespace);
        self.send(self.http.delete(url)).await?;
        Ok(())
    }

    fn stateful_set_url(&self, name: &str) -> String {
        format!("{}/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.server, self.namespace)
    }

    /// Returns the object, or `None` if it does not exist.
    async fn send(&self, request: RequestBuilder) -> anyhow::Result<Option<Value>> {
        let unreachable =
            |error| failed(format!("no answer from Kubernetes: {:#}", anyhow::Error::new(error)));
        let token = read(&self.token_file)?;
        let response = request.bearer_auth(token.trim()).send().await.map_err(unreachable)?;
        let status = response.status();
        let body = response.bytes().await.map_err(unreachable)?;
        let object: Value = serde_json::from_slice(&body).unwrap_or_default();
        match status {
            _ if status.is_success() => Ok(Some(object)),
            StatusCode::NOT_FOUND if object["reason"] == "NotFound" => Ok(None),
            _ => {
                let message = object["message"].as_str().unwrap_or("no message");
                Err(failed(format!("Kubernetes answered {status}: {message}")))
            }
        }
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
