//! Keeps sarama and KafkaJS from skipping the retained records once their group's offset has expired.
//!
//! Both jump to the partition's end by default, and in ways that `fetch::resets` cannot see. sarama compares the offset
//! with the partition's bounds itself, so it is given the first retained one instead. KafkaJS commits -1, which means
//! the end, and then looks up its offsets again.

use interface::api::kafka::groups::GroupError;
use interface::api::kafka::offsets::{Fetched, Offsets, Selection};
use kafka::messages::GroupId;
use types::TopicName;
use types::collections::SortedSet;

use super::fetch::read;
use crate::kafka::Call;
use crate::kafka::fetch::first_retained;

/// KafkaJS's commit for "continue at the end".
const END: i64 = -1;

/// Replaces each expired offset by the first retained one, and returns those partitions.
pub(super) async fn raise(cx: &Call, fetched: &mut Fetched) -> Result<Selection, GroupError> {
    let names = Vec::from_iter(fetched.topics.keys().cloned());
    let mut partitions = Vec::new();
    for name in &names {
        partitions.extend(fetched.topics[name].keys().map(|number| (name.as_str(), number.cast_signed())));
    }
    let starts = first_retained(cx, partitions).await.map_err(|_| GroupError::Unavailable)?;
    let mut raised = Selection::new();
    for (name, offsets) in &mut fetched.topics {
        for (number, committed) in offsets {
            if let Some(&start) = starts.get(&(name.as_str(), number.cast_signed()))
                && (0..start).contains(&committed.offset)
            {
                committed.offset = start;
                raised.entry(name.clone()).or_default().insert(*number);
            }
        }
    }
    Ok(raised)
}

/// The partitions in which a member's commit asks for the end.
pub(super) fn jumps_in(offsets: &Offsets) -> SortedSet<u32> {
    offsets.iter().filter(|(_, it)| it.offset == END).map(|(number, _)| *number).collect()
}

/// Makes those of the `jumps` that replace an expired offset end at the first retained one.
pub(super) async fn shorten_jumps(
    cx: &Call,
    (group, topic): (&GroupId, &str),
    jumps: SortedSet<u32>,
    offsets: &mut Offsets,
) -> Result<(), GroupError> {
    let topic = TopicName::new(topic.as_bytes()).map_err(|_| GroupError::UnknownPartition)?;
    let mut before = read(cx, group, Some([(topic.clone(), jumps)].into())).await?;
    for number in raise(cx, &mut before).await?.remove(&topic).unwrap_or_default() {
        offsets.entry(number).and_modify(|it| it.offset = before.topics[&topic][&number].offset);
    }
    Ok(())
}
