//! S3-compatible storage as a location: configuration, retries and the four operations.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use archive::{ErrorKind, LIST_PAGE_MAX, Reply, Request, StoreError};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{
    Certificate, ClientOptions, GetOptions, ObjectStore as _, ObjectStoreExt as _, PutMode, PutOptions,
    RetryConfig,
};
use ring::digest::{Context, SHA256};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::refusal::Failure;
use crate::transport::{Connector, Signer};
use crate::{denied, on_thread};

const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// R2 accepts one write per second to a key.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Bucket {
    store: AmazonS3,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`.
    pub(crate) fn open(
        path: &str,
        mut variables: BTreeMap<String, String>,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        // This fails only if a provider is installed already.
        drop(provider.install_default());
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_name_character)
        {
            return Err("invalid bucket name".into());
        }
        if bucket.ends_with("--x-s3") || bucket.ends_with("--xa-s3") {
            return Err("a directory bucket lists in no order; use a general purpose bucket".into());
        }
        variables.retain(|name, value| name.starts_with("AWS_") && !value.is_empty());
        // Plain HTTP is used only for an endpoint that starts with `http://`.
        let mut options = ClientOptions::new().with_allow_http(true);
        if let Some(file) = variables.get("AWS_CA_BUNDLE") {
            let bundle = std::fs::File::open(file)
                .and_then(types::text::read_bytes)
                .map_err(|error| format!("AWS_CA_BUNDLE: {error}"))?;
            options = Certificate::from_pem_bundle(&bundle)?
                .into_iter()
                .fold(options, ClientOptions::with_root_certificate);
        }
        let mut builder = AmazonS3Builder::new().with_client_options(options);
        for (name, value) in &variables {
            // The transport adds checksums, without hashing on the async runtime.
            if let Some(key) = name.to_ascii_lowercase().parse().ok().filter(|key| *key != Key::Checksum) {
                check(key, value).map_err(|problem| format!("{name} {problem}"))?;
                builder = builder.with_config(key, value);
            }
        }
        // Google Cloud Storage has no bulk deletion.
        let builder = builder.with_bucket_name(bucket).with_disable_bulk_delete(true);
        let retries = |max_retries| RetryConfig { max_retries, ..RetryConfig::default() };
        let credentials = builder.clone().with_retry(retries(1)).build()?.credentials().clone();
        let connector = Connector(Arc::new(Signer::new(&builder, credentials.clone())));
        let builder = builder.with_credentials(credentials).with_skip_signature(true).with_retry(retries(0));
        let prefix = Path::parse(prefix)?.parts().map(|part| part.as_ref().to_owned() + "/").collect();
        Ok(Self { store: builder.with_http_connector(connector).build()?, prefix })
    }

    /// Boxed, because every crate that awaits an `async fn` compiles its body again.
    pub(crate) fn perform<'a>(
        &'a self,
        request: &'a Request,
        permit: OwnedSemaphorePermit,
        retry_period: Duration,
    ) -> BoxFuture<'a, Result<Reply, StoreError>> {
        Box::pin(async move {
            match request {
                Request::Put { path, data } => {
                    self.put(path, data, permit, retry_period).await.map(|()| Reply::Done)
                }
                Request::Get { path, range } => {
                    retry(retry_period, || self.get(path, range.clone())).await.map(Reply::Data)
                }
                Request::List { directory, after } => {
                    retry(retry_period, || self.list(directory, after.as_deref())).await.map(Reply::Listed)
                }
                Request::Delete { path } => {
                    match retry(retry_period, || async { Ok(self.store.delete(&self.key(path)?).await?) })
                        .await
                    {
                        // Google Cloud Storage reports a missing object, and AWS does not.
                        Err(error) if error.kind != ErrorKind::NotFound => Err(error),
                        _ => Ok(Reply::Done),
                    }
                }
            }
        })
    }

    fn key(&self, path: &str) -> Result<Path, Failure> {
        Path::parse(format!("{}{path}", self.prefix)).map_err(|_| Failure::Final(denied("invalid path")))
    }

    async fn put(
        &self,
        path: &str,
        data: &[Bytes],
        permit: OwnedSemaphorePermit,
        retry_period: Duration,
    ) -> Result<(), StoreError> {
        let parts = data.to_vec();
        let (digest, permit) = on_thread(permit, move || sha256(&parts)).await?;
        let mut options = PutOptions::from(PutMode::Create);
        options.extensions.insert(digest);
        let mut attempts = 0;
        let put = retry(retry_period, || {
            attempts += 1;
            async {
                Ok(self
                    .store
                    .put_opts(&self.key(path)?, data.iter().cloned().collect(), options.clone())
                    .await?)
            }
        });
        let Err(mut error) = put.await else { return Ok(()) };
        // A retention lock can refuse an overwrite before the store evaluates the condition.
        if error.kind == ErrorKind::Denied && self.get(path, 0..1).await.is_ok() {
            error.kind = ErrorKind::Exists;
        }
        // The object may be from an attempt whose reply was lost.
        if error.kind == ErrorKind::Exists && attempts > 1 {
            let length: u64 = data.iter().map(|part| part.len() as u64).sum();
            let found = retry(retry_period, || self.get(path, 0..length + 1)).await?;
            if on_thread(permit, move || sha256(&[found])).await?.0.as_ref() == digest.as_ref() {
                return Ok(());
            }
        }
        Err(error)
    }

    async fn get(&self, path: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        // Stores parse positions as signed numbers.
        let range = range.start..range.end.min(1 << 62);
        let mut options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
        options.extensions.insert(range);
        Ok(self.store.get_opts(&self.key(path)?, options).await?.bytes().await?)
    }

    async fn list(&self, directory: &str, after: Option<&str>) -> Result<Vec<(String, u64)>, Failure> {
        let directory = self.key(directory)?;
        // A store may return short or empty pages, for example among delete markers. The stream continues past them.
        let mut objects = match after {
            Some(after) => self.store.list_with_offset(Some(&directory), &self.key(after)?),
            None => self.store.list(Some(&directory)),
        };
        let mut page: Vec<(String, u64)> = Vec::new();
        while page.len() < LIST_PAGE_MAX
            && let Some(object) = objects.try_next().await?
        {
            let path = object.location.as_ref().strip_prefix(&self.prefix).unwrap_or("");
            let previous = page.last().map(|(path, _)| path.as_str()).or(after).unwrap_or("");
            if path > previous && object.location != directory {
                page.push((path.to_owned(), object.size));
            } else if object.size > 0 && path != previous {
                // The empty objects that consoles create as folders lose their final slash, and so their order.
                return Err(Failure::Final(denied("the store does not list objects in ascending order")));
            }
        }
        Ok(page)
    }
}

/// Repeats a transient failure once, and then until `period` has passed.
async fn retry<T, F: Future<Output = Result<T, Failure>>>(
    period: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, StoreError> {
    let began = Instant::now();
    let mut backoff = BACKOFF_FIRST;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(Failure::Transient(_)) if backoff == BACKOFF_FIRST || began.elapsed() < period => {}
            Err(Failure::Transient(error) | Failure::Final(error)) => return Err(error),
        }
        tokio::time::sleep(backoff * (50 + getrandom::u32().unwrap_or(0) % 50) / 100).await;
        backoff = BACKOFF_MAX.min(5 * backoff);
    }
}

/// Lowers the calling thread's priority for good, so that produces come first. Any lower, and a busy node's
/// uploads fall behind until its disk is full.
fn sha256(parts: &[Bytes]) -> ring::digest::Digest {
    // Other systems would lower the whole process.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(3);
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish()
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

/// `object_store` panics on a value that does not fit into a URL or a header.
fn check(key: Key, value: &str) -> Result<(), &'static str> {
    let is_url = matches!(
        key,
        Key::Endpoint
            | Key::S3Endpoint
            | Key::StsEndpoint
            | Key::MetadataEndpoint
            | Key::ContainerCredentialsFullUri
    );
    let is_valid = |c: char| match key {
        Key::Region | Key::DefaultRegion => is_name_character(c),
        Key::AccessKeyId | Key::Token => c.is_ascii_graphic(),
        _ if is_url => c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c),
        _ => !c.is_control(),
    };
    let is_http = ["http://", "https://"].iter().any(|scheme| value.starts_with(scheme));
    if !value.chars().all(is_valid) {
        Err("contains a space, a line break or another invalid character")
    } else if is_url && (!is_http || value.contains('@') || reqwest::Url::parse(value).is_err()) {
        Err("must be an http:// or https:// URL without credentials")
    } else {
        Ok(())
    }
}
