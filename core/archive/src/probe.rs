//! Checks that a store does what a location needs.
//!
//! One node calls [`begin`], every other node [`check_marker`], and the first one [`end`]. The marker is named like an
//! upload, so the sweep deletes one that is left behind.

use bytes::Bytes;
use metadata::vnode::UploadName;
use types::Codec as _;

use crate::object::{self, Listing};
use crate::{ErrorKind, Request, Result, Store, StoreError, manifest, upload};

fn cannot(what: &'static str) -> impl Fn(StoreError) -> StoreError {
    move |error| StoreError::new(error.kind, format!("cannot {what}: {error}"))
}

fn require(is_met: bool, problem: &str) -> Result<()> {
    if is_met { Ok(()) } else { Err(StoreError::new(ErrorKind::Denied, problem)) }
}

/// Writes a marker under a new name, and tries everything but deletion. The error says what is lacking.
pub async fn begin(store: &impl Store, marker: UploadName) -> Result<()> {
    let path = upload::path(marker, 0);
    object::put(store, &path, vec![marker.to_bytes()]).await.map_err(cannot("create objects"))?;
    match store.perform(Request::Put { path, data: vec![Bytes::from_static(b"overwritten")] }).await {
        Err(error) if error.kind != ErrorKind::Exists => return Err(cannot("write conditionally")(error)),
        result => require(
            result.is_err(),
            "the store ignores conditional writes (If-None-Match), so two clusters could own the location",
        )?,
    }
    check_marker(store, marker).await
}

/// Reads and lists the marker that [`begin`] wrote, possibly on another node.
pub async fn check_marker(store: &impl Store, marker: UploadName) -> Result<()> {
    let path = upload::path(marker, 0);
    let bytes = object::get(store, &path, 1..16).await.map_err(|error| match error.kind {
        ErrorKind::NotFound => {
            cannot("find the object that was just written; all nodes must share the location")(error)
        }
        _ => cannot("read objects")(error),
    })?;
    require(bytes == marker.to_bytes().slice(1..16), "the store returns the wrong bytes for a ranged read")?;
    let just_before = path.strip_suffix('0').map(str::to_owned);
    let page = Listing::new(upload::DIRECTORY, just_before)
        .next_page(store)
        .await
        .map_err(cannot("list objects"))?;
    require(
        page.iter().flatten().any(|(listed, _)| *listed == path),
        "the store does not list a new object at once",
    )?;
    Listing::new(manifest::DIRECTORY, None).next_page(store).await.map(drop).map_err(cannot("list manifests"))
}

/// Deletes the marker. An error is only a warning: the location works, but may never shrink.
pub async fn end(store: &impl Store, marker: UploadName) -> Result<()> {
    store
        .perform(Request::Delete { path: upload::path(marker, 0) })
        .await
        .map(drop)
        .map_err(cannot("delete objects"))
}
