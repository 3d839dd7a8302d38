//! Typed requests to a [`Store`], and the checksummed frame around everything but batches.

use std::ops::Range;

use bytes::{BufMut as _, Bytes};

use crate::{ErrorKind, LIST_PAGE_MAX, Reply, Request, Result, Store, StoreError};

pub(crate) const VERSION: u8 = 2;
/// Only for exports that have share groups. Release 0.4 then says that they are newer, and not that they are damaged.
pub(crate) const SHARE_GROUPS_VERSION: u8 = 3;
/// The same for exports that need machine version 6, and release 0.5.
pub(crate) const RELEASE_0_6_VERSION: u8 = 4;
/// The same for exports that need machine version 7, and release 0.6.
pub(crate) const RELEASE_0_7_VERSION: u8 = 5;
/// A frame is the version, the body and a CRC-32.
pub(crate) const FRAME_OVERHEAD_BYTES: usize = 5;

/// `problem` completes a sentence about the object.
#[must_use]
pub fn corrupt(path: &str, problem: &str) -> StoreError {
    StoreError::new(ErrorKind::Corrupt, format!("{path} {problem}"))
}

/// Whether an object is missing or corrupt, as opposed to out of reach.
#[must_use]
pub fn is_damage(error: &StoreError) -> bool {
    matches!(error.kind, ErrorKind::NotFound | ErrorKind::Corrupt)
}

fn wrong_reply() -> StoreError {
    StoreError::new(ErrorKind::Unavailable, "the store's reply does not match the request")
}

/// Performs a [`Request::Get`].
pub async fn get(store: &impl Store, path: &str, range: Range<u64>) -> Result<Bytes> {
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    match store.perform(Request::Get { path: path.to_owned(), range }).await? {
        Reply::Data(bytes) => Ok(bytes),
        _ => Err(wrong_reply()),
    }
}

/// Creates an object unless there is one, which a retry after a lost reply also finds. Only a read tells whose it is.
pub(crate) async fn put(store: &impl Store, path: &str, data: Vec<Bytes>) -> Result<()> {
    match store.perform(Request::Put { path: path.to_owned(), data }).await {
        Err(error) if error.kind != ErrorKind::Exists => Err(error),
        _ => Ok(()),
    }
}

/// Lists a directory page by page.
#[derive(Debug)]
pub struct Listing {
    directory: &'static str,
    after: Option<String>,
    is_done: bool,
}

impl Listing {
    #[must_use]
    pub fn new(directory: &'static str, after: Option<String>) -> Self {
        Self { directory, after, is_done: false }
    }

    /// Paths and sizes, or `None` after the last page.
    pub async fn next_page(&mut self, store: &impl Store) -> Result<Option<Vec<(String, u64)>>> {
        if self.is_done {
            return Ok(None);
        }
        let request = Request::List { directory: self.directory.to_owned(), after: self.after.clone() };
        let Reply::Listed(page) = store.perform(request).await? else { return Err(wrong_reply()) };
        // Paging could otherwise skip the newest manifest, or never end.
        if !self.after.iter().chain(page.iter().map(|(path, _)| path)).is_sorted_by(|a, b| a < b) {
            return Err(StoreError::new(
                ErrorKind::Unavailable,
                "the store does not list in ascending order",
            ));
        }
        self.is_done = page.len() < LIST_PAGE_MAX;
        self.after = page.last().map(|(path, _)| path.clone());
        Ok(Some(page))
    }
}

/// Covers the place, so that a frame is valid nowhere else.
fn checksum(path: &str, position: u32, bytes: &[u8]) -> u32 {
    crc_of([path.as_bytes(), &position.to_be_bytes(), bytes])
}

pub(crate) fn crc_of(slices: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    slices.into_iter().for_each(|slice| hasher.update(slice.as_ref()));
    hasher.finalize()
}

pub(crate) fn frame(version: u8, path: &str, position: u32, body: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(body.len() + FRAME_OVERHEAD_BYTES);
    out.push(version);
    out.extend_from_slice(body);
    out.put_u32(checksum(path, position, &out));
    out.into()
}

/// The version and the body of an intact frame.
pub(crate) fn split_frame<'a>(path: &str, position: u32, frame: &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (covered, crc) = frame.split_last_chunk()?;
    let (version, body) = covered.split_first()?;
    (checksum(path, position, covered).to_be_bytes() == *crc).then_some((*version, body))
}

pub(crate) fn unframe(path: &str, position: u32, frame: &Bytes) -> Result<Bytes> {
    match split_frame(path, position, frame) {
        Some((VERSION..=RELEASE_0_7_VERSION, body)) => Ok(frame.slice_ref(body)),
        Some((..VERSION, _)) => Err(corrupt(path, "is from an older release")),
        Some(_) => Err(corrupt(path, "is from a newer release")),
        None => Err(corrupt(path, "is corrupt")),
    }
}
