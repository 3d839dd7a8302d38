//! Reads the committed batches of several partitions in turn.
//!
//! A reader passes an offset only if the source has sent a batch that spans it or starts after it. That may be an empty
//! batch or a marker. A response without a batch proves nothing, because a slow disk or bucket causes one too.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka::ErrorCode;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::{FetchRequest, FetchResponse};
use kafka::source::{Committed, committed};

use crate::source::{CONSUMER, Log, READ_COMMITTED, READ_UNCOMMITTED, check};
use crate::topic::{Partition, Topic};
use crate::{Error, Result, Source, StopCause};

pub(crate) const FETCH_BYTES_MIN: i32 = 64 * 1024;
pub(crate) const FETCH_BYTES_MAX: i32 = 4 * 1024 * 1024;
const PARTITION_BYTES_MIN: i32 = 1024 * 1024;
const PARTITIONS_MAX: usize = 64;
const WAIT_MS: i32 = 1000;
const THROTTLE_MS_MAX: i32 = 60_000;
/// After this many empty responses in a row, a reader ends with [`look_beyond_end`].
const EMPTY_RESPONSES_MAX: u32 = 5;

/// A read of one partition, up to the last stable offset that the round began with.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) topic: &'a Topic,
    pub(crate) partition: &'a Partition,
    pub(crate) has_advanced: bool,
    offset: u64,
    empty_responses: u32,
    /// Whether a response had no batch for it at this offset, perhaps because the batch exceeds the estimate.
    was_passed_over: bool,
}

impl<'a> Reader<'a> {
    /// `None` if there is nothing to read.
    pub(crate) fn new(topic: &'a Topic, partition: &'a Partition, offset: u64) -> Option<Self> {
        (partition.log.error.is_none() && offset < partition.log.last_stable).then_some(Self {
            topic,
            partition,
            has_advanced: false,
            offset,
            empty_responses: 0,
            was_passed_over: false,
        })
    }

    /// How many bytes to ask for. A fetch cannot name an end offset, and what it returns beyond the round's end is
    /// dropped and fetched again. With short rounds, that could double the traffic.
    fn bytes_wanted(&self, bytes_max: i32) -> i32 {
        let known = self.partition.bytes_per_offset.get().filter(|_| !self.was_passed_over);
        let Some(bytes_per_offset) = known else { return bytes_max };
        let estimate = (self.partition.log.last_stable - self.offset).saturating_mul(bytes_per_offset);
        // Too few bytes cost another round trip.
        let with_margin = estimate.saturating_add(estimate / 8);
        i32::try_from(with_margin).unwrap_or(i32::MAX).max(FETCH_BYTES_MIN).min(bytes_max)
    }

    fn check_response(&self, data: &PartitionData) -> Result<()> {
        let log = &self.partition.log;
        let from = self.offset;
        // Kafka calls this error retriable, but it lasts until an operator acts.
        if data.error_code == ErrorCode::CorruptMessage.code() {
            let text = format!(
                "the source has lost or damaged records at offset {from} of {log} (CORRUPT_MESSAGE); repair them \
                 there, or in Malachi accept their loss with `topic accept-loss`, and start the import again"
            );
            return Err(Error::Stopped(StopCause::InvalidBatch, text));
        }
        check(data.error_code, log)?;
        let skips = data.records.as_deref().and_then(base_offset).is_some_and(|base| base > from);
        // The next round finds the gap, and stops the topic unless the operator has accepted gaps.
        if skips && data.log_start_offset > from.cast_signed() {
            return Err(Error::Unavailable(format!("Kafka has just deleted offset {from} of {log}")));
        }
        Ok(())
    }

    /// Kafka ignores the size limits for the first partition of a request, so only that one `is_owed` a batch.
    fn accept(&mut self, data: &PartitionData, is_owed: bool) -> Result<Committed> {
        let log = &self.partition.log;
        let from = self.offset;
        let batches = data.records.clone().unwrap_or_default();
        self.check_response(data)?;
        let aborted =
            data.aborted_transactions.iter().flatten().map(|it| (it.first_offset, it.producer_id.0));
        let stable: u64 = data.last_stable_offset.try_into().unwrap_or(0);
        // A later record may need a schema that this round does not copy.
        let end = stable.min(log.last_stable);
        let mut read = committed(&batches, from..end, aborted.collect())
            .map_err(|error| invalid_batch(log, from, &batches, &error))?;
        if let Some(bytes) = bytes_per_offset(&batches, read.offsets.end) {
            self.partition.bytes_per_offset.set(Some(bytes));
        }
        if base_offset(&batches).is_some_and(|base| (end..stable).contains(&base)) {
            read.offsets.end = end;
        }
        self.empty_responses += u32::from(is_owed && read.offsets.is_empty());
        Ok(read)
    }
}

/// The base offset of the first batch.
pub(crate) fn base_offset(batches: &[u8]) -> Option<u64> {
    batches.first_chunk::<8>().copied().map(u64::from_be_bytes)
}

/// The average of the whole batches that start before `end`. The aborted ones count, because they are fetched too.
fn bytes_per_offset(batches: &[u8], end: u64) -> Option<u64> {
    let offsets = end.checked_sub(base_offset(batches)?).filter(|count| *count > 0)?;
    let mut rest = batches;
    while let Some(next) = skip_batch_before(rest, end) {
        rest = next;
    }
    let bytes = (batches.len() - rest.len()) as u64;
    (bytes > 0).then(|| bytes.div_ceil(offsets))
}

/// What follows the first batch, if that is whole and starts before `end`.
fn skip_batch_before(mut batches: &[u8], end: u64) -> Option<&[u8]> {
    let base = batches.try_get_u64().ok()?;
    let len = batches.try_get_u32().ok()?;
    batches.get(len as usize..).filter(|_| base < end)
}

/// Stops a topic at the first of `batches` that cannot be stored, or else at `from`.
pub(crate) fn invalid_batch(log: &Log, from: u64, mut batches: &[u8], problem: &dyn Display) -> Error {
    let mut offset = from;
    while let Some(base) = base_offset(batches) {
        if kafka::batch::import(&mut batches, from).is_err() {
            offset = base.max(from);
            break;
        }
    }
    Error::Stopped(
        StopCause::InvalidBatch,
        format!("cannot import the batch at offset {offset} of {log}: {problem}"),
    )
}

/// A reader, and what it has read or why it has failed.
pub(crate) type Fetched<'a> = (Reader<'a>, Result<Committed>);

/// Reads about `bytes` from the leader of the first reader. Readers that advance move to the back. They leave at their
/// end, or with an error.
pub(crate) async fn fetch<'a>(
    source: &Source,
    queue: &mut VecDeque<Reader<'a>>,
    bytes: i32,
) -> Vec<Fetched<'a>> {
    let Some(first) = queue.front().copied() else { return Vec::new() };
    if first.empty_responses >= EMPTY_RESPONSES_MAX {
        queue.pop_front();
        return vec![(first, Box::pin(look_beyond_end(source, first)).await)];
    }
    let leader = &first.partition.log.leader;
    let has_same_leader = |reader: &Reader<'a>| reader.partition.log.leader == *leader;
    let asked: Vec<_> = queue.iter().copied().filter(has_same_leader).take(PARTITIONS_MAX).collect();
    let mut result = Box::pin(call(source, &asked, bytes, READ_COMMITTED)).await;
    // An oversized response does not say whose batch it holds.
    if asked.len() > 1 && matches!(result, Err(Error::Stopped(..))) {
        result = Box::pin(call(source, &asked[..1], bytes, READ_COMMITTED)).await;
    }
    match result {
        Ok(response) => deliver(&response, queue).await,
        Err(Error::Stopped(_, problem)) => {
            queue.pop_front();
            vec![(first, Err(invalid_batch(&first.partition.log, first.offset, &[], &problem)))]
        }
        Err(error) => {
            let (failed, others): (Vec<_>, Vec<_>) = queue.drain(..).partition(has_same_leader);
            queue.extend(others);
            failed.into_iter().map(|reader| (reader, Err(error.clone()))).collect()
        }
    }
}

/// Passes the rest of a partition if its next batch lies beyond the reader's end. Compaction can have removed all
/// batches before an open transaction, whose first one only an uncommitted read returns.
async fn look_beyond_end(source: &Source, reader: Reader<'_>) -> Result<Committed> {
    let log = &reader.partition.log;
    let offsets = reader.offset..log.last_stable;
    let response = call(source, &[reader], FETCH_BYTES_MIN, READ_UNCOMMITTED).await?;
    let topics = response.responses.iter().filter(|topic| topic.topic.as_str() == &*log.topic);
    if let Some(data) = topics.flat_map(|topic| &topic.partitions).find(|it| it.partition_index == log.index)
    {
        reader.check_response(data)?;
        if data.records.as_deref().and_then(base_offset).is_some_and(|base| base >= offsets.end) {
            return Ok(Committed { offsets, batches: Bytes::new(), records: 0 });
        }
    }
    let mut text =
        format!("Kafka returns no batch for offsets {} to {} of {log}", offsets.start, offsets.end - 1);
    if reader.topic.is_compacted {
        text.push_str(
            " (it may be slow; if compaction has removed the last batch, write a record to that partition)",
        );
    }
    Err(Error::Unavailable(text))
}

async fn call(source: &Source, readers: &[Reader<'_>], bytes: i32, isolation: i8) -> Result<FetchResponse> {
    let log = &readers[0].partition.log;
    source.check_uninterrupted(log)?;
    let response =
        source.call(&log.leader, |_| request(readers, bytes).with_isolation_level(isolation)).await?;
    // Another call may have found out meanwhile that the leader has restarted.
    for reader in readers {
        source.check_uninterrupted(&reader.partition.log)?;
    }
    check(response.error_code, &"a fetch")?;
    Ok(response)
}

async fn deliver<'a>(response: &FetchResponse, queue: &mut VecDeque<Reader<'a>>) -> Vec<Fetched<'a>> {
    let throttle_ms = response.throttle_time_ms.clamp(0, THROTTLE_MS_MAX).cast_unsigned();
    let mut found = BTreeMap::new();
    let absent = PartitionData::default();
    let mut all: Vec<Fetched<'a>> = Vec::new();
    for topic in &response.responses {
        found.extend(topic.partitions.iter().map(|it| ((topic.topic.as_str(), it.partition_index), it)));
    }
    for (position, mut reader) in std::mem::take(queue).into_iter().enumerate() {
        let log = &reader.partition.log;
        let data = found.get(&(&*log.topic, log.index)).copied();
        match reader.accept(data.unwrap_or(&absent), position == 0 && throttle_ms == 0) {
            Ok(read) if read.offsets.is_empty() => {
                reader.was_passed_over |= data.is_some();
                queue.push_back(reader);
            }
            read => all.push((reader, read)),
        }
    }
    let unfinished = all
        .iter()
        .filter_map(|(it, read)| Reader::new(it.topic, it.partition, read.as_ref().ok()?.offsets.end));
    queue.extend(unfinished.map(|it| Reader { has_advanced: true, ..it }));
    if throttle_ms > 0 {
        tokio::time::sleep(Duration::from_millis(throttle_ms.into())).await;
    }
    all
}

fn request(readers: &[Reader<'_>], bytes: i32) -> FetchRequest {
    let partition_bytes_max = PARTITION_BYTES_MIN.max(bytes / readers.len() as i32);
    let partition = |it: &Reader<'_>| {
        FetchPartition::default()
            .with_partition(it.partition.log.index)
            .with_fetch_offset(it.offset.cast_signed())
            .with_partition_max_bytes(it.bytes_wanted(partition_bytes_max))
    };
    let topics = readers.chunk_by(|a, b| a.topic.name == b.topic.name).map(|readers| {
        FetchTopic::default()
            .with_topic(kafka::string(&*readers[0].topic.name).into())
            .with_partitions(readers.iter().map(partition).collect())
    });
    FetchRequest::default()
        .with_replica_id(CONSUMER)
        .with_max_wait_ms(WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(bytes)
        .with_topics(topics.collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::FutureExt;
    use kafka::batch::{self, Codec, Producer, Record};
    use kafka::messages::fetch_response::FetchableTopicResponse;

    use super::*;
    use crate::settings::SourceSettings;
    use crate::source::Original;

    /// One record of a transaction, or its marker.
    fn batch(offset: i64, id: i64, is_commit: Option<bool>) -> Vec<u8> {
        if let Some(is_commit) = is_commit {
            return batch::serve(&batch::stored_marker((id, 0), is_commit, 0), offset, None)
                .unwrap()
                .concat();
        }
        let producer = Some(Producer { id, epoch: 0, base_sequence: 0 });
        let mut wire = kafka::client::batch(&[Record::new(0, None, None)], Codec::Lz4, producer).to_vec();
        wire[..8].copy_from_slice(&offset.to_be_bytes());
        wire[22] |= 0x10;
        let crc = crc32c::crc32c(&wire[21..]);
        wire[17..21].copy_from_slice(&crc.to_be_bytes());
        wire
    }

    /// Has one partition.
    fn topic_ending_at(last_stable: u64) -> Topic {
        let logs = vec![Log { last_stable, ..Log::default() }];
        Topic::new(&Original { logs, ..Original::default() }, &SourceSettings::default())
    }

    fn queue_of(topic: &Topic) -> VecDeque<Reader<'_>> {
        Reader::new(topic, &topic.partitions[0], 0).into_iter().collect()
    }

    fn answer(queue: &mut VecDeque<Reader<'_>>, batches: Vec<u8>) {
        let data =
            PartitionData::default().with_last_stable_offset(i64::MAX).with_records(Some(batches.into()));
        let topic = FetchableTopicResponse::default().with_partitions(vec![data]);
        let response = FetchResponse::default().with_responses(vec![topic]);
        let fetched = deliver(&response, queue).now_or_never().unwrap();
        assert!(fetched.iter().all(|(_, read)| read.is_ok()));
    }

    fn bytes_asked(queue: &VecDeque<Reader<'_>>) -> i32 {
        request(&[queue[0]], FETCH_BYTES_MAX).topics[0].partitions[0].partition_max_bytes
    }

    #[test]
    fn fetch_asks_for_little_more_than_the_round_lacks() {
        let first = batch(0, 1, None);
        let size = i32::try_from(first.len()).unwrap();
        for (lacking, expected) in [(1, FETCH_BYTES_MIN), (8000, 9000 * size), (1 << 62, FETCH_BYTES_MAX)] {
            let topic = topic_ending_at(1 + lacking);
            let mut queue = queue_of(&topic);
            assert_eq!(bytes_asked(&queue), FETCH_BYTES_MAX);
            answer(&mut queue, first.clone());
            assert_eq!(bytes_asked(&queue), expected, "for {lacking} offsets");
        }
    }

    #[test]
    fn batch_that_exceeds_the_estimate_gets_the_full_size() {
        let topic = topic_ending_at(3);
        let mut queue = queue_of(&topic);
        answer(&mut queue, batch(0, 1, None));
        // This response is about other partitions.
        deliver(&FetchResponse::default(), &mut queue).now_or_never().unwrap();
        assert_eq!(bytes_asked(&queue), FETCH_BYTES_MIN);
        answer(&mut queue, Vec::new());
        assert_eq!(bytes_asked(&queue), FETCH_BYTES_MAX);
        answer(&mut queue, batch(1, 1, None));
        assert_eq!(bytes_asked(&queue), FETCH_BYTES_MIN);
    }

    #[test]
    fn offsets_below_the_start_of_the_source_are_not_passed_as_unused() {
        let topic = topic_ending_at(9);
        for (start, expected) in [(0, Some(0..6)), (5, None)] {
            let data = PartitionData::default()
                .with_last_stable_offset(9)
                .with_log_start_offset(start)
                .with_records(Some(batch(5, 1, None).into()));
            assert_eq!(queue_of(&topic)[0].accept(&data, true).ok().map(|read| read.offsets), expected);
        }
    }

    #[test]
    fn estimate_leaves_out_the_batches_that_are_cut_or_beyond_the_end() {
        let batches = [4, 5, 6].map(|offset| batch(offset, 1, None)).concat();
        let size = batches.len() as u64 / 3;
        assert_eq!(bytes_per_offset(&batches, 6), Some(size));
        assert_eq!(bytes_per_offset(&batches[..batches.len() - 1], 6), Some(size));
        assert_eq!(bytes_per_offset(&batches[..20], 5), None);
        assert_eq!(bytes_per_offset(&batches, 4), None);
    }

    #[test]
    fn stop_names_the_offset_of_the_invalid_batch() {
        let mut batches = [batch(4, 1, None), batch(5, 1, None)].concat();
        *batches.last_mut().unwrap() ^= 1;
        let error = invalid_batch(&Log::default(), 4, &batches, &"corrupt").to_string();
        assert!(error.contains("at offset 5 "), "{error}");
    }

    #[test]
    fn only_whole_stable_and_committed_batches_are_kept() {
        // Producer 1 commits, aborts and commits. Producer 2 writes in between.
        let log = [(1, None), (1, Some(true)), (1, None), (2, None), (1, None), (1, Some(false)), (1, None)];
        let log: Vec<_> = (0..).zip(log).map(|(offset, (id, marker))| batch(offset, id, marker)).collect();
        for (stable, cut, end, kept) in
            [(0..7, 0, 7, &[0, 3, 6][..]), (4..7, 0, 7, &[6]), (0..6, 0, 6, &[0, 3]), (0..7, 1, 6, &[0, 3])]
        {
            let mut fetched = log[stable.start as usize..].concat();
            fetched.truncate(fetched.len() - cut);
            let read = committed(&fetched.into(), stable, vec![(2, 1)]).unwrap();
            let records = kafka::client::fetched(&read.batches).unwrap().records;
            let offsets: Vec<_> = records.iter().map(|it| it.offset).collect();
            assert_eq!((read.offsets.end, &offsets[..]), (end, kept));
        }
    }
}
