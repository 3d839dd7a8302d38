//! Shrinks a Produce request that is too large to keep, while it arrives.
//!
//! A client that loses its connection sends the same request again. It stops only at an error for each partition,
//! and the partitions are spread over the whole request. So the trimmer keeps the batches that fit, and only the
//! header of each other one. What remains in the read buffer is a well-formed frame.
//!
//! With `acks=0` nothing is sent again. Such a request is cut in two before the first batch that does not fit, and the
//! rest follows in the buffer as a request of its own.

use std::ops::Range;

use bytes::{BufMut, BytesMut};

use crate::ApiKey;
use crate::DecodeError::{self, Malformed, TooManyElements};
use crate::batch::HEADER_BYTES;
use crate::bounds::{Shape, Walk};
use crate::reader::Reader;

const LENGTH_BYTES: usize = 4;
/// The longest part has two strings of 32 KiB.
const PART_BYTES_MAX: usize = 128 * 1024;
/// Clients send none. The limit keeps it cheap to parse an incomplete part again.
const TAGGED_FIELDS_MAX: usize = 16;
const FLEXIBLE_VERSION: i16 = 9;
const TOPIC_ID_VERSION: i16 = 13;

/// The progress through the first frame of a read buffer.
#[derive(Debug)]
pub struct Trimmer {
    version: i16,
    frame_bytes_max: usize,
    batch_bytes_max: usize,
    /// How many more bytes of batches may stay.
    room: usize,
    /// The size of the trimmed frame so far, with its length.
    kept: usize,
    /// Of the bytes that come next, these stay, and then those go.
    to_keep: usize,
    to_discard: usize,
    /// The bytes of the request after those.
    unparsed: usize,
    discarded: usize,
    next: Part,
    topics_left: usize,
    partitions_left: usize,
    /// Whether the request has `acks=0`.
    is_silent: bool,
    /// Whether the frame ends before the next partition.
    is_cut: bool,
    head: List,
    topic: List,
}

/// A kept part that ends with the length of a list.
#[derive(Clone, Debug, Default)]
struct List {
    start: usize,
    length_field: Range<usize>,
    length: usize,
}

/// Consecutive fields that are parsed once all of them have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Head,
    Topic,
    Partition,
    PartitionTags,
    TopicTags,
    RequestTags,
    End,
}

impl Trimmer {
    /// Returns `None` unless `buffer` starts with a Produce request of more than `frame_bytes_max`. Otherwise that
    /// limit becomes the frame's length, by which the caller reserves memory, until the real one is known.
    pub fn start(buffer: &mut [u8], frame_bytes_max: usize, batch_bytes_max: usize) -> Option<Self> {
        let mut reader = Reader(buffer);
        let length = usize::try_from(reader.i32()?).ok().filter(|length| *length > frame_bytes_max)?;
        if reader.i16()? != ApiKey::Produce as i16 {
            return None;
        }
        let version = reader.i16()?;
        overwrite_length(&mut buffer[..LENGTH_BYTES], frame_bytes_max, false);
        Some(Self {
            version,
            frame_bytes_max,
            batch_bytes_max,
            room: batch_bytes_max,
            kept: LENGTH_BYTES,
            to_keep: 0,
            to_discard: 0,
            unparsed: length,
            discarded: 0,
            next: Part::Head,
            topics_left: 0,
            partitions_left: 0,
            is_silent: false,
            is_cut: false,
            head: List::default(),
            topic: List::default(),
        })
    }

    /// Whether the rest of the request follows the complete frame.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Trims what has arrived. Once the frame is complete, returns how many of its bytes were discarded.
    pub fn advance(&mut self, buffer: &mut BytesMut) -> Result<Option<usize>, DecodeError> {
        let mut read = self.kept;
        loop {
            let kept = self.to_keep.min(buffer.len() - read);
            buffer.copy_within(read..read + kept, self.kept);
            self.kept += kept;
            self.to_keep -= kept;
            read += kept;
            let discarded = self.to_discard.min(buffer.len() - read);
            self.discarded += discarded;
            self.to_discard -= discarded;
            read += discarded;
            if self.to_keep + self.to_discard > 0
                || self.next == Part::End
                || !self.plan(&mut buffer[read..])?
            {
                break;
            }
        }
        let rest = buffer.len() - read;
        buffer.copy_within(read.., self.kept);
        buffer.truncate(self.kept + rest);
        if self.is_cut {
            self.cut(buffer);
        } else if self.to_keep + self.to_discard > 0 || self.next != Part::End {
            return Ok(None);
        }
        overwrite_length(&mut buffer[..LENGTH_BYTES], self.kept - LENGTH_BYTES, false);
        Ok(Some(self.discarded))
    }

    /// Ends the frame after what is kept, and gives the remaining partitions a copy of the head and of their topic.
    fn cut(&mut self, buffer: &mut BytesMut) {
        let is_flexible = self.version >= FLEXIBLE_VERSION;
        let mut start = Vec::new();
        // The current topic is in both frames.
        for (list, first_length, second_length) in [
            (&self.head, self.head.length - self.topics_left + 1, self.topics_left),
            (&self.topic, self.topic.length - self.partitions_left, self.partitions_left),
        ] {
            overwrite_length(&mut buffer[list.length_field.clone()], second_length, is_flexible);
            start.extend_from_slice(&buffer[list.start..list.length_field.end]);
            overwrite_length(&mut buffer[list.length_field.clone()], first_length, is_flexible);
        }
        let rest = buffer[self.kept..].to_vec();
        buffer.truncate(self.kept);
        if is_flexible {
            // Neither the topic nor the request has tagged fields.
            buffer.put_bytes(0, 2);
        }
        self.kept = buffer.len();
        buffer.put_u32((start.len() + self.unparsed) as u32);
        buffer.extend_from_slice(&start);
        buffer.extend_from_slice(&rest);
    }

    /// Decides what stays of the next part. Returns `false` if that needs more input, or if the frame ends here.
    fn plan(&mut self, input: &mut [u8]) -> Result<bool, DecodeError> {
        let is_flexible = self.version >= FLEXIBLE_VERSION;
        let bytes_max = self.unparsed.min(PART_BYTES_MAX);
        let available = input.len().min(bytes_max);
        let mut walk = Walk::new(Reader(&input[..available]), self.version, is_flexible);
        walk.elements_left = TAGGED_FIELDS_MAX;
        let (count, length_bytes) = match self.parse(&mut walk) {
            Err(Malformed) if available < bytes_max => return Ok(false),
            result => result?,
        };
        let part_bytes = available - walk.reader.0.len();
        let end = self.kept + part_bytes;
        let list = List { start: self.kept, length_field: end - length_bytes..end, length: count };
        // Only after a batch, so that the rest is always a shorter request.
        let may_cut = self.is_silent && self.next == Part::Partition && self.room < self.batch_bytes_max;
        if may_cut && count > self.room && count <= self.batch_bytes_max {
            self.is_cut = true;
            return Ok(false);
        }
        self.to_keep = part_bytes;
        match self.next {
            Part::Head => {
                self.topics_left = count;
                self.head = list;
            }
            Part::Topic => {
                self.partitions_left = count;
                self.topic = list;
            }
            Part::Partition if count <= self.room.max(HEADER_BYTES) => {
                self.room = self.room.saturating_sub(count);
                self.to_keep += count;
            }
            Part::Partition => {
                overwrite_length(&mut input[size_of::<i32>()..self.to_keep], HEADER_BYTES, is_flexible);
                self.to_keep += HEADER_BYTES;
                self.to_discard = count - HEADER_BYTES;
            }
            Part::PartitionTags => self.partitions_left -= 1,
            Part::TopicTags => self.topics_left -= 1,
            Part::RequestTags | Part::End => self.to_discard = self.unparsed - self.to_keep,
        }
        self.unparsed = self.unparsed.checked_sub(self.to_keep + self.to_discard).ok_or(Malformed)?;
        // The frame's length is counted too, which leaves room for what a cut adds.
        if self.kept + self.to_keep > self.frame_bytes_max {
            return Err(TooManyElements);
        }
        self.next = match self.next {
            Part::Head | Part::TopicTags if self.topics_left > 0 => Part::Topic,
            Part::Head | Part::TopicTags => Part::RequestTags,
            Part::Topic | Part::PartitionTags if self.partitions_left > 0 => Part::Partition,
            Part::Topic | Part::PartitionTags => Part::TopicTags,
            Part::Partition => Part::PartitionTags,
            Part::RequestTags | Part::End => Part::End,
        };
        Ok(true)
    }

    /// Returns the number of topics, partitions or bytes that the part announces, and the size of that last field.
    fn parse(&mut self, walk: &mut Walk<'_>) -> Result<(usize, usize), DecodeError> {
        match self.next {
            Part::Head => {
                // The key, the version and the correlation id.
                walk.value(&Shape::Fixed(8))?;
                let client_id_bytes = walk.reader.i16().ok_or(Malformed)?;
                walk.value(&Shape::Fixed(client_id_bytes.max(0) as usize))?;
                walk.fields(&[])?;
                // The transactional id, then `acks` and the timeout.
                walk.value(&Shape::Text)?;
                self.is_silent = walk.reader.i16().ok_or(Malformed)? == 0;
                walk.value(&Shape::Fixed(size_of::<i32>()))?;
            }
            Part::Topic if self.version >= TOPIC_ID_VERSION => walk.value(&Shape::Fixed(16))?,
            Part::Topic => walk.value(&Shape::Text)?,
            Part::Partition => walk.value(&Shape::Fixed(size_of::<i32>()))?,
            Part::PartitionTags | Part::TopicTags | Part::RequestTags | Part::End => {
                return walk.fields(&[]).map(|()| (0, 0));
            }
        }
        let unread = walk.reader.0.len();
        let length = walk.length(&Shape::Blob)?;
        Ok((length, unread - walk.reader.0.len()))
    }
}

/// A varint is padded, so that the field keeps its size.
fn overwrite_length(mut field: &mut [u8], length: usize, is_varint: bool) {
    if !is_varint {
        return field.put_u32(length as u32);
    }
    let mut rest = length + 1;
    while field.len() > 1 {
        field.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    field.put_u8(rest as u8);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Buf;

    use super::*;
    use crate::messages::ProduceRequest;
    use crate::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use crate::{APIS, Request, client};

    const LIMIT: usize = 1000;

    fn request(topics: &[&[usize]]) -> ProduceRequest {
        let partition =
            |len: &usize| PartitionProduceData::default().with_records(Some(vec![7; *len].into()));
        let topic = |lengths: &&[usize]| {
            TopicProduceData::default().with_partition_data(lengths.iter().map(partition).collect())
        };
        ProduceRequest::default().with_acks(-1).with_topic_data(topics.iter().map(topic).collect())
    }

    #[test]
    fn batches_that_fit_stay_in_every_version_however_the_bytes_arrive() {
        let api = APIS.iter().find(|api| api.key == ApiKey::Produce).unwrap();
        for version in api.min..=api.max {
            let frame = client::request(version, 1, &request(&[&[2000, 300], &[], &[300, 200, 5]]));
            let sent = [&frame[..], b"next"].concat();
            for chunk_bytes in [1, 97, sent.len()] {
                let mut buffer = BytesMut::from(&sent[..8]);
                let mut trimmer = Trimmer::start(&mut buffer, LIMIT, 500).unwrap();
                let mut discarded = None;
                for chunk in sent[8..].chunks(chunk_bytes) {
                    buffer.extend_from_slice(chunk);
                    discarded = trimmer.advance(&mut buffer).unwrap();
                    assert!(buffer.len() < LIMIT);
                }
                assert_eq!(discarded, Some(2300 - 2 * HEADER_BYTES));
                let length = buffer.get_u32() as usize;
                let decoded = crate::decode(buffer.split_to(length).freeze()).unwrap();
                let expected = request(&[&[HEADER_BYTES, 300], &[], &[HEADER_BYTES, 200, 5]]);
                assert_eq!(decoded.request, Request::Produce(expected), "version {version}");
                assert_eq!(&buffer[..], b"next");
            }
        }
    }

    #[test]
    fn request_without_acks_is_cut_before_the_batch_that_does_not_fit() {
        let api = APIS.iter().find(|api| api.key == ApiKey::Produce).unwrap();
        let silent = |topics: &[&[usize]]| request(topics).with_acks(0);
        for version in api.min..=api.max {
            let sent = client::request(version, 1, &silent(&[&[100], &[2000, 300, 400, 200], &[5]]));
            for chunk_bytes in [1, 97, sent.len()] {
                let mut buffer = BytesMut::from(&sent[..8]);
                let mut trimmer = Trimmer::start(&mut buffer, LIMIT, 500).unwrap();
                let mut is_complete = false;
                for chunk in sent[8..].chunks(chunk_bytes) {
                    buffer.extend_from_slice(chunk);
                    is_complete = is_complete || trimmer.advance(&mut buffer).unwrap().is_some();
                }
                assert!(trimmer.is_cut());
                for expected in [silent(&[&[100], &[HEADER_BYTES, 300]]), silent(&[&[400, 200], &[5]])] {
                    let length = buffer.get_u32() as usize;
                    let decoded = crate::decode(buffer.split_to(length).freeze()).unwrap();
                    assert_eq!(decoded.request, Request::Produce(expected), "version {version}");
                }
                assert!(buffer.is_empty());
            }
        }
    }

    #[test]
    fn no_corruption_makes_it_keep_more_than_the_limit() {
        for (version, acks) in [(3, -1), (FLEXIBLE_VERSION, -1), (3, 0), (FLEXIBLE_VERSION, 0)] {
            let frame = client::request(version, 1, &request(&[&[70; 20]]).with_acks(acks));
            for at in 8..frame.len() {
                let mut buffer = BytesMut::from(&frame[..]);
                buffer[at] ^= 0x7f;
                let result = Trimmer::start(&mut buffer, LIMIT, 500).unwrap().advance(&mut buffer);
                let kept = if acks == 0 { buffer.get_u32() as usize } else { buffer.len() };
                assert!(result.is_err() || kept <= LIMIT, "byte {at} of version {version}");
                assert_ne!(result, Ok(None), "the whole frame has arrived");
            }
        }
    }
}
