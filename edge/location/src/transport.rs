//! The HTTP layer below `object_store`. It signs requests for the provider, and bounds each response in size and time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use archive::{ErrorKind, StoreError};
use base64::Engine as _;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use reqwest::StatusCode;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderValue};
use ring::digest::Digest;

use crate::refusal::{self, Failure};
use crate::{STALL, denied, google, transfer_time, unavailable, within};

/// The limit for a listing or an error.
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// The most that is allocated before it has arrived.
const RESERVE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Signer {
    credentials: AwsCredentialProvider,
    /// Whether the environment names a source of credentials. Otherwise only an instance role is left.
    has_source: bool,
    region: String,
    is_google: bool,
    requester_pays: bool,
    /// Object Lock requires a checksum header, which some stores reject. Stores other than AWS get it once they
    /// ask. The signature covers the content either way.
    sends_checksum: AtomicBool,
}

impl Signer {
    pub(crate) fn new(builder: &AmazonS3Builder, credentials: AwsCredentialProvider) -> Self {
        let get = |key| builder.get_config_value(&key);
        let endpoint =
            get(Key::S3Endpoint).or(get(Key::Endpoint)).and_then(|url| reqwest::Url::parse(&url).ok());
        let host = endpoint.as_ref().and_then(reqwest::Url::host_str).unwrap_or(".amazonaws.com");
        let sources = [
            Key::WebIdentityTokenFile,
            Key::ContainerCredentialsRelativeUri,
            Key::ContainerCredentialsFullUri,
        ];
        // R2 rejects the AWS region that the node itself may be running in.
        let region =
            host.ends_with(".r2.cloudflarestorage.com").then(|| "auto".to_owned()).or(get(Key::Region));
        Self {
            credentials,
            has_source: sources.into_iter().any(|key| get(key).is_some()),
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            is_google: host.ends_with(".googleapis.com"),
            requester_pays: get(Key::RequestPayer)
                .is_some_and(|value| ["true", "requester"].contains(&&*value)),
            sends_checksum: host.ends_with(".amazonaws.com").into(),
        }
    }

    /// A PUT carries the digest of its content as an extension.
    async fn sign(&self, request: &mut HttpRequest) -> Result<(), Failure> {
        let credential = timely(STALL, self.credentials.get_credential()).await.map_err(|error| {
            if self.has_source {
                return Failure::Transient(unavailable(format!("cannot obtain credentials: {error}")));
            }
            let advice = "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or attach a role";
            Failure::Final(unavailable(format!("{advice} (instance metadata: {error})")))
        })?;
        let digest = request.extensions().get::<Digest>().copied();
        if let Some(digest) = digest {
            if self.is_google {
                return google::sign_put(request, &credential, digest.as_ref(), SystemTime::now());
            }
            if self.sends_checksum.load(Ordering::Relaxed) {
                let checksum = base64::engine::general_purpose::STANDARD.encode(digest);
                request.headers_mut().insert("x-amz-checksum-sha256", header(&checksum)?);
            }
        }
        let authorizer =
            AwsAuthorizer::new(&credential, "s3", &self.region).with_request_payer(self.requester_pays);
        Ok(authorizer.try_authorize(request, digest.as_ref().map(Digest::as_ref))?)
    }
}

#[derive(Debug)]
pub(crate) struct Connector(pub(crate) Arc<Signer>);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(&options.clone().with_timeout_disabled())?;
        Ok(HttpClient::new(Transport { client, signer: self.0.clone() }))
    }
}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    signer: Arc<Signer>,
}

impl HttpService for Transport {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async {
            self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
        })
    }
}

impl Transport {
    /// A GET carries its range as an extension.
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, Failure> {
        self.signer.sign(&mut request).await?;
        let range = request.extensions().get::<Range<u64>>().cloned();
        let lacks_checksum =
            request.method() == "PUT" && !request.headers().contains_key("x-amz-checksum-sha256");
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let broken = |error| Failure::Transient(unavailable(format!("{host}: {error}")));
        let time = STALL + transfer_time(request.body().content_length() as u64);
        let (mut head, body) = timely(time, self.client.execute(request)).await.map_err(broken)?.into_parts();

        let limit = range.as_ref().map_or(0, |range| range.end - range.start).max(DOCUMENT_BYTES_MAX);
        let length = head.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let mut data = Vec::with_capacity(RESERVE_BYTES_MAX.min(length.unwrap_or(0)));
        let mut chunks = body.bytes_stream();
        while let Some(chunk) = timely(STALL, chunks.try_next()).await.map_err(broken)? {
            if (data.len() + chunk.len()) as u64 > limit {
                return Err(Failure::Final(unavailable("the store sent more than was requested")));
            }
            data.extend_from_slice(&chunk);
        }

        if !head.status.is_success() {
            let failure = refusal::interpret(head.status, &head.headers, &String::from_utf8_lossy(&data));
            let text = failure.to_string().to_lowercase();
            if lacks_checksum
                && head.status == 400
                && (text.contains("content-md5") || text.contains("x-amz-checksum"))
            {
                self.signer.sends_checksum.store(true, Ordering::Relaxed);
                return Err(Failure::Transient(denied(failure.to_string())));
            }
            return Err(failure);
        }
        // HTTP allows a plain 200 for a range that covers the object, but `object_store` does not.
        if range.is_some() && head.status == StatusCode::OK {
            let empty = || Failure::Final(StoreError::new(ErrorKind::Corrupt, "the object is empty"));
            let last = data.len().checked_sub(1).ok_or_else(empty)?;
            head.status = StatusCode::PARTIAL_CONTENT;
            head.headers.insert(CONTENT_RANGE, header(&format!("bytes 0-{last}/{}", data.len()))?);
        }
        Ok(HttpResponse::from_parts(head, data.into()))
    }
}

async fn timely<T, E: std::error::Error + 'static>(
    time: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, StoreError> {
    within(time, async { work.await.map_err(|error| refusal::root_cause(&error)) }).await
}

pub(crate) fn header(value: &str) -> Result<HeaderValue, Failure> {
    value.parse().map_err(|_| Failure::Final(denied("invalid character in a header")))
}
