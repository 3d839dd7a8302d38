//! The Tokio client: pipelined requests over TCP or TLS.

mod admin;
mod buffered_producer;
mod client;
mod clock;
mod cluster;
mod connection;
mod credentials;
mod failover;
mod identify;
mod import;
mod inspect;
mod login;
mod policies;
mod producer;
mod read_retry;
mod retry_log;
mod routes;
mod rules;
mod scan;
mod settings;
mod socket;
mod stream_consumer;
mod tier;
#[cfg(feature = "tls")]
mod tls;
mod transactions;
mod transport;

pub use admin::{GroupMoved, GroupReset, ResetTarget};
pub use buffered_producer::{BufferOptions, BufferedProducer, Receipt};
pub use client::Client;
pub use credentials::{Credentials, TokenSource};
pub use import::{ImportedOffset, TopicImport};
pub use producer::Producer;
pub use retry_log::RetryFilter;
pub use scan::{Scanner, Selection};
pub use stream_consumer::{Start, StreamConsumer, StreamConsumerBuilder};
#[cfg(feature = "tls")]
pub use tls::{Tls, TlsConfigError, TlsFiles};
pub use transport::Transport;

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;

use types::{Compression, limits};
use wire::response::Hello;
use wire::{Payload, Reason, Response, features};

use crate::link::{into_payload, unexpected_payload};
use crate::{ClusterId, ClusterMismatch, Error};

const SOFTWARE: &str = concat!("malachi-rust/", env!("CARGO_PKG_VERSION"));

/// Connection settings and credentials. Start from [`Options::new`].
#[derive(Clone)]
pub struct Options {
    /// The bootstrap broker, as `host:port`.
    pub address: String,
    /// Other brokers of the same cluster, tried in order when `address` is unreachable. Once connected, the
    /// client discovers more. If it knows any, it leaves a broker that is silent for 5 s, or that answers
    /// only `unavailable`, `no_quorum` or `timeout` for 3 s.
    pub fallback_addresses: Vec<String>,
    /// The cluster that every broker must belong to; see [`Error::WrongCluster`]. The default, `None`,
    /// adopts the id that the first broker reports.
    pub cluster_id: Option<ClusterId>,
    /// How every connection logs in.
    pub credentials: Credentials,
    /// TLS configuration. The default, `None`, connects in plaintext.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
    /// Identifies this client in quotas and in `malachi client list`. Default: `malachi-rust/<version>`.
    pub client_name: String,
    /// The library and its version, for that list. Set it only in a library that wraps this one.
    pub software: String,
    /// Timeout for connecting and authenticating. Default: 10 s.
    pub connect_timeout: Duration,
    /// Timeout for a response, in addition to a fetch's long-poll wait. Default: 30 s.
    pub request_timeout: Duration,
    /// How long a [`StreamConsumer`] or [`Scanner`] that does not follow keeps reconnecting before it returns
    /// an error. Zero disables reconnecting. It also bounds how long any login is retried after
    /// `rate_limit_exceeded` or `overloaded`, and a [read-only call](Client::call). Default: 30 s.
    pub reconnect_timeout: Duration,
    /// Called with the error before each retry that no event reports: of a login or a read-only call, and while
    /// a consumer or a scan opens. It must not block. Default: does nothing.
    pub on_retry: Arc<dyn Fn(&Error) + Send + Sync>,
    /// How often a connection in use asks for the cluster's brokers again, and a consumer for the topics that
    /// match its patterns. Default: 10 s.
    pub discovery_interval: Duration,
    /// Seed for the retry jitter. Default: random.
    pub seed: u64,
    /// Codec for produced batches. Batches are stored compressed, transparently to consumers. Default: none.
    pub compression: Compression,
    /// Whether [`Producer`] and [`BufferedProducer`] attach sequence numbers, so that retries cannot create
    /// duplicates. Default: `true`.
    pub idempotent: bool,
    /// How long an idempotent producer retries a batch, measured from the first attempt. Default: 120 s.
    pub delivery_timeout: Duration,
    /// Whether the client connects to the addresses that brokers advertise, with the same credentials: to
    /// produce directly to each range's primary, and to fail over. The connected broker forwards records for
    /// primaries that the client cannot reach. Default: `true`.
    pub direct_routing: bool,
    /// Maximum requests in flight per connection, at least 1. Further requests wait. Default: 256.
    pub in_flight_max: usize,
    /// Maximum size of a request or response frame in bytes. Default: the protocol limit.
    pub frame_bytes_max: usize,
}

impl Options {
    /// Creates options with default settings for the broker at `address` (`host:port`).
    #[must_use]
    pub fn new(address: impl Into<String>, user: impl Into<String>, password: impl Into<String>) -> Self {
        Self::with_credentials(
            address,
            Credentials::Password { user: user.into(), password: password.into() },
        )
    }

    /// Like [`new`](Self::new), for any kind of credentials.
    #[must_use]
    pub fn with_credentials(address: impl Into<String>, credentials: Credentials) -> Self {
        Self {
            address: address.into(),
            fallback_addresses: Vec::new(),
            cluster_id: None,
            credentials,
            #[cfg(feature = "tls")]
            tls: None,
            client_name: SOFTWARE.to_owned(),
            software: SOFTWARE.to_owned(),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            reconnect_timeout: Duration::from_secs(30),
            on_retry: Arc::new(|_| {}),
            discovery_interval: Duration::from_secs(10),
            // The standard library seeds `RandomState` from the operating system.
            seed: RandomState::new().build_hasher().finish(),
            compression: Compression::None,
            idempotent: true,
            delivery_timeout: Duration::from_secs(120),
            direct_routing: true,
            in_flight_max: 256,
            frame_bytes_max: limits::FRAME_BYTES_MAX,
        }
    }

    /// Adopts the cluster id of a broker that passed the check, and adds the brokers that it listed.
    fn learn_cluster(&mut self, hello: &Hello) {
        self.cluster_id = hello.cluster_id;
        for address in hello.brokers.iter().filter(|_| self.direct_routing) {
            let address = String::from_utf8_lossy(address).into_owned();
            if address != self.address && !self.fallback_addresses.contains(&address) {
                self.fallback_addresses.push(address);
            }
        }
    }

    /// Checks the release and the cluster of the broker at `address`, given its response to a `hello` that
    /// follows the login and asks for the cluster id. [`Client`] does this on every connection; call it
    /// yourself only when you use a [`Transport`] directly.
    pub fn check_hello(&self, response: Response) -> Result<Hello, Error> {
        self.check_broker(response, features::BASELINE)
    }

    fn check_broker(&self, response: Response, required_features: u64) -> Result<Hello, Error> {
        let too_old = || Error::BrokerTooOld(self.address.clone());
        let hello = match into_payload(response) {
            Ok(Payload::Hello(hello)) => hello,
            Ok(_) => return Err(unexpected_payload()),
            // The broker has no `hello` at all, or none before the login.
            Err(Error::Refused(Reason::UnknownApiKey | Reason::AuthRequired)) => return Err(too_old()),
            Err(error) => return Err(error),
        };
        let has_features = hello.features & required_features == required_features;
        let found = hello.cluster_id.filter(|_| has_features).ok_or_else(too_old)?;
        let Some(expected) = self.cluster_id.filter(|expected| found != *expected) else { return Ok(hello) };
        Err(Error::WrongCluster(Arc::new(ClusterMismatch { address: self.address.clone(), expected, found })))
    }
}

impl std::fmt::Debug for Options {
    /// Omits the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("address", &self.address)
            .field("credentials", &self.credentials)
            .finish_non_exhaustive()
    }
}
