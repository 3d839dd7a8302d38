//! The four operations on a location. Paths are relative to it.

use std::ops::Range;

use bytes::Bytes;

/// Most entries in one [`Reply::Listed`]. A shorter page is the last.
pub const LIST_PAGE_MAX: usize = 1000;

/// One request. If it fails or times out, it may still take effect, at any later time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Durably creates an object from the concatenation of `data`. Fails with [`ErrorKind::Exists`] if there is one.
    Put { path: String, data: Vec<Bytes> },
    /// Reads a non-empty range of bytes, or less if the object ends within it.
    Get { path: String, range: Range<u64> },
    /// Lists the objects below `directory` whose paths follow `after`, in ascending order.
    List { directory: String, after: Option<String> },
    /// Succeeds also if there is no such object.
    Delete { path: String },
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    Data(Bytes),
    /// Paths and sizes in bytes.
    Listed(Vec<(String, u64)>),
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct StoreError {
    pub kind: ErrorKind,
    /// For the operator. At most 512 bytes, and without credentials.
    pub detail: String,
}

/// What a caller can do about a [`StoreError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    NotFound,
    Exists,
    /// The credentials or the bucket's protections forbid the request.
    Denied,
    /// The object is shorter than expected, or fails its checksum.
    Corrupt,
    /// Anything that may pass: a timeout, throttling, a full store.
    Unavailable,
}

impl StoreError {
    /// Shortens `detail` to its limit.
    pub fn new(kind: ErrorKind, detail: impl Into<String>) -> Self {
        let mut detail = detail.into();
        detail.truncate((0..=512).rev().find(|at| detail.is_char_boundary(*at)).unwrap_or(0));
        Self { kind, detail }
    }
}

/// A location, and a place for work that grows with the data.
pub trait Store {
    /// Ends within a bounded time.
    fn perform(&self, request: Request) -> impl Future<Output = Result<Reply, StoreError>>;

    /// Runs checksums, copies and codecs. The broker does so off its core thread.
    fn compute<T: Send + Sync + 'static>(
        &self,
        work: impl FnOnce() -> T + Clone + Send + Sync + 'static,
    ) -> impl Future<Output = T> {
        async { work() }
    }
}
