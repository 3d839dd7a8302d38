//! The frames of a partition that is imported from Kafka.
//!
//! They span every offset. Those without a record get the frames that compaction would have left.

use std::ops::Range;

use bytes::Bytes;
use kafka::batch::Imported;
use peer::message::primary::ImportedFrame;
use storage::format::batch::{Batch, Flags, Header, Producer};
use types::{Codec, Encoding, Offset};

use super::{MalformedBatch, Records, Removed};

/// Each batch may follow a hole, and a wide hole takes several frames.
const FRAMES_MAX: usize = 4 * wire::import::BATCHES_MAX;
/// No producer has this epoch. It marks the frames whose append time is not that of `LogAppendTime`.
const IMPORTER: Producer = Producer { id: 0, epoch: u32::MAX, first_sequence: 0 };

/// Validated frames with consecutive offsets.
#[derive(Clone, Debug)]
pub struct ImportedFrames {
    pub frames: Vec<Records>,
    /// The writer adds up the frames' counts, which must not overflow.
    count: u32,
    end: Offset,
}

impl ImportedFrames {
    /// Decompresses every batch, so the time that this takes grows with them.
    pub fn new(Range { start, end }: Range<Offset>, mut batches: &[u8]) -> Result<Self, MalformedBatch> {
        let mut all = Self { frames: Vec::new(), count: 0, end: start };
        while !batches.is_empty() {
            for Imported { offsets, count, stored } in kafka::batch::import(&mut batches, start.0)? {
                all.fill_to(Offset(offsets.start))?;
                all.push(stored, count, (offsets.end - offsets.start) as u32)?;
            }
        }
        all.fill_to(end).map(|()| all)
    }

    fn fill_to(&mut self, next: Offset) -> Result<(), MalformedBatch> {
        while self.end < next {
            self.push(Removed::default().to_bytes(), 0, next.since(self.end).try_into().unwrap_or(u32::MAX))?;
        }
        if self.end == next { Ok(()) } else { Err(MalformedBatch) }
    }

    fn push(&mut self, records: Bytes, count: u32, span: u32) -> Result<(), MalformedBatch> {
        let import = Some(Box::new(ImportedFrame { base: self.end, span, is_hole: count == 0 }));
        let count = count.max(1);
        let crc = crc32fast::hash(&records);
        let encoding = Encoding::Kafka;
        self.end = self.end.checked_add(span.into()).filter(Offset::is_bounded).ok_or(MalformedBatch)?;
        self.count =
            self.count.checked_add(count).filter(|_| self.frames.len() < FRAMES_MAX).ok_or(MalformedBatch)?;
        self.frames.push(Records {
            records,
            encoding,
            count,
            crc,
            sequence: None,
            sample: None,
            transaction: None,
            import,
            user: types::UserTag::NONE,
            acks: types::Acks::All,
        });
        Ok(())
    }
}

/// Turns the header that a producer's batch would get into that of an imported one.
pub fn imported_header(header: Header, frame: ImportedFrame) -> Header {
    let flags = match header.flags {
        _ if frame.is_hole => Flags::CONTROL,
        flags if frame.span > header.record_count => flags.with(Flags::SPARSE),
        flags => flags,
    };
    Header { flags, record_count: frame.span, producer: IMPORTER, ..header }
}

/// Compaction may have changed `first_sequence`.
pub fn is_imported(batch: &Batch) -> bool {
    Producer { first_sequence: 0, ..batch.header.producer } == IMPORTER
}
