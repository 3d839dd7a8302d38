//! The old records that Kafka consumers read only because a split sent them back to the first retained offset.
//!
//! Retention is about to delete exactly those. `OFFSET_OUT_OF_RANGE` would then make a `latest` consumer jump to
//! the end, past records that it needs. A Fetch names no group, so these offsets are kept by user.

use std::ops::Range;
use std::sync::Arc;

use types::codec::Codec;
use types::collections::SortedMap;
use types::{KeySpan, TopicId};

use super::kind::fixed_span;
use super::tables::Tables;
use super::{Chain, Refusal, Reply, Vnode};

/// For each topic. The user whose last replay is the oldest makes room.
const USERS_MAX: usize = 16;

/// The offsets that one partition held when a replay began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Replay {
    pub start: u64,
    pub end: u64,
}

/// By span, so that both halves of a later split inherit a replay, as they inherit a commit within it.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
struct UserReplays {
    user: Arc<str>,
    spans: SortedMap<KeySpan, Replay>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Replays(Option<Arc<Vec<UserReplays>>>);

impl Replays {
    /// Restricts all replays to partition 0, in the topic's first growth.
    pub(super) fn narrow(&mut self) {
        let Some(users) = &mut self.0 else { return };
        for user in Arc::make_mut(users) {
            user.spans = user.spans.values().map(|replay| (fixed_span(0), *replay)).collect();
        }
    }
}

impl Tables {
    pub(super) fn begin_replay(
        &mut self,
        topic: TopicId,
        user: Arc<str>,
        partitions: &[(u32, Replay)],
    ) -> Result<Reply, Refusal> {
        let row = self.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?;
        let by_span = partitions.iter().map(|(number, it)| Some((row.partition(*number)?.span, *it)));
        let by_span: Vec<_> = by_span.collect::<Option<_>>().ok_or(Refusal::InvalidPosition)?;
        let users = Arc::make_mut(row.replays.0.get_or_insert_default());
        let before = users.iter().position(|it| it.user == user).map(|index| users.remove(index));
        let mut spans = before.map(|it| it.spans).unwrap_or_default();
        for (span, new) in by_span {
            let replay = spans.entry(span).or_insert(new);
            // Another group of the user may still be in the earlier one.
            *replay = if new.start <= replay.end {
                Replay { start: replay.start.min(new.start), end: replay.end.max(new.end) }
            } else {
                new
            };
        }
        if users.len() >= USERS_MAX {
            users.remove(0);
        }
        users.push(UserReplays { user, spans });
        Ok(Reply::ReplayBegun)
    }
}

impl Vnode {
    /// Whether one of the user's replays has all these offsets of a partition.
    #[must_use]
    pub fn is_replayed(&self, chain: Chain<'_>, user: &str, offsets: Range<u64>) -> bool {
        let users = self.stored(chain.leaf().topic).and_then(|topic| topic.replays.0.as_deref());
        let Some(UserReplays { spans, .. }) = users.and_then(|all| all.iter().find(|it| *it.user == *user))
        else {
            return false;
        };
        let start = chain.span().start();
        let mut enclosing = (chain.span().size().ilog2()..=u32::BITS).filter_map(|bits| {
            let first = start >> bits << bits;
            spans.get(&KeySpan::new(first, first + (1 << bits))?)
        });
        enclosing.any(|it| it.start <= offsets.start && offsets.end <= it.end)
    }
}
