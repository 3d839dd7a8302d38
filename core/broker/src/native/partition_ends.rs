//! Adds the high watermarks and last stable offsets to a page of partitions, and sends it.
//!
//! An end that cannot be confirmed stays unknown and fails nothing, because people need the page most in an outage.

use std::task::Poll;

use types::collections::SortedMap;
use types::{Offset, RangeId, RangeSeq, TopicId};
use wire::Payload;
use wire::partitions::{PartitionInfo, PartitionPage};

use super::consume::Deps;
use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::read::Search;
use crate::runtime::tags::read::{NativeRead, ReadError, ReadTag, TimeOffset};

/// The pages that wait for a read barrier, and then for their primaries.
#[derive(Debug, Default)]
pub(super) struct PartitionEnds(SortedMap<RequestId, Listing>);

#[derive(Debug)]
struct Listing {
    topic: TopicId,
    /// The freshness ticket issued when the request arrived.
    ticket: u64,
    page: PartitionPage,
    in_flight: usize,
}

impl PartitionEnds {
    pub(super) fn start(&mut self, deps: &mut Deps<'_>, id: RequestId, topic: TopicId, page: PartitionPage) {
        let ticket = deps.reader.next_ticket();
        let tails: Vec<RangeSeq> =
            page.partitions.iter().filter_map(|row| tail_of(&deps.ctx.meta, topic, row.partition)).collect();
        self.0.insert(id, Listing { topic, ticket, page, in_flight: 0 });
        deps.reader.confirm_end(deps.ctx, topic, tails, ticket, ReadTag::Native(NativeRead::Partitions(id)));
    }

    pub(super) fn on_confirmed(&mut self, deps: &mut Deps<'_>, id: RequestId, is_confirmed: bool) {
        let mut listing = self.0.remove(&id).expect("a listing waits for its end check");
        if !is_confirmed {
            return self.reply_if_complete(deps.ctx, id, listing);
        }
        for (index, row) in listing.page.partitions.iter_mut().enumerate() {
            let Some(seq) = tail_of(&deps.ctx.meta, listing.topic, row.partition) else { continue };
            let range = RangeId { topic: listing.topic, seq };
            let search = Search::new(range, Search::END, listing.ticket);
            let tag = ReadTag::Native(NativeRead::PartitionEnd(id, index, seq));
            match deps.reader.search(deps.ctx, deps.writer, search, tag) {
                Poll::Pending => listing.in_flight += 1,
                Poll::Ready(Ok(TimeOffset::At(end))) => set_ends(deps, row, range, end),
                Poll::Ready(_) => {}
            }
        }
        self.reply_if_complete(deps.ctx, id, listing);
    }

    pub(super) fn on_searched(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        index: usize,
        seq: RangeSeq,
        result: Result<TimeOffset, ReadError>,
    ) {
        let mut listing = self.0.remove(&id).expect("a listing waits for all its searches");
        listing.in_flight -= 1;
        if let Ok(TimeOffset::At(end)) = result {
            set_ends(deps, &mut listing.page.partitions[index], RangeId { topic: listing.topic, seq }, end);
        }
        self.reply_if_complete(deps.ctx, id, listing);
    }

    fn reply_if_complete(&mut self, ctx: &mut Context, id: RequestId, listing: Listing) {
        if listing.in_flight == 0 {
            ctx.reply(id, Ok(Payload::Partitions(listing.page)));
        } else {
            self.0.insert(id, listing);
        }
    }
}

/// The range whose high watermark is the partition's.
fn tail_of(meta: &Catalog, topic: TopicId, partition: u32) -> Option<RangeSeq> {
    Some(meta.resolve(topic).ok()?.chain(partition)?.tail().range.seq)
}

fn set_ends(deps: &Deps<'_>, row: &mut PartitionInfo, range: RangeId, end: Offset) {
    let Ok(topic) = deps.ctx.meta.resolve(range.topic) else { return };
    let Some(link) = topic.chain(row.partition).and_then(|chain| chain.link(range.seq)) else { return };
    let stable_end = match deps.reader.stable(deps.ctx, deps.writer, range) {
        Some(stable) if !stable.is_current => None,
        Some(stable) => Some(stable.end.max(topic.start_of(range.seq)).min(end)),
        None => Some(end),
    };
    row.end = Some(link.partition_offset(end));
    row.stable_end = stable_end.map(|offset| link.partition_offset(offset));
}
