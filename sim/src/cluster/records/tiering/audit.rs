//! Checks the location against the disks and the clients' replies, whenever a row or a manifest appears.

use archive::Memory;
use archive::manifest::{self, Manifest, Origin};
use broker::test_hooks::TestHooks;
use metadata::vnode::{Segment, Vnode};
use storage::format::batch::Batch;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;
use types::{NodeId, Offset, RangeId, SegmentId, TopicId, VnodeId};

use super::{Checked, SECOND};
use crate::cluster::records::consume::decode_batch;
use crate::cluster::records::durable_image;
use crate::cluster::records::model::{RecordId, parse_record_id, record_label};
use crate::cluster::world::World;
use crate::invariants::tiering::{Restored, owned_rows};
use crate::invariants::{Violation, ensure};

/// What was committed when the first vnode began a round.
pub(super) struct Due {
    pub(super) records: SortedMap<TopicId, Vec<RecordId>>,
    /// The ids in the compacted topic.
    compacted: Vec<u64>,
    ends: SortedMap<RangeId, Offset>,
}

fn records_in(batches: &[Batch]) -> Result<Vec<Record>, Violation> {
    Ok(batches.iter().map(decode_batch).collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
}

fn ids_of(records: &[Record]) -> SortedSet<RecordId> {
    records.iter().filter_map(|record| parse_record_id(&record.value)).collect()
}

impl World {
    /// Reads a sealed segment or a replacement that the metadata has just listed.
    pub(in crate::cluster) fn remember_batches(&mut self, segment: SegmentId, row: &Segment) -> Checked {
        let mut batches = Vec::new();
        let mut next = row.start;
        for node in row.replicas.iter().filter_map(|id| self.nodes.get(id)) {
            if Some(next) < row.end()
                && let Some(image) = durable_image::replica(node, segment)?
            {
                let is_new =
                    |it: &&Batch| next <= it.header.base_offset && Some(it.header.base_offset) < row.end();
                batches.extend(image.batches.iter().filter(is_new).cloned());
                next = batches.last().map_or(next, |it| it.header.end_offset());
            }
        }
        self.tiering.checker.on_sealed(segment, batches)
    }

    /// Takes the newest state of a vnode.
    pub(in crate::cluster) fn audit_rows(&mut self, vnode: VnodeId, state: &Vnode) -> Checked {
        let tiering = &mut self.tiering;
        let records = &self.records;
        for (id, row) in records.loss.torn_gaps(state) {
            tiering.checker.torn_gaps.extend(row.end().map(|end| (id.range, end, row.lost())));
        }
        for (id, row) in tiering.checker.observe(&tiering.store, (vnode, state))? {
            self.clock.log(|| format!("row {id} is {row:?}"));
            self.summary.fold_depth_max = self.summary.fold_depth_max.max(row.fold_depth().into());
            self.summary.folds += u64::from(row.is_folded());
            if row.is_evicted() && !row.is_folded() {
                tiering.evicted.extend(ids_of(&records_in(&tiering.checker.sealed[&id])?));
            }
        }
        for (id, topic) in state.topics() {
            tiering
                .topics
                .extend(records.topics.iter().position(|it| it == topic.name.as_str()).zip(Some(id)));
        }
        for (index, id) in &tiering.topics {
            let Some(topic) = state.stored(*id).filter(|it| state.owns(&it.name)) else { continue };
            let until = tiering.trashed_until.entry(*index).or_default();
            *until = if topic.is_trashed() { u64::MAX } else { self.clock.now.min(*until) };
        }
        let purged = tiering.topics.values().find(|id| state.has_deleted(**id));
        ensure(purged.is_none(), "UNDELETE", || format!("{purged:?} is gone, but nobody purged it"))?;
        let required =
            |(index, id): (&usize, &TopicId)| (*id, Vec::from_iter(records.model.required(*index).clone()));
        tiering.due.entry(state.round()).or_insert_with(|| {
            let mut ends = tiering.checker.ends.clone();
            if let Some(careless) = &records.kafka.careless {
                careless.raise_ends(&mut ends);
            }
            Due {
                records: tiering.topics.iter().map(required).collect(),
                compacted: records
                    .kafka
                    .compaction
                    .iter()
                    .flat_map(|it| &it.log.committed)
                    .copied()
                    .collect(),
                ends,
            }
        });
        Ok(())
    }

    /// Takes the newest state of the cluster Raft group, which is on node `id`.
    pub(in crate::cluster) fn audit_ownership(&mut self, id: NodeId) -> Checked {
        let cluster = self.process(id).node.cluster_metadata().clone();
        let tier = self.tiering.checker.cluster.insert(cluster).tier().clone();
        let before = std::mem::replace(&mut self.tiering.tier, tier);
        let tier = &self.tiering.tier;
        let rival = self.tiering.rival.as_ref().map_or(0, |it| it.round);
        if tier.epoch != before.epoch {
            self.clock.log(|| format!("the tier is {:?} after round {}", tier.state, tier.round));
        }
        let is_new = |round| before.last.is_none_or(|it| it.round != round);
        let Some(last) = tier.last.filter(|it| is_new(it.round) && tier.is_owner()) else { return Ok(()) };
        let stored = Memory::run(manifest::read(&self.tiering.store, last.round)).map(|it| it.nonce);
        let is_own = stored.as_ref().map_or(last.round < rival, |nonce| *nonce == last.nonce);
        ensure(is_own && !(tier.first_round..=last.round).contains(&rival), "TIER-OWNER", || {
            format!("the cluster confirmed {last:?}, which has the nonce {stored:?}; the rival wrote {rival}")
        })
    }

    /// Checks that a size limit has taken no more than it would of local segments.
    pub(in crate::cluster) fn audit_expired(&self, segment: SegmentId) -> Checked {
        let limit = self.records.loss.bytes_max.filter(|it| self.options.is_tiered && *it < u64::MAX);
        let bytes = self.tiering.checker.bytes_from(segment);
        ensure(limit < Some(bytes), "TIER-SAME", || {
            format!("{segment} expired at {bytes} of {limit:?} bytes")
        })
    }

    pub(super) fn on_object_created(&mut self, path: &str) -> Checked {
        let tiering = &mut self.tiering;
        // A late request may recreate a manifest that is no longer kept.
        let round = manifest::parse(path).filter(|it| Some(it) > tiering.checker.kept.keys().next_back());
        let Some(Ok(new)) = round.map(|it| Memory::run(manifest::read(&tiering.store, it))) else {
            return Ok(());
        };
        tiering.checker.has_arbitrary_commits = self.records.kafka.has_transactions();
        let restored = tiering.checker.on_manifest(&tiering.store, &new)?;
        self.summary.manifests += 1;
        if new.origin == Origin::Round {
            self.audit_backup(&new, &restored)?;
        }
        self.tiering.backed_up_in.extend(restored.keys().map(|id| (*id, new.round)));
        Ok(())
    }

    fn audit_backup(&mut self, new: &Manifest, restored: &SortedMap<TopicId, Restored>) -> Checked {
        if self.records.kafka.has_transactions() {
            self.check_restored_transactions(
                &format!("manifest {}", new.round),
                &self.tiering.topics,
                restored,
            )?;
        }
        let due = &self.tiering.due[&new.round];
        let model = &self.records.model;
        let lacks = |what: Option<String>| {
            what.map_or(Ok(()), |it| {
                Err(Violation::new("TIER-RESTORE", format!("manifest {} lacks {it}", new.round)))
            })
        };
        let is_partial = !new.omitted.is_empty() || new.shards.iter().any(|it| it.behind_since.is_some());
        for (id, topic) in restored.iter().filter(|(_, topic)| topic.is_complete) {
            let short =
                topic.state.ranges_of(*id).find(|(id, range)| Some(&range.sealed_end) < due.ends.get(id));
            lacks(short.map(|(id, range)| format!("{id:?} up to {}: {range:?}", due.ends[&id])))?;
        }
        for (id, required) in &due.records {
            let Some(topic) = restored.get(id) else {
                let previous = new.kept.keys().next_back();
                let was_backed_up = previous.is_some() && self.tiering.backed_up_in.get(id) == previous;
                lacks((!is_partial || was_backed_up).then(|| format!("topic {id}")))?;
                continue;
            };
            let records = records_in(&topic.batches)?;
            let ids = ids_of(&records);
            lacks(
                model
                    .find_hole(&ids)
                    .map(|it| format!("{}, but has a later one of its key", record_label(it))),
            )?;
            self.summary.records_restored += records.len() as u64;
            if !topic.is_complete {
                self.summary.backups_behind += 1;
                continue;
            }
            let missing = required.iter().find(|it| !ids.contains(it) && !model.is_dropped(**it));
            lacks(missing.map(|it| record_label(*it).to_string()))?;
            if let Some(compaction) = &self.records.kafka.compaction {
                let ids = SortedSet::from_iter(records.iter().map(|record| record.timestamp));
                let is_missing = |id: &&u64| !ids.contains(id) && !compaction.log.removed.contains_key(id);
                lacks(due.compacted.iter().find(is_missing).map(|id| format!("record {id}")))?;
            }
        }
        Ok(())
    }

    /// Waits until every sealed segment is in its final tier, and the location has nothing else but recent backups.
    pub(in crate::cluster) fn settle_tiering(&mut self) -> Checked {
        self.await_tiering(Self::find_backlog)?;
        let round = self.tiering.tier.round;
        self.await_tiering(|world| {
            let tiering = &world.tiering;
            let old = tiering.checker.kept.keys().find(|it| **it <= round);
            let behind = tiering.tier.last.filter(|it| it.behind > 0);
            old.map(|it| format!("manifest {it} is still kept"))
                .or(behind.map(|it| format!("{it:?} is behind")))
        })?;
        // Each round makes more. If a sweep takes longer than a round, the location is never free of garbage.
        let garbage = |world: &Self| world.tiering.checker.garbage(&world.tiering.store);
        let old = garbage(self);
        self.await_tiering(|world| {
            garbage(world).intersection(&old).next().map(|it| format!("{it} is garbage"))
        })?;
        self.wait_for(|world| world.replication_blocker(1))?;
        if self.options.requests_cuts {
            self.audit_requested_cuts()?;
        }
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        self.summary.remote_reads = processes.map(|it| it.node.tier_gauges().stats.cache_hits).sum();
        Ok(())
    }

    pub(in crate::cluster) fn await_tiering(&mut self, blocker: impl Fn(&Self) -> Option<String>) -> Checked {
        let deadline = self.clock.now + 120 * SECOND;
        self.wait_for(|world| match blocker(world) {
            Some(detail) if world.clock.now > deadline => {
                let tier = &world.tiering.tier;
                let context = (tier.state, &tier.round_error, &tier.sweep_error, &world.tiering.last_reply);
                Err(Violation::new("TIER-DONE", format!("{detail}; {context:?}")))
            }
            found => Ok(found),
        })
    }

    pub(in crate::cluster) fn find_backlog(&self) -> Option<String> {
        if !self.tiering.tier.is_owner() {
            return Some("the cluster does not own the location".to_owned());
        }
        self.latest_vnode_states().into_iter().find_map(|state| {
            let is_due = |(id, row): &(SegmentId, &Segment)| match state.stored(id.range.topic) {
                Some(it) if it.is_recalled => row.remote.is_some(),
                Some(it) if self.tiering.checker.lacks_policy(it) => false,
                _ => row.end() > Some(row.start) && !row.is_evicted(),
            };
            owned_rows(state).find(is_due).map(|(id, row)| format!("{id} is still {row:?}"))
        })
    }
}
