//! Readers of both protocols, which go through one topic after another. Each request may go to another node.
//!
//! - `SKIP`: a reader that has had a record of a key gets the next one, or is notified that records have expired.
//! - INV-10: it gets a key's records in order.

use broker::{Fetch, FetchFormat, Fetched, Reply, Request};
use bytes::Bytes;
use kafka::ErrorCode;
use kafka::client::FetchedRecord;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::{FetchRequest, ListOffsetsRequest};
use types::NodeId;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;
use wire::request::Commit;
use wire::response::Run;

use super::super::{name_of, unexpected};
use super::model::{Place, Sequence};
use super::writers::Partition;
use super::{Checked, Client, SECOND, WRITERS, state};
use crate::cluster::records::{TIMEOUT, bytes, calls, topic_name};
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

/// The special timestamp of ListOffsets.
const EARLIEST: i64 = -2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Cursor,
    /// A native group, which commits each page. The operator moves only other groups.
    Group,
    Kafka,
}

pub(super) struct Reader {
    kind: Kind,
    pass: Option<Pass>,
}

#[derive(Default)]
struct Pass {
    /// A native reader takes all partitions of this topic.
    partition: Partition,
    group: Option<Bytes>,
    /// For a group, the cursor that it has yet to commit.
    cursor: Option<Bytes>,
    offset: Option<i64>,
    /// The newest record of each key since the reader was last told of an expiry.
    newest: SortedMap<Sequence, usize>,
    seen: SortedSet<usize>,
    has_committed: bool,
    is_at_end: bool,
    last_reply: String,
}

impl Reader {
    pub(super) fn new(client: usize) -> Self {
        Self { kind: [Kind::Cursor, Kind::Group, Kind::Kafka][client % 3], pass: None }
    }
}

/// The record as its writer made it.
pub(super) fn record_of(found: FetchedRecord) -> Record {
    let timestamp = found.timestamp.cast_unsigned();
    match found.value {
        Some(value) => Record { key: found.key, value, timestamp, headers: Vec::new() },
        None => Record::tombstone(found.key.unwrap_or_default(), timestamp),
    }
}

impl World {
    fn pass_of(&mut self, client: usize) -> &mut Pass {
        self.careless().readers[client - WRITERS].pass.as_mut().expect("the reader has a topic")
    }

    pub(super) fn continue_pass(&mut self, client: usize, node: NodeId) -> Checked {
        let Reader { kind, ref pass } = state(self).readers[client - WRITERS];
        if pass.is_none() || self.is_unlucky(0.04) {
            let Some(topic) = self.pick_topic(|row| !row.life.is_deleted()) else { return Ok(()) };
            let partition = self.pick_partition(topic);
            let group = (kind == Kind::Group).then(|| format!("g{}", self.next_number()).into());
            self.careless().readers[client - WRITERS].pass =
                Some(Pass { partition, group, ..Pass::default() });
        }
        match (kind, self.pass_of(client).offset) {
            (Kind::Kafka, None) => self.seek_to_start(client, node),
            (Kind::Kafka, Some(offset)) => self.fetch_partition_at(client, node, offset),
            _ => self.fetch_or_commit(client, node),
        }
    }

    /// Reads from the start to the end in a healed cluster.
    pub(super) fn read_through(
        &mut self,
        kind: Kind,
        partition: Partition,
    ) -> Result<SortedSet<usize>, Violation> {
        let client = WRITERS;
        self.careless().readers[0] = Reader { kind, pass: Some(Pass { partition, ..Pass::default() }) };
        let deadline = self.clock.now + TIMEOUT;
        while !self.pass_of(client).is_at_end && state(self).model.row(partition.topic).is_some() {
            ensure(self.clock.now < deadline, "LIVENESS", || {
                let topic = state(self).model.describe_topic(partition.topic);
                format!(
                    "a {kind:?} reader of {partition:?} is stuck at {}; {topic}",
                    self.pass_of(client).last_reply
                )
            })?;
            if !self.is_waiting(client)
                && let Some(node) = self.random_serving_node()
            {
                self.continue_pass(client, node)?;
            }
            self.run_until(self.clock.now + SECOND / 100)?;
        }
        Ok(std::mem::take(&mut self.pass_of(client).seen))
    }

    fn on_record_read(&mut self, client: usize, record: &Record) -> Result<usize, Violation> {
        let partition = self.pass_of(client).partition;
        let number = self.careless().model.on_read(partition.topic, record)?;
        self.summary.records_read += 1;
        let pass = self.pass_of(client);
        let is_new = pass.seen.insert(number);
        // Its commit has failed.
        if !is_new && pass.group.is_some() {
            return Ok(number);
        }
        let previous = pass.newest.insert(Sequence::of(record, number), number);
        let kind = state(self).readers[client - WRITERS].kind;
        let model = &state(self).model;
        let context = || {
            let topic = model.describe_topic(partition.topic);
            let record = model.describe(number);
            format!("{kind:?} reader {client} of {partition:?} gets {record} after {previous:?}; {topic}")
        };
        // A group that reads a page again may find more in it, on a node that has not yet seen an expiry.
        ensure(kind == Kind::Group || is_new && previous < Some(number), "INV-10", context)?;
        let seen = state(self).readers[client - WRITERS].pass.as_ref().map(|pass| &pass.seen);
        if let Some(missed) =
            model.predecessor(number).filter(|other| seen.is_some_and(|seen| !seen.contains(other)))
        {
            let has_expired = previous.is_none_or(|previous| previous > number)
                && model.may_have_expired(missed, self.clock.now);
            ensure(has_expired || model.may_compact(partition.topic), "SKIP", || {
                format!("{} is passed over: {}", model.describe(missed), context())
            })?;
        }
        Ok(number)
    }

    fn fetch_or_commit(&mut self, client: usize, node: NodeId) -> Checked {
        let max = if self.healing { 1000 } else { self.pick(&[3, 20, 200]) };
        let wait_ms = if self.is_unlucky(0.3) { 400 } else { 0 };
        let pass = self.pass_of(client);
        let topic = pass.partition.topic;
        let group = pass.group.clone();
        if group.is_some() && pass.cursor.is_some() {
            let commit = Commit { topic: Some(bytes(&topic_name(topic))), group, cursor: pass.cursor.take() };
            return self.call_then(
                client,
                node,
                wire::Request::Commit(commit).into(),
                move |world, reply| {
                    world.pass_of(client).has_committed |= *reply == Reply::DONE;
                    Ok(())
                },
            );
        }
        // A group without a position starts at the oldest record, and has missed nothing.
        if group.is_some() && !pass.has_committed {
            pass.newest.clear();
        }
        let format = FetchFormat::Compressed;
        let fetch = Fetch { group, max, wait_ms, format, ..calls::fetch(topic, pass.cursor.clone()) };
        self.call_then(client, node, Request::Fetch(fetch), move |world, reply| match reply {
            Reply::Fetched(page) if page.topic_id.is_some() => world.on_page_read(client, page),
            _ => {
                world.pass_of(client).last_reply = format!("{reply:?}");
                Ok(())
            }
        })
    }

    fn on_page_read(&mut self, client: usize, page: &Fetched) -> Checked {
        let topic = self.pass_of(client).partition.topic;
        let has_expired = page.notices.expired > 0;
        let is_true = (page.lost == 0 || self.reports_torn_gap(&topic_name(topic), page))
            && (!has_expired || state(self).model.may_lose_its_start(topic));
        ensure(is_true, "READS", || {
            let topic = state(self).model.describe_topic(topic);
            format!("a page reports {} lost and {} expired records; {topic}", page.lost, page.notices.expired)
        })?;
        let ids = page.runs().into_iter().flat_map(Run::ids);
        for (stored, id) in calls::records_of(page)?.iter().zip(ids) {
            // The page does not say where its gaps are.
            if has_expired {
                self.pass_of(client).newest.clear();
            }
            let number = self.on_record_read(client, &stored.record)?;
            self.careless().model.locate(number, Place { range: id.range, offset: id.offset })?;
        }
        let pass = self.pass_of(client);
        if has_expired {
            pass.newest.clear();
        }
        pass.is_at_end = page.count == 0 && pass.cursor.as_ref() == Some(&page.cursor);
        pass.cursor = Some(page.cursor.clone());
        Ok(())
    }

    fn seek_to_start(&mut self, client: usize, node: NodeId) -> Checked {
        let Partition { topic, number } = self.pass_of(client).partition;
        let partition = ListOffsetsPartition::default().with_partition_index(number).with_timestamp(EARLIEST);
        let topic = ListOffsetsTopic::default().with_name(name_of(topic)).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
        self.ask((Client::Careless(client), node), 7, request, move |world, response| {
            let found = &response.topics[0].partitions[0];
            let pass = world.pass_of(client);
            pass.offset = (found.error_code == 0).then_some(found.offset);
            pass.last_reply = format!("{found:?}");
            Ok(())
        })
    }

    fn fetch_partition_at(&mut self, client: usize, node: NodeId, offset: i64) -> Checked {
        let Partition { topic, number } = self.pass_of(client).partition;
        let partition = FetchPartition::default()
            .with_partition(number)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(if self.is_unlucky(0.5) { 500 } else { 1 << 20 });
        let topic = FetchTopic::default().with_topic(name_of(topic)).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_topics(vec![topic]).with_isolation_level(1);
        self.ask((Client::Careless(client), node), 12, request, move |world, response| {
            world.on_partition_data(client, offset, &response.responses[0].partitions[0])
        })
    }

    fn on_partition_data(&mut self, client: usize, offset: i64, data: &PartitionData) -> Checked {
        let error = ErrorCode::try_from_code(data.error_code);
        let topic = self.pass_of(client).partition.topic;
        let may_be_overtaken = state(self).model.may_lose_its_start(topic);
        let pass = self.pass_of(client);
        pass.last_reply = format!(
            "offset {offset} of {}, stable {}: {error:?}",
            data.high_watermark, data.last_stable_offset
        );
        match error {
            None => pass.is_at_end = offset == data.high_watermark,
            Some(ErrorCode::OffsetOutOfRange) if may_be_overtaken => {
                *pass = Pass {
                    partition: pass.partition,
                    last_reply: pass.last_reply.clone(),
                    ..Pass::default()
                };
                self.summary.readers_out_of_range += 1;
                return Ok(());
            }
            Some(ErrorCode::CorruptMessage) => return self.on_stopped_at_loss(data),
            Some(error) if error.is_retriable() => return Ok(()),
            Some(_) => return unexpected(data),
        }
        let Ok(fetched) = kafka::client::fetched(data.records.as_deref().unwrap_or_default()) else {
            return unexpected(data);
        };
        pass.offset = fetched.next_offset.or(Some(offset));
        for found in fetched.records.into_iter().filter(|found| found.offset >= offset) {
            self.on_record_read(client, &record_of(found))?;
        }
        Ok(())
    }
}
