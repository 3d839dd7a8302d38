//! Compares a partition's records in both clusters: offsets, timestamps, keys, values and headers.
//!
//! The source may have compacted records since they were copied. Such a record must be a tombstone, or have a
//! successor in the target. Otherwise its tombstone expired uncopied, and the target would bring a deleted key back.

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use client::Client;
use kafka::source::{Digest, digests};

use crate::fetch::{Reader, fetch};
use crate::source::Log;
use crate::topic::{Partition, Topic};
use crate::{Error, Result, Source, cannot};

/// Takes up to 18 MB. More keys need further passes.
const KEYS_MAX: usize = if cfg!(test) { 2 } else { 400_000 };
/// Decoding pauses after the batch that reaches this count.
const DIGESTS_MAX: usize = 32 * 1024;

/// Returns the number of equal records. `advance` receives counts of finished offsets.
pub(crate) async fn compare(
    source: &Source,
    client: &Client,
    (topic, partition): (&Topic, &Partition),
    advance: impl Fn(u64),
) -> Result<u64> {
    let log = &partition.log;
    let target = topic.at(client);
    let mut pass = Pass::new(topic.is_compacted, 0);
    loop {
        let mut queue = VecDeque::from_iter(Reader::new(topic, partition, log.start));
        let mut offset = log.start;
        let mut read_source = async || -> Result<Chunk> {
            while !queue.is_empty() {
                match fetch(source, &mut queue).await?.pop() {
                    Some((_, read)) if read.offsets.end > log.last_stable => {
                        return Err(Error::Active(format!("{log} is still written to in Kafka")));
                    }
                    Some((_, read)) => return Ok(Some((read.offsets.start, read.batches))),
                    None => {}
                }
            }
            Ok(None)
        };
        let mut read_target = async || -> Result<Chunk> {
            if offset >= log.last_stable {
                return Ok(None);
            }
            let (batches, next) =
                target.read(partition.index(), offset).await.map_err(cannot("read", log))?;
            if next <= offset {
                return Err(cannot("read", log)(client::Error::Refused(client::Reason::Unavailable)));
            }
            advance(next - offset);
            Ok(Some((std::mem::replace(&mut offset, next), batches)))
        };
        let mut theirs = Side::default();
        let mut ours = Side::default();
        let mismatch =
            |(offset, problem)| Error::Mismatch(format!("the record at offset {offset} of {log} {problem}"));
        loop {
            tokio::try_join!(theirs.fill(log, &mut read_source), ours.fill(log, &mut read_target))?;
            if theirs.records.is_empty() && ours.records.is_empty() {
                break;
            }
            pass.merge(&mut theirs.records, &mut ours.records).map_err(mismatch)?;
        }
        match pass.finish().map_err(mismatch)? {
            Some(next) => pass = next,
            None => return Ok(pass.equal),
        }
    }
}

/// The first offset that counts, and batches. `None` at the partition's end.
type Chunk = Option<(u64, Bytes)>;
/// An offset, and what is wrong with its record.
type Difference = (u64, &'static str);

#[derive(Default)]
struct Side {
    from: u64,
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
            self.records.extend(digests(&mut rest, self.from)?);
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
    /// The offsets of the keys whose latest value so far is only in the target.
    unmatched: HashMap<u64, u64>,
    equal: u64,
}

impl Pass {
    fn new(is_compacted: bool, first_key: u64) -> Self {
        Self { is_compacted, keys: first_key..=u64::MAX, unmatched: HashMap::new(), equal: 0 }
    }

    /// Removes records until one side needs more. A side that is passed empty has ended.
    fn merge(
        &mut self,
        theirs: &mut VecDeque<Digest>,
        ours: &mut VecDeque<Digest>,
    ) -> std::result::Result<(), Difference> {
        loop {
            let original = theirs.front().copied();
            let copy = ours.pop_front();
            let is_equal = original == copy;
            match (original, copy) {
                (Some(a), b) if b.is_none_or(|b| a.offset < b.offset) => {
                    return Err((a.offset, "is missing here"));
                }
                (Some(a), Some(b)) if a.offset == b.offset && !is_equal => return Err((a.offset, "differs")),
                (_, Some(b)) if self.is_compacted => self.track(b, is_equal),
                (_, Some(b)) if !is_equal => return Err((b.offset, "is not in Kafka")),
                _ => {}
            }
            if is_equal {
                theirs.pop_front();
                self.equal += 1;
            }
            if ours.is_empty() || is_equal && theirs.is_empty() {
                return Ok(());
            }
        }
    }

    fn track(&mut self, record: Digest, is_in_source: bool) {
        let Some(key) = record.key.filter(|it| self.keys.contains(it)) else { return };
        if is_in_source || record.is_tombstone {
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
                Err((*offset, "was deleted in Kafka, and its tombstone expired before it was copied"))
            }
            None => Ok(self.keys.end().checked_add(1).map(|next| Self::new(true, next))),
        }
    }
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
            ("....abcd", "abcdabcd", Some(0), None),
            ("....abc.", "abcdabc.", Some(0), Some(3)),
        ] {
            assert_eq!([false, true].map(|it| difference(it, theirs, ours)), [plain, compacted], "{ours}");
        }
    }
}
