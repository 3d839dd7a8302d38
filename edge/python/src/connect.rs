//! Connection settings, and the notices that a connection's tasks send to its Python thread.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::{
    Client, ClusterId, Compression, Credentials, Options, ProducerEvent, RetryFilter, Tls, TlsFiles,
    TokenSource,
};
use pyo3::prelude::*;
use tokio::sync::{Mutex, SetOnce, mpsc};

use crate::admin::Admin;
use crate::call::Call;
use crate::consumer::{self, Consumer};
use crate::failure::{Failure, Result};
use crate::producer::Producer;
use crate::runtime::{ProcessLocal, lock};

/// Further warnings are dropped until Python has logged these.
const NOTICES_MAX: usize = 64;

/// The arguments of `malachi.connect`, which has checked how they combine.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Settings {
    brokers: Vec<String>,
    login: Option<(String, String)>,
    has_token: bool,
    tls: Option<TlsSettings>,
    cluster_id: Option<u128>,
    client_name: String,
    compression: String,
    direct_routing: bool,
    connect_timeout: Duration,
    request_timeout: Duration,
    delivery_timeout: Duration,
}

#[derive(FromPyObject)]
struct TlsSettings {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure: bool,
}

impl Settings {
    fn into_options(self, notices: mpsc::Sender<Notice>) -> Result<Options> {
        let tls = self.tls.map(|tls| TlsFiles {
            ca_file: tls.ca_file,
            identity: tls.cert_file.zip(tls.key_file),
            insecure: tls.insecure,
            ..TlsFiles::default()
        });
        let warnings = notices.clone();
        let filter = std::sync::Mutex::new(RetryFilter::default());
        let credentials = match self.login {
            Some((user, password)) => Credentials::Password { user, password },
            None if self.has_token => Credentials::Token(TokenSource::new(move || token(notices.clone()))),
            None if tls.as_ref().is_some_and(|tls| tls.identity.is_some()) => Credentials::Certificate,
            None => Credentials::DevelopmentPassword { user: "admin".into(), password: "admin123".into() },
        };
        let (first, others) =
            self.brokers.split_first().ok_or_else(|| Failure::invalid("no broker given"))?;
        Ok(Options {
            fallback_addresses: others.to_vec(),
            cluster_id: self.cluster_id.map(ClusterId),
            tls: tls.as_ref().map(Tls::open).transpose().map_err(|error| Failure::new("tls", error))?,
            client_name: self.client_name,
            software: concat!("malachi-python/", env!("CARGO_PKG_VERSION")).to_owned(),
            compression: match self.compression.as_str() {
                "none" => Compression::None,
                "lz4" => Compression::Lz4,
                "zstd" => Compression::Zstd,
                _ => return Err(Failure::invalid("compression must be 'none', 'lz4' or 'zstd'")),
            },
            direct_routing: self.direct_routing,
            connect_timeout: self.connect_timeout,
            request_timeout: self.request_timeout,
            delivery_timeout: self.delivery_timeout,
            on_retry: Arc::new(move |error| {
                let event = ProducerEvent::Retrying(error.clone());
                if lock(&filter).is_news(&event) {
                    drop(warnings.try_send(Notice::Warning(event.to_string())));
                }
            }),
            ..Options::with_credentials(first, credentials)
        })
    }
}

#[pyfunction]
pub(crate) fn connect(settings: Settings) -> Result<(Call, Notices)> {
    let (notices, receiver) = mpsc::channel(NOTICES_MAX);
    let call = Call::spawn(async move {
        let context = format!("cannot connect to {}", settings.brokers.join(","));
        let client = Client::connect_with(settings.into_options(notices.clone())?).await;
        let client = client.map_err(|error| Failure::from(error).about(&context))?;
        Ok(Connection(ProcessLocal::new((client, notices))))
    })?;
    Ok((call, Notices(ProcessLocal::new(Arc::new(Mutex::new(receiver))))))
}

#[pyclass(frozen, module = "malachi._native")]
#[derive(Clone)]
pub(crate) struct Connection(ProcessLocal<(Client, mpsc::Sender<Notice>)>);

#[pymethods]
impl Connection {
    fn admin(&self) -> Result<Admin> {
        Ok(Admin::new(self.0.get()?.0.clone()))
    }

    fn producer(&self, topic: &str, partition: Option<u32>, buffer_bytes: u32) -> Result<Producer> {
        let (client, notices) = self.0.get()?;
        Producer::start(client, topic, partition, buffer_bytes, notices.clone())
    }

    fn consumer(&self, topic: &str, settings: consumer::Settings) -> Result<Call> {
        Consumer::open(&self.0.get()?.0, topic, settings)
    }

    fn fetch_record(&self, topic: String, id: String) -> Result<Call> {
        consumer::fetch_record(self.0.get()?.0.clone(), topic, id)
    }
}

/// Work that needs the interpreter.
#[derive(Clone, IntoPyObject)]
pub(crate) enum Notice {
    Warning(String),
    Token(TokenRequest),
}

#[pyclass(frozen, module = "malachi._native")]
pub(crate) struct Notices(ProcessLocal<Arc<Mutex<mpsc::Receiver<Notice>>>>);

#[pymethods]
impl Notices {
    fn next(&self) -> Result<Call> {
        let receiver = Arc::clone(self.0.get()?);
        Ok(Call::new(async move { Ok(receiver.lock().await.recv().await) }))
    }
}

#[pyclass(frozen, module = "malachi._native")]
#[derive(Clone, Default)]
pub(crate) struct TokenRequest(Arc<SetOnce<Result<String, String>>>);

#[pymethods]
impl TokenRequest {
    fn answer(&self, token: String) {
        drop(self.0.set(Ok(token)));
    }

    fn fail(&self, message: String) {
        drop(self.0.set(Err(message)));
    }
}

async fn token(notices: mpsc::Sender<Notice>) -> io::Result<String> {
    let request = TokenRequest::default();
    notices.send(Notice::Token(request.clone())).await.map_err(io::Error::other)?;
    request.0.wait().await.clone().map_err(io::Error::other)
}
