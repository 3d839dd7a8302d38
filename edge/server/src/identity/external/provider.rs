//! Fetches and caches the discovery document and key set (JWKS) of an OpenID Connect provider.
//!
//! Invariants:
//! - A successful fetch replaces all keys, so a withdrawn key stops working. A failed one changes nothing.
//! - One fetch runs at a time, and a token with a known key never waits for it.
//! - URLs come from the settings and the discovery document, never from a token.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, Uri, header};
use serde_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use super::key::Key;
use crate::identity::{Rate, RateLimiter};
use crate::telemetry::truncate;

/// Time allowed for discovery and the key set together. Shorter than the connect timeout of clients.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed periodic fetch.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Limits the fetches that tokens with an unknown key cause, because anybody can send such tokens.
const ON_DEMAND_RATE: Rate = Rate { limit: 3, window: Duration::from_secs(30) };
const DOCUMENT_BYTES_MAX: usize = 512 * 1024;
/// Also bounds the signature checks for a token without a key id.
const KEYS_MAX: usize = 32;

type FetchError = Box<dyn Error + Send + Sync>;

/// Where the key set is found.
#[derive(Debug)]
pub(super) enum Location {
    /// At the `jwks_uri` in the discovery document of this issuer.
    Issuer(String),
    KeySet(String),
}

#[derive(Debug)]
pub(super) struct Provider {
    location: Location,
    http: reqwest::Client,
    refresh_interval: Duration,
    keys: watch::Sender<Arc<Vec<Key>>>,
    discovery: watch::Sender<Option<Arc<Value>>>,
    fetching: Mutex<()>,
    on_demand: RateLimiter<()>,
}

impl Provider {
    /// Creates a provider without keys. Plain HTTP is used only if `location` itself uses it.
    pub(super) fn new(location: Location, tls: rustls::ClientConfig, refresh_interval: Duration) -> Self {
        let (Location::Issuer(url) | Location::KeySet(url)) = &location;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .https_only(!url.starts_with("http:"))
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .pool_max_idle_per_host(0)
            .build()
            .expect("reqwest uses our version of rustls");
        Self {
            location,
            http,
            refresh_interval,
            keys: watch::Sender::default(),
            discovery: watch::Sender::default(),
            fetching: Mutex::default(),
            on_demand: RateLimiter::new(ON_DEMAND_RATE),
        }
    }

    pub(super) fn keys(&self) -> Arc<Vec<Key>> {
        self.keys.borrow().clone()
    }

    /// The latest discovery document. Without one, this tries a fetch within the rate limit.
    pub(super) async fn discovery(&self) -> Option<Arc<Value>> {
        let is_missing = self.discovery.borrow().is_none();
        if is_missing {
            self.keys_newer_than(&self.keys()).await;
        }
        self.discovery.borrow().clone()
    }

    /// Tries to replace `stale`, within the rate limit, and returns the current keys. Concurrent callers share
    /// one fetch.
    pub(super) async fn keys_newer_than(&self, stale: &Arc<Vec<Key>>) -> Arc<Vec<Key>> {
        let refresh = async {
            let _fetching = self.fetching.lock().await;
            if Arc::ptr_eq(stale, &self.keys()) && self.on_demand.acquire(&(), Instant::now()).is_ok() {
                self.refresh().await;
            }
        };
        // After a timeout, the cached keys decide.
        let _ = timeout(FETCH_TIMEOUT, refresh).await;
        self.keys()
    }

    pub(super) async fn refresh_periodically(&self) {
        loop {
            let fetching = self.fetching.lock().await;
            let is_fresh = self.refresh().await;
            drop(fetching);
            sleep(if is_fresh { self.refresh_interval } else { self.refresh_interval.min(RETRY_DELAY) })
                .await;
        }
    }

    /// Returns whether the keys were replaced.
    async fn refresh(&self) -> bool {
        match timeout(FETCH_TIMEOUT, Box::pin(self.fetch())).await.unwrap_or_else(|_| Err("timed out".into()))
        {
            Ok(keys) => {
                if keys.is_empty() || keys.iter().map(|key| &key.id).ne(self.keys().iter().map(|key| &key.id))
                {
                    tracing::info!(keys = keys.len(), "loaded the OIDC provider's keys");
                }
                self.keys.send_replace(Arc::new(keys));
                true
            }
            Err(error) => {
                let error = with_causes(&*error);
                tracing::warn!(
                    error,
                    cached_keys = self.keys().len(),
                    "cannot fetch the OIDC provider's keys"
                );
                false
            }
        }
    }

    async fn fetch(&self) -> Result<Vec<Key>, FetchError> {
        let key_set = match &self.location {
            Location::KeySet(url) => self.get(url).await?,
            Location::Issuer(issuer) => {
                let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
                let discovery = Arc::new(self.get(&url).await?);
                let found = discovery["issuer"].as_str().unwrap_or_default();
                if found != issuer {
                    return Err(format!("the provider's issuer is {}, not {issuer}", truncate(found)).into());
                }
                self.discovery.send_replace(Some(discovery.clone()));
                self.get(discovery["jwks_uri"].as_str().ok_or("the discovery document has no jwks_uri")?)
                    .await?
            }
        };
        let entries = key_set["keys"].as_array().ok_or("the response is not a key set")?;
        Ok(entries.iter().filter_map(Key::from_jwk).take(KEYS_MAX).collect())
    }

    async fn get(&self, url: &str) -> Result<Value, FetchError> {
        let request = Request::get(url.parse::<Uri>()?).body(Vec::new())?;
        let response = self.send(request).await?;
        if !response.status().is_success() {
            return Err(format!("{} returned {}", truncate(url), response.status()).into());
        }
        Ok(serde_json::from_slice(&types::text::read_bytes(&response.body()[..])?)?)
    }

    async fn send(&self, mut request: Request<Vec<u8>>) -> io::Result<Response<Vec<u8>>> {
        // The firewalls of some providers reject requests without a user agent.
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("malachi"));
        let request = reqwest::Request::try_from(request).map_err(io::Error::other)?;
        // The error is logged, and a URL may hold a secret.
        let response =
            self.http.execute(request).await.map_err(|error| io::Error::other(error.without_url()))?;
        let (head, body) = Response::<reqwest::Body>::from(response).into_parts();
        let body =
            axum::body::to_bytes(Body::new(body), DOCUMENT_BYTES_MAX).await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_vec()))
    }
}

impl<'c> oauth2::AsyncHttpClient<'c> for Provider {
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Response<Vec<u8>>>> + Send + 'c>>;

    fn call(&'c self, request: Request<Vec<u8>>) -> Self::Future {
        Box::pin(self.send(request))
    }
}

pub(super) fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    types::certificate::explain(&causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}
