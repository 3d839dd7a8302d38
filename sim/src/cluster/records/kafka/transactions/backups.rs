//! Checks TIER-ATOMIC: whatever a backup shows of a transaction, it also has the rest that its producer sent.

use types::collections::{SortedMap, SortedSet};
use types::{GroupName, TopicId};

use super::reader::record_id;
use super::{Checked, IDS, group_id};
use crate::cluster::records::consume::decode_batch;
use crate::cluster::world::World;
use crate::invariants::ensure;
use crate::invariants::tiering::Restored;
use crate::invariants::transactions::{Partition, has_own_key};

/// A topic that has backups.
struct Topic<'a> {
    id: TopicId,
    restored: &'a Restored,
}

impl Topic<'_> {
    fn start(&self, partition: i32) -> i64 {
        let state = &self.restored.backed_up;
        let chain = state.chain(self.id, partition.cast_unsigned());
        chain.map_or(0, |chain| state.start_of(chain.leaf()).0.cast_signed())
    }

    /// The index of the last transaction that has committed for the group, unless that was moved to the start.
    fn offset(&self, group: usize) -> i64 {
        let name = GroupName::new(group_id(group).0.as_bytes()).expect("the name is short");
        self.restored.backed_up.committed_offset(self.id, &name, 0).map_or(-1, |committed| committed.offset)
    }
}

impl World {
    /// The highest offset that a producer has been told in each partition.
    pub(in crate::cluster) fn acknowledged_offsets(&self) -> SortedMap<Partition, i64> {
        let mut highest = SortedMap::new();
        for transaction in &self.records.kafka.transactions.history.all {
            for (partition, offset) in &transaction.records {
                let Some(offset) = *offset else { continue };
                let known = highest.entry(*partition).or_insert(offset);
                *known = offset.max(*known);
            }
        }
        highest
    }

    /// `ids` has the workload's topics by index.
    pub(in crate::cluster) fn check_restored_transactions(
        &self,
        backup: &str,
        ids: &SortedMap<usize, TopicId>,
        restored: &SortedMap<TopicId, Restored>,
    ) -> Checked {
        let mut topics = SortedMap::new();
        let mut records = SortedSet::new();
        let mut shown = SortedSet::new();
        for (&index, &id) in ids {
            let Some(restored) = restored.get(&id).filter(|topic| topic.is_tiered) else { continue };
            for batch in &restored.committed {
                for record in decode_batch(batch)? {
                    records.insert(record_id(&record.value)?);
                }
            }
            let topic = Topic { id, restored };
            let offsets = (0..IDS).map(|group| topic.offset(group)).filter(|offset| *offset > topic.start(0));
            shown.extend(offsets.map(|offset| offset as usize));
            topics.insert(index, topic);
        }
        shown.extend(records.iter().map(|(transaction, _)| *transaction));

        let history = &self.records.kafka.transactions.history;
        for index in shown {
            let transaction = &history.all[index];
            let lacks =
                |what: String| format!("{backup} has transaction {index} without {what}: {transaction:?}");
            ensure(transaction.may_commit, "TIER-ATOMIC", || lacks("a request to commit".to_owned()))?;
            for (at, ((topic, partition), offset)) in transaction.records.iter().enumerate() {
                let is_retained =
                    topics.get(topic).is_some_and(|known| *offset >= Some(known.start(*partition)));
                let is_due = is_retained && (history.compacted != Some(*topic) || has_own_key((index, at)));
                ensure(!is_due || records.contains(&(index, at)), "TIER-ATOMIC", || {
                    lacks(format!("record {at}"))
                })?;
            }
            let Some(group) = transaction.group else { continue };
            for topic in topics.values() {
                ensure(topic.offset(group) >= index as i64, "TIER-ATOMIC", || {
                    lacks(format!("its offset in {}, which is {}", topic.id, topic.offset(group)))
                })?;
            }
        }
        Ok(())
    }
}
