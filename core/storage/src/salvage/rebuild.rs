//! Derives a lost `copy.meta` from its log.
//!
//! The lost file may have held a fence, a seal or a checkpoint beyond the log's end. The result is therefore
//! sealed or quarantined, so that it never accepts an append, and claims an end only if the metadata has it.

use types::collections::SortedMap;
use types::{Epoch, Offset, SegmentId, WallTime};

use super::{Item, Journal, Replica, Salvage};
use crate::format::batch::{HEADER_BYTES, Identity, Nonce, Seed};
use crate::format::meta::Meta;
use crate::store::FailReason;

/// Frames that vote on the nonce. One is not enough, because nothing verifies the field that it comes from.
const VOTES_MAX: usize = 64;

/// `seal` is the segment's end offset and size in the metadata. `read` is as for [`Salvage`].
pub fn rebuild_meta(
    (segment, base): (SegmentId, Offset),
    seal: Option<(Offset, u64)>,
    journal: &Journal,
    file_len: u64,
    mut read: impl FnMut(u64, &mut [u8]),
) -> Meta {
    let replica = Replica { segment, base, meta: None, committed_end: Offset(u64::MAX) };
    let journaled =
        Vec::from_iter(journal.0.segments.get(&segment).into_iter().flatten().map(|(nonce, _)| *nonce));
    let nonce = find_nonce(Salvage::new(replica, journal, file_len, &mut read), &journaled);
    let mut meta = Meta::new(segment, base, nonce, Epoch(1));
    // The checkpoint describes the log file alone. Startup replays the journal.
    let no_journal = Journal::default();
    let mut log = Salvage::new(Replica { meta: Some(meta), ..replica }, &no_journal, file_len, read);
    let mut intact_bytes = 0;
    let mut last_append = WallTime::default();
    while let Some(item) = log.next() {
        if let Item::Batch(batch) = item {
            (meta.durable_end, meta.durable_position) = (log.next, log.position);
            intact_bytes += batch.header.frame_len();
            last_append = batch.header.append_time;
        }
    }
    // A sealed replica is truncated to its end and ignores the journal, and neither may cost a record.
    let is_safe = |&(end, bytes): &(Offset, u64)| {
        meta.durable_end <= end
            && meta.durable_position <= bytes
            && (intact_bytes == bytes || !journaled.contains(&nonce))
    };
    match seal.filter(is_safe) {
        Some((durable_end, durable_position)) => {
            let quarantined = (intact_bytes < durable_position).then_some(FailReason::Other);
            Meta { durable_end, durable_position, sealed_at: Some(last_append), quarantined, ..meta }
        }
        None => Meta { quarantined: Some(FailReason::Other), end_unknown: true, ..meta },
    }
}

/// The nonce under which most frames decode. Journal replay needs the original one, so that is preferred.
fn find_nonce(mut log: Salvage<'_, impl FnMut(u64, &mut [u8])>, journaled: &[Nonce]) -> Nonce {
    let seed = Seed::of(log.replica.segment);
    let mut votes = SortedMap::<Nonce, usize>::new();
    for _ in 0..VOTES_MAX {
        let Some(Item::Batch(batch)) = log.find(|item| matches!(item, Item::Batch(_))) else { break };
        let frame = log.bytes_at(log.position - batch.header.frame_len(), HEADER_BYTES);
        let derived = Nonce::derive(frame.first_chunk().expect("the frame is within the log"), seed);
        let encode = |nonce| batch.header.encode(Identity { seed, nonce }, 0);
        let original = journaled.iter().copied().find(|nonce| encode(*nonce) == encode(derived));
        *votes.entry(original.unwrap_or(derived)).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, count)| *count).map(|(nonce, _)| nonce).unwrap_or_default()
}
