//! Compares a partition's records in both clusters: offsets, timestamps, keys, values and headers.
//!
//! Both clusters compact on their own. A record that only one of them has must be a tombstone, or have a successor.
//! Otherwise it is lost, or its tombstone expired uncopied and the target would bring a deleted key back.

use std::collections::{HashMap, VecDeque};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use client::{Client, Reason};
use kafka::source::{Digest, committed, digests};

use crate::fetch::{FETCH_BYTES_MAX, FETCH_BYTES_MIN, Reader, base_offset, fetch};
use crate::source::Log;
use crate::topic::{Partition, Topic};
use crate::{Comparison, Error, Result, Source, StopCause, cannot};

/// Takes up to 18 MB. More keys need further passes.
const KEYS_MAX: usize = if cfg!(test) { 2 } else { 400_000 };
/// Decoding pauses after the batch that reaches this count.
const DIGESTS_MAX: usize = 32 * 1024;
/// What [`Comparison::Tail`] covers.
const TAIL_BYTES: usize = 1024 * 1024;
/// A tail may start this many offsets earlier than it has to.
const TAIL_SLACK: u64 = 1024;

/// One partition in both clusters.
pub(crate) struct Pair<'a> {
    pub(crate) source: &'a Source,
    pub(crate) client: &'a Client,
    pub(crate) topic: &'a Topic,
    pub(crate) partition: &'a Partition,
}

impl Pair<'_> {
    /// Compares a complete copy, and returns the number of equal records. `advance` gets counts of finished offsets.
    pub(crate) async fn compare(&self, comparison: Comparison, advance: &dyn Fn(u64)) -> Result<u64> {
        let log = &self.partition.log;
        let from = match comparison {
            Comparison::Full => log.start,
            Comparison::Tail => self.tail_start(TAIL_BYTES).await?,
        };
        self.compare_offsets(from..log.last_stable, advance).await
    }

    /// Like [`Self::compare`], for these offsets. Both clusters may be written to meanwhile.
    pub(crate) async fn compare_offsets(&self, offsets: Range<u64>, advance: &dyn Fn(u64)) -> Result<u64> {
        let log = &self.partition.log;
        advance(offsets.start.saturating_sub(log.start));
        let mut pass = Pass::new(self.topic.is_compacted, 0);
        loop {
            Box::pin(self.read_both(&mut pass, offsets.clone(), FETCH_BYTES_MAX, advance)).await?;
            if !pass.unmatched.is_empty() {
                Box::pin(self.read_successors(&mut pass, offsets.end)).await?;
            }
            match pass.finish().map_err(|difference| mismatch(log, difference))? {
                Some(next) => pass = next,
                None => return Ok(pass.equal),
            }
        }
    }

    /// Reads what both clusters have now from the offset `from` on, because it may have replaced earlier records.
    async fn read_successors(&self, pass: &mut Pass, from: u64) -> Result<()> {
        let log = self.source.list_again(&self.partition.log).await?;
        let ends = self.topic.ends(self.client).await?;
        let copied = ends.get(self.partition.index() as usize).copied().unwrap_or(0);
        let end = copied.max(log.last_stable);
        let partition = Partition { log, copied: copied.into(), ..self.partition.clone() };
        pass.reads_successors = true;
        Pair { partition: &partition, ..*self }
            .read_both(pass, from..end, FETCH_BYTES_MAX, &drop::<u64>)
            .await
    }

    /// The first offset that both clusters retain.
    pub(crate) async fn common_start(&self) -> Result<u64> {
        let mut low = self.partition.log.start;
        let mut high = self.partition.copied.get();
        let mut candidate = low;
        while low < high {
            match self.read_target(candidate).await {
                Ok(_) => high = candidate,
                Err(error) if error.reason() == Some(Reason::PositionBeyondEnd) => low = candidate + 1,
                Err(error) => return Err(error),
            }
            candidate = low.midpoint(high);
        }
        Ok(low)
    }

    /// Stops the topic unless the last copied record equals the source's, if that still has one.
    pub(crate) async fn check_last_record(&self) -> Result<()> {
        let log = &self.partition.log;
        let end = self.partition.copied.get();
        if end > log.last_stable {
            return Err(Error::Unavailable(format!("{log} is not stable up to offset {end} in Kafka")));
        }
        let from = self.tail_start(1).await?;
        // The pass is not finished, because the successor of a compacted record may not be copied yet.
        let mut pass = Pass::new(self.topic.tombstone_retention.is_some(), 0);
        let result = Box::pin(self.read_both(&mut pass, from..end, FETCH_BYTES_MIN, &drop::<u64>)).await;
        match result {
            Err(Error::Mismatch(text)) => Err(Error::Stopped(StopCause::Diverged, text)),
            result => result,
        }
    }

    /// An offset from which the copy has `bytes` of batches, or else the first one that both clusters retain.
    async fn tail_start(&self, bytes: usize) -> Result<u64> {
        let start = self.partition.log.start;
        let mut high = self.partition.copied.get();
        let mut step = 1_u64;
        let mut low = loop {
            if high <= start {
                return Ok(high);
            }
            let candidate = high.saturating_sub(step).max(start);
            match self.has_bytes(candidate, bytes).await {
                Ok(true) => break candidate,
                Ok(false) => step = step.saturating_mul(2),
                // The copy starts later than the source.
                Err(error) if error.reason() == Some(Reason::PositionBeyondEnd) => return Ok(high),
                Err(error) => return Err(error),
            }
            high = candidate;
        };
        // The step that crosses a wide hole goes much too far.
        while high - low > TAIL_SLACK {
            let middle = low.midpoint(high);
            if self.has_bytes(middle, bytes).await? {
                low = middle;
            } else {
                high = middle;
            }
        }
        // A restored changelog refuses the offsets inside its jump.
        let (batches, _) = self.read_target(low).await?;
        Ok(base_offset(&batches).map_or(low, |first| first.max(low)))
    }

    async fn has_bytes(&self, mut offset: u64, bytes: usize) -> Result<bool> {
        let log = &self.partition.log;
        let end = self.partition.copied.get();
        let mut found = 0;
        while offset < end && found < bytes {
            let (batches, next) = self.read_target(offset).await?;
            let read = committed(&batches, offset..end, Vec::new()).map_err(|error| {
                Error::Mismatch(format!("cannot decode {log} from offset {offset}: {error}"))
            })?;
            found += read.batches.len();
            offset = next;
        }
        Ok(found >= bytes)
    }

    /// Returns batches, and the higher offset at which to read on.
    async fn read_target(&self, offset: u64) -> Result<(Bytes, u64)> {
        let log = &self.partition.log;
        let target = self.topic.at(self.client);
        let (batches, next) =
            target.read(self.partition.index(), offset).await.map_err(cannot("read", log))?;
        if next <= offset {
            return Err(cannot("read", log)(client::Error::Refused(Reason::Unavailable)));
        }
        Ok((batches, next))
    }

    async fn read_both(
        &self,
        pass: &mut Pass,
        offsets: Range<u64>,
        fetch_bytes: i32,
        advance: &dyn Fn(u64),
    ) -> Result<()> {
        let log = &self.partition.log;
        let Range { start, end } = offsets;
        let mut queue =
            VecDeque::from_iter(Reader::new(self.topic, self.partition, start).filter(|_| start < end));
        let mut offset = start;
        let mut read_source = async || -> Result<Chunk> {
            while !queue.is_empty() {
                let fetched = fetch(self.source, &mut queue, fetch_bytes).await.pop();
                let Some((_, read)) = fetched else { continue };
                let read = read?;
                if read.offsets.end >= end {
                    queue.clear();
                }
                return Ok(Some((read.offsets.start, read.batches)));
            }
            Ok(None)
        };
        let mut read_target = async || -> Result<Chunk> {
            if offset >= end.min(self.partition.copied.get()) {
                return Ok(None);
            }
            let (batches, next) = self.read_target(offset).await?;
            advance(next - offset);
            Ok(Some((std::mem::replace(&mut offset, next), batches)))
        };
        let mut theirs = Side { end, ..Side::default() };
        let mut ours = Side { end, ..Side::default() };
        loop {
            tokio::try_join!(theirs.fill(log, &mut read_source), ours.fill(log, &mut read_target))?;
            if theirs.records.is_empty() && ours.records.is_empty() {
                return Ok(());
            }
            pass.merge(&mut theirs.records, &mut ours.records)
                .map_err(|difference| mismatch(log, difference))?;
        }
    }
}

fn mismatch(log: &Log, (offset, problem): Difference) -> Error {
    Error::Mismatch(format!("the record at offset {offset} of {log} {problem}"))
}

/// The first offset that counts, and batches. `None` at the partition's end.
type Chunk = Option<(u64, Bytes)>;
/// An offset, and what is wrong with its record.
type Difference = (u64, &'static str);

#[derive(Default)]
struct Side {
    from: u64,
    /// Records from here on do not count.
    end: u64,
    batches: Bytes,
    records: VecDeque<Digest>,
}

impl Side {
    /// Leaves `records` empty only at the partition's end.
    async fn fill(&mut self, log: &Log, read: &mut impl AsyncFnMut() -> Result<Chunk>) -> Result<()> {
        while self.records.is_empty() {
            if self.batches.is_empty() {
                let Some(chunk) = read().await? else { break };
                (self.from, self.batches) = chunk;
            }
            let from = self.from;
            let side = std::mem::take(self);
            let decoded =
                tokio::task::spawn_blocking(|| side.decode()).await.expect("decoding does not panic");
            *self = decoded.map_err(|error| {
                Error::Mismatch(format!("cannot decode {log} from offset {from}: {error}"))
            })?;
        }
        Ok(())
    }

    fn decode(mut self) -> std::result::Result<Self, kafka::batch::Error> {
        let mut rest = &self.batches[..];
        while !rest.is_empty() && self.records.len() < DIGESTS_MAX {
            let end = self.end;
            if base_offset(rest) >= Some(end) {
                rest = &[];
            } else {
                self.records
                    .extend(digests(&mut rest, self.from)?.into_iter().filter(|record| record.offset < end));
            }
        }
        self.batches = self.batches.slice_ref(rest);
        Ok(self)
    }
}

/// One read of both sides.
struct Pass {
    is_compacted: bool,
    /// The key hashes that this pass tracks.
    keys: RangeInclusive<u64>,
    /// The offsets of the keys whose latest value so far is on only one side.
    unmatched: HashMap<u64, u64>,
    equal: u64,
    /// Set beyond the compared offsets, where a record only replaces the earlier ones of its key.
    reads_successors: bool,
}

impl Pass {
    fn new(is_compacted: bool, first_key: u64) -> Self {
        Self {
            is_compacted,
            keys: first_key..=u64::MAX,
            unmatched: HashMap::new(),
            equal: 0,
            reads_successors: false,
        }
    }

    /// Removes records until one side needs more. A side that is passed empty has ended.
    fn merge(
        &mut self,
        theirs: &mut VecDeque<Digest>,
        ours: &mut VecDeque<Digest>,
    ) -> std::result::Result<(), Difference> {
        loop {
            let fronts = theirs.front().into_iter().chain(ours.front());
            let Some(record) = fronts.min_by_key(|record| record.offset).copied() else { return Ok(()) };
            let original = pop_at(theirs, record.offset);
            let copy = pop_at(ours, record.offset);
            match (original, copy) {
                _ if self.reads_successors => {}
                _ if original == copy => self.equal += 1,
                (Some(_), Some(_)) => return Err((record.offset, "differs")),
                // Unlike Kafka's, the target's compaction keeps a record that has no key.
                (_, None) if !self.is_compacted || record.key.is_none() => {
                    return Err((record.offset, "is missing here"));
                }
                _ if !self.is_compacted => return Err((record.offset, "is not in Kafka")),
                _ => {}
            }
            if self.is_compacted {
                self.track(record, original == copy);
            }
            if original.is_some() && theirs.is_empty() || copy.is_some() && ours.is_empty() {
                return Ok(());
            }
        }
    }

    fn track(&mut self, record: Digest, is_in_both: bool) {
        let Some(key) = record.key.filter(|it| self.keys.contains(it)) else { return };
        if is_in_both || record.is_tombstone || self.reads_successors {
            self.unmatched.remove(&key);
        } else {
            self.unmatched.insert(key, record.offset);
        }
        while self.unmatched.len() > KEYS_MAX {
            self.keys = *self.keys.start()..=self.keys.start().midpoint(*self.keys.end());
            self.unmatched.retain(|key, _| self.keys.contains(key));
        }
    }

    /// Returns the pass for the keys that did not fit.
    fn finish(&self) -> std::result::Result<Option<Self>, Difference> {
        match self.unmatched.values().min() {
            Some(offset) => {
                Err((*offset, "is in only one cluster; its tombstone may have expired before it was copied"))
            }
            None => Ok(self.keys.end().checked_add(1).map(|next| Self::new(true, next))),
        }
    }
}

fn pop_at(records: &mut VecDeque<Digest>, offset: u64) -> Option<Digest> {
    if records.front()?.offset == offset { records.pop_front() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the key at its offset, in upper case for a tombstone. Returns the offset of a difference.
    fn difference(is_compacted: bool, theirs: &str, ours: &str) -> Option<u64> {
        let records = |text: &str| -> VecDeque<_> {
            let digest = |(offset, it): (u64, u8)| Digest {
                offset,
                key: Some(it.to_ascii_lowercase().into()),
                is_tombstone: it.is_ascii_uppercase(),
                content: 0,
            };
            (0..).zip(text.bytes()).filter(|it| it.1 != b'.').map(digest).collect()
        };
        let run = || -> std::result::Result<(), Difference> {
            let mut next = Some(Pass::new(is_compacted, 0));
            while let Some(mut pass) = next {
                let mut theirs = records(theirs);
                let mut ours = records(ours);
                while theirs.len() + ours.len() > 0 {
                    pass.merge(&mut theirs, &mut ours)?;
                }
                next = pass.finish()?;
            }
            Ok(())
        };
        run().err().map(|it| it.0)
    }

    #[test]
    fn only_compaction_explains_a_difference() {
        for (theirs, ours, plain, compacted) in [
            ("a.b", "a.b", None, None),
            ("abc", "a.c", Some(1), Some(1)),
            ("abc", "ab", Some(2), Some(2)),
            ("abc", "aBc", Some(1), Some(1)),
            ("a", "abB", Some(1), None),
            ("abB", "a", Some(1), None),
            ("ab.ab", ".baab", Some(0), None),
            ("a.", ".a", Some(0), Some(1)),
            ("....abcd", "abcdabcd", Some(0), None),
            ("....abc.", "abcdabc.", Some(0), Some(3)),
        ] {
            assert_eq!([false, true].map(|it| difference(it, theirs, ours)), [plain, compacted], "{ours}");
        }
    }
}
