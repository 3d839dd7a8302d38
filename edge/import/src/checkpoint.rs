//! Keeps the groups' offsets behind the records, in case the source is lost.
//!
//! An application writes its output, and then commits or deletes its input. A *checkpoint* therefore reads the
//! partitions' starts, then the groups' offsets, and then all high watermarks. It stores the first two only once every
//! partition is copied up to its watermark. The last stable offset would not do: an open transaction can hold it below
//! the output of one that has committed.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use crate::groups::GroupOffsets;
use crate::topic::Partition;
use crate::{Importer, Result};

/// How often a checkpoint starts. Each change that it stores is an audit event.
const INTERVAL: Duration = Duration::from_secs(15);

/// One offset for each partition of each topic.
type Offsets = BTreeMap<Rc<str>, Vec<u64>>;

pub(crate) struct Checkpoint {
    starts: Offsets,
    groups: Vec<GroupOffsets>,
    high_watermarks: Offsets,
}

impl Importer<'_> {
    /// Replaces the pending checkpoint.
    pub(crate) async fn begin_checkpoint(&mut self) -> Result<()> {
        let starts = self.source_offsets(|partition| partition.log.start);
        let groups = self.read_groups().await?;
        self.refresh(false).await?;
        let high_watermarks = self.source_offsets(|partition| partition.log.high_watermark);
        self.checkpoint = Some(Checkpoint { starts, groups, high_watermarks });
        self.checkpoint_due = Instant::now() + INTERVAL;
        Ok(())
    }

    fn source_offsets(&self, offset: fn(&Partition) -> u64) -> Offsets {
        self.topics
            .iter()
            .map(|(name, topic)| (name.clone(), topic.partitions.iter().map(offset).collect()))
            .collect()
    }

    /// The partitions for which the pending checkpoint waits.
    fn lagging_partitions(&self) -> impl Iterator<Item = &Partition> {
        self.partitions().filter_map(|(topic, partition)| {
            let high_watermarks = self.checkpoint.as_ref()?.high_watermarks.get(&topic.name)?;
            (partition.copied.get() < *high_watermarks.get(partition.index() as usize)?).then_some(partition)
        })
    }

    /// A partition whose open transaction has held up the pending checkpoint for a whole interval.
    pub(crate) fn blocking_partition(&self) -> Option<&Partition> {
        if Instant::now() < self.checkpoint_due {
            return None;
        }
        self.lagging_partitions().find(|partition| partition.copied.get() >= partition.log.last_stable)
    }

    /// Stores the pending checkpoint if the copy has reached it. Returns whether it has.
    pub(crate) async fn store_checkpoint(&mut self) -> Result<bool> {
        let Some(checkpoint) = &self.checkpoint else { return Ok(false) };
        if self.lagging_partitions().next().is_some() {
            return Ok(false);
        }
        for offsets in &checkpoint.groups {
            self.store_group(offsets).await?;
        }
        for (name, starts) in &checkpoint.starts {
            if let Some(topic) = self.topics.get_mut(name) {
                topic.trim(&self.clients[0], starts).await?;
            }
        }
        self.checkpoint = None;
        Ok(true)
    }
}
