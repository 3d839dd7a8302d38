//! Shrinks a Produce request that is too large to keep, while it arrives.
//!
//! A client that loses its connection sends the same request again. It stops only at an error for each partition,
//! and the partitions are spread over the whole request. So the trimmer keeps the batches that fit, and only the
//! header of each other one. What remains in the read buffer is a well-formed frame.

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
            room: batch_bytes_max,
            kept: LENGTH_BYTES,
            to_keep: 0,
            to_discard: 0,
            unparsed: length,
            discarded: 0,
            next: Part::Head,
            topics_left: 0,
            partitions_left: 0,
        })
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
        if self.to_keep + self.to_discard > 0 || self.next != Part::End {
            return Ok(None);
        }
        overwrite_length(&mut buffer[..LENGTH_BYTES], self.kept - LENGTH_BYTES, false);
        Ok(Some(self.discarded))
    }

    /// Decides what stays of the next part. Returns `false` if that needs more input.
    fn plan(&mut self, input: &mut [u8]) -> Result<bool, DecodeError> {
        let is_flexible = self.version >= FLEXIBLE_VERSION;
        let bytes_max = self.unparsed.min(PART_BYTES_MAX);
        let available = input.len().min(bytes_max);
        let mut walk = Walk::new(Reader(&input[..available]), self.version, is_flexible);
        walk.elements_left = TAGGED_FIELDS_MAX;
        let count = match self.parse(&mut walk) {
            Err(Malformed) if available < bytes_max => return Ok(false),
            result => result?,
        };
        self.to_keep = available - walk.reader.0.len();
        match self.next {
            Part::Head => self.topics_left = count,
            Part::Topic => self.partitions_left = count,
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

    /// Returns the number of topics, partitions or bytes that the part announces.
    fn parse(&self, walk: &mut Walk<'_>) -> Result<usize, DecodeError> {
        match self.next {
            Part::Head => {
                // The key, the version and the correlation id.
                walk.value(&Shape::Fixed(8))?;
                let client_id_bytes = walk.reader.i16().ok_or(Malformed)?;
                walk.value(&Shape::Fixed(client_id_bytes.max(0) as usize))?;
                walk.fields(&[])?;
                // The transactional id, then `acks` and the timeout.
                walk.value(&Shape::Text)?;
                walk.value(&Shape::Fixed(6))?;
            }
            Part::Topic if self.version >= TOPIC_ID_VERSION => walk.value(&Shape::Fixed(16))?,
            Part::Topic => walk.value(&Shape::Text)?,
            Part::Partition => walk.value(&Shape::Fixed(size_of::<i32>()))?,
            Part::PartitionTags | Part::TopicTags | Part::RequestTags | Part::End => {
                return walk.fields(&[]).map(|()| 0);
            }
        }
        walk.length(&Shape::Blob)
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
        ProduceRequest::default().with_topic_data(topics.iter().map(topic).collect())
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
    fn no_corruption_makes_it_keep_more_than_the_limit() {
        for version in [3, FLEXIBLE_VERSION] {
            let frame = client::request(version, 1, &request(&[&[70; 20]]));
            for at in 8..frame.len() {
                let mut buffer = BytesMut::from(&frame[..]);
                buffer[at] ^= 0x7f;
                let result = Trimmer::start(&mut buffer, LIMIT, 500).unwrap().advance(&mut buffer);
                assert!(result.is_err() || buffer.len() <= LIMIT, "byte {at} of version {version}");
                assert_ne!(result, Ok(None), "the whole frame has arrived");
            }
        }
    }
}
