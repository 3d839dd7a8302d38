//! The rows that a folded row stands for. A list is one blob in an upload of its own.

use bytes::Bytes;
use metadata::vnode::{Remote, Segment, UploadName};
use types::{Codec, RangeId, SegmentId, SegmentSeq};

use crate::object::corrupt;
use crate::upload::{self, Sizes, Writer};
use crate::{Result, Store};

/// Consecutive evicted rows of one range.
pub type List = Vec<(SegmentSeq, Segment)>;

/// Uploads and verifies `rows`, and returns the `remote` of their folded row.
///
/// The list joins the [`upload::family`] of its last row. A fold does not wait for a manifest, so a cluster that takes
/// the location meanwhile would otherwise sweep the only way to records that it keeps.
pub async fn write(store: &impl Store, upload: UploadName, range: RangeId, rows: &List) -> Result<Remote> {
    let last = rows.last().and_then(|(_, row)| row.remote.as_deref()).map_or(upload, |remote| remote.upload);
    let upload = UploadName { random: upload.random << 64 | u128::from(upload::family(last)), ..upload };
    let mut writer = Writer::new(store, upload, Sizes::default());
    let index = writer.blob(rows.to_bytes()).await?;
    writer.finish().await?;
    let depth = rows.iter().map(|(_, row)| row.fold_depth()).max().unwrap_or(0).saturating_add(1);
    Ok(Remote {
        upload,
        index,
        seed: SegmentId { range, seq: SegmentSeq(0) },
        depth,
        has_gaps: false,
        sharing: Default::default(),
    })
}

/// Every row has a lower depth than `remote`, so nested lists have no cycle.
pub fn decode(bytes: &Bytes, remote: &Remote) -> Result<List> {
    let rows: List = upload::decode_value(bytes, remote.upload, remote.index)?;
    match Segment::folding(&rows, *remote) {
        Some(_) => Ok(rows),
        None => Err(corrupt(&upload::path(remote.upload, remote.index.part), "is not a list of segments")),
    }
}

pub async fn read(store: &impl Store, remote: &Remote) -> Result<List> {
    decode(&upload::get(store, remote.upload, remote.index).await?, remote)
}
