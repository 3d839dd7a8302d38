//! One connection to a source broker, with one request in flight.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use client::Tls;
use kafka::client::Request;
use kafka::messages::api_versions_response::ApiVersion;
use kafka::messages::{ApiVersionsRequest, FetchRequest};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::{Error, Result, StopCause};

/// Brokers and load balancers close connections that are idle for longer.
const LIFETIME: Duration = Duration::from_secs(200);
/// Fits the largest batch that Malachi stores.
const RESPONSE_BYTES_MAX: u32 = 64 * 1024 * 1024;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// Must be dropped after a call fails or is cancelled.
pub(crate) struct Connection {
    pub(crate) address: String,
    pub(crate) expires_at: Instant,
    /// How long the broker may be silent.
    pub(crate) silence_max: Duration,
    stream: Box<dyn Stream>,
    versions: Vec<ApiVersion>,
    correlation_id: i32,
}

impl Connection {
    pub(crate) async fn open(address: &str, tls: Option<&Tls>, silence_max: Duration) -> Result<Self> {
        let connect = async {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            io::Result::<Box<dyn Stream>>::Ok(match tls {
                Some(tls) => Box::new(tls.connect(address, tcp).await.map_err(io::Error::other)?),
                None => Box::new(tcp),
            })
        };
        let stream = timeout(silence_max, connect).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let mut connection = Self {
            address: address.to_owned(),
            expires_at: Instant::now() + LIFETIME,
            silence_max,
            stream: stream.map_err(|error| unavailable(address, &error))?,
            versions: vec![ApiVersion::default().with_api_key(ApiVersionsRequest::KEY)],
            correlation_id: 0,
        };
        connection.versions = connection.call(|_| ApiVersionsRequest::default()).await?.api_keys;
        Ok(connection)
    }

    /// The importer reconnects instead of authenticating again. 0 means no limit.
    pub(crate) fn limit_session(&mut self, millis: i64) {
        if millis > 0 {
            self.expires_at =
                Instant::now() + LIFETIME.min(Duration::from_millis(millis.cast_unsigned() / 2));
        }
    }

    /// `request` gets the newest version that both sides support.
    pub(crate) async fn call<R: Request>(&mut self, request: impl FnOnce(i16) -> R) -> Result<R::Response> {
        self.call_up_to(i16::MAX, request).await
    }

    /// Exceeds `version_max` only if the broker supports no older version.
    pub(crate) async fn call_up_to<R: Request>(
        &mut self,
        version_max: i16,
        request: impl FnOnce(i16) -> R,
    ) -> Result<R::Response> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let id = self.correlation_id;
        let encode = |it| Some((it, kafka::client::request_as("malachi-import", it, id, &request(it))?));
        let Some((version, frame)) = self.version(R::KEY, version_max).and_then(encode) else {
            return Err(self.unusable("supports no usable version of", R::KEY));
        };
        let frame = match self.exchange(&frame).await {
            Ok(frame) => frame,
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge && R::KEY == FetchRequest::KEY => {
                return Err(Error::Stopped(
                    StopCause::InvalidBatch,
                    format!("it exceeds {RESPONSE_BYTES_MAX} bytes"),
                ));
            }
            Err(error) => return Err(unavailable(&self.address, &error)),
        };
        match kafka::source::response::<R>(version, frame) {
            Some((answered, response)) if answered == id => Ok(response),
            _ => Err(self.unusable("sent a malformed response to", R::KEY)),
        }
    }

    fn version(&self, key: i16, max: i16) -> Option<i16> {
        let theirs = self.versions.iter().find(|it| it.api_key == key)?;
        let max = max.min(theirs.max_version).max(theirs.min_version);
        kafka::source::versions(key)?.rfind(|it| (theirs.min_version..=max).contains(it))
    }

    fn unusable(&self, problem: &str, key: i16) -> Error {
        let api = kafka::ApiKey::try_from(key).map(|it| format!("{it:?}")).unwrap_or_default();
        Error::Source(format!("Kafka at {} {problem} {api}", self.address))
    }

    async fn exchange(&mut self, request: &[u8]) -> io::Result<Bytes> {
        let send = async {
            self.stream.write_all(request).await?;
            self.stream.flush().await?;
            self.stream.read_u32().await
        };
        let length = timeout(self.silence_max, send).await??;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                "the response is too large, or is not in Kafka's plaintext protocol",
            ));
        }
        let mut frame = Vec::with_capacity(4 + length as usize);
        frame.extend(length.to_be_bytes());
        let mut body = (&mut self.stream).take(length.into());
        while body.limit() > 0 {
            if timeout(self.silence_max, body.read_buf(&mut frame)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(frame.into())
    }
}

fn unavailable(address: &str, error: &io::Error) -> Error {
    let cause: &dyn Display = match error.kind() {
        io::ErrorKind::UnexpectedEof => &"the broker closed the connection",
        io::ErrorKind::TimedOut => &"the broker is silent",
        _ => error,
    };
    Error::Unavailable(format!("Kafka at {address}: {cause}"))
}
