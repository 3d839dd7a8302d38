//! Keeps a backup consistent across topics while some of them are behind.
//!
//! - The topics with transactions share one cut, during which no transaction commits. If one of them is behind, all
//!   stay at the last such cut, together with their groups.
//! - Other topics' records advance. But a group may have written its output to any topic, so the groups that do not
//!   commit in transactions stay where they were when no topic was behind.
//!
//! A manifest's shards still hold all that the round has copied, so that the next round can go on from there.

use types::collections::SortedMap;
use types::{TopicId, WallTime};

use crate::exports::{Content, Topic};
use crate::manifest::{Lag, Manifest};

pub type Topics = SortedMap<TopicId, Topic>;

/// Changes `topics` into what a restore may use, and returns those that differ. `previous` is the result for the
/// backup before. `is_atomic` says that no transaction committed while `topics` were cut.
pub fn hold_back(topics: &mut Topics, previous: &Topics, is_atomic: bool) -> Vec<Topic> {
    let copied = topics.clone();
    if !is_atomic || topics.values().any(|topic| topic.is_behind && topic.export.has_transactions()) {
        hold_transactions(topics, previous);
    }
    if topics.values().any(|topic| topic.is_behind) {
        for (id, topic) in topics.iter_mut() {
            let groups = topic.export.plain_groups_since(WallTime(0));
            topic.export.move_groups_back(&groups, previous.get(id).map(|earlier| &earlier.export));
        }
    }
    topics.iter().filter(|(id, topic)| copied[*id] != **topic).map(|(_, topic)| topic.clone()).collect()
}

/// Replaces the topics with transactions by their `previous` backups. One that has none becomes empty.
pub fn hold_transactions(topics: &mut Topics, previous: &Topics) {
    for (id, topic) in topics.iter_mut().filter(|(_, topic)| topic.export.has_transactions()) {
        if let Some(earlier) = previous.get(id) {
            let (_, row) = topic.export.topic();
            let mut earlier = earlier.clone();
            // Another topic may have taken the name since.
            earlier.export.set_trashed_at(row.trashed_at());
            earlier.export.rename(row.name.clone());
            *topic = earlier;
        } else {
            for (segment, row) in topic.export.segments() {
                topic.contents.insert(segment, Content { end: row.start, pieces: Vec::new(), is_cut: true });
            }
            let state = topic.export.clone().into_vnode();
            topic.export.move_groups_back(&Vec::from_iter(state.groups_of(*id).cloned()), None);
        }
        topic.is_behind = true;
    }
}

/// Dates the `topics` of a backup at `time` that are behind. `previous` are those of the manifest `before`.
#[must_use]
pub fn lags(
    topics: &Topics,
    time: WallTime,
    previous: &Topics,
    before: Option<&Manifest>,
) -> SortedMap<TopicId, Lag> {
    let mut lags = SortedMap::new();
    for (id, topic) in topics.iter().filter(|(_, topic)| topic.is_behind) {
        // A topic that was cut without being behind had no backups.
        let earlier = previous.get(id).filter(|earlier| earlier.is_behind || cut_time(earlier).is_none());
        let had = earlier.and(before).map(|manifest| manifest.time_of(*id));
        let complete_until = had.max(cut_time(topic)).unwrap_or(time).min(time);
        lags.insert(*id, Lag { name: topic.export.topic().1.name.to_string(), complete_until });
    }
    lags
}

/// When the oldest segment was opened that the backup does not have in full.
#[must_use]
pub fn cut_time(topic: &Topic) -> Option<WallTime> {
    topic.segments().filter(|(.., content)| content.is_cut).map(|(_, row, _)| row.opened_at).min()
}
