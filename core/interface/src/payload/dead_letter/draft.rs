//! A batch of dead letters while it is built. It takes the dead offsets in ascending order, until it is full.

use kafka::batch::{Builder, Record};
use metadata::vnode::DeadCause;
use types::dead_letter;

use super::limits::{Size, into_batch};
use super::{Built, DeadLetterBatch, DeadRecords, Death, Holes, Incomplete, Omission};
use crate::payload::{KafkaBatch, MalformedBatch};

pub(super) struct Draft<'a> {
    dead: &'a DeadRecords,
    builder: Builder,
    count: i64,
    native_bytes: usize,
    /// Replaces `builder` if the first letter is too large to share a batch.
    single: Option<KafkaBatch>,
    /// The offsets below this one have their letters, or need none.
    next: u64,
    overflow: Option<Overflow>,
    incomplete: Option<Incomplete>,
}

/// Where a full batch ends.
#[derive(Clone, Copy)]
struct Overflow {
    offset: u64,
    /// The room that would take the letter of `offset` too.
    bytes: usize,
}

/// What a letter lacks of its record.
#[derive(Clone, Copy)]
struct Omitted {
    parts: &'static str,
    cause: Omission,
}

impl<'a> Draft<'a> {
    pub(super) fn new(dead: &'a DeadRecords) -> Self {
        let builder = Builder::new(0, 0);
        Self {
            dead,
            builder,
            count: 0,
            native_bytes: 0,
            single: None,
            next: 0,
            overflow: None,
            incomplete: None,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.overflow.is_some()
    }

    /// Moves past an offset that needs no letter. The dead offsets that this skips have no record.
    pub(super) fn pass(&mut self, offset: u64) {
        self.add_holes(offset);
        self.next = offset + 1;
    }

    fn add_holes(&mut self, end: u64) {
        let dead = self.dead;
        for death in dead.deaths_in(self.next..end) {
            if self.is_full() {
                return;
            }
            match (dead.holes, death.cause) {
                (Holes::GoneOrAborted, DeadCause::DeliveryLimit) => {}
                (Holes::Gone | Holes::GoneOrAborted, _) => {
                    self.add_without_record(death, Omission::RecordGone)
                }
            }
        }
    }

    pub(super) fn add(&mut self, death: Death, record: Record<'_>) -> Result<(), MalformedBatch> {
        self.pass(death.offset);
        if self.is_full() {
            return Ok(());
        }
        let dead = self.dead;
        let mut buffer = Vec::new();
        let contents = if dead.copies_record { record } else { Record::new(0, None, None) };
        let whole = letter(dead, death, contents, None, &mut buffer);
        let size = Size::of_only(&whole);
        if !dead.copies_record || dead.limits.allows(size) {
            self.push(death, &whole, None);
        } else if self.count > 0 || size.largest() > dead.room_bytes {
            self.overflow = Some(Overflow { offset: death.offset, bytes: size.largest() });
        } else {
            drop(buffer);
            self.add_oversized(death, record)?;
        }
        Ok(())
    }

    /// Makes a batch of the first letter alone. The value is the last part that it gives up.
    fn add_oversized(&mut self, death: Death, record: Record<'_>) -> Result<(), MalformedBatch> {
        let dead = self.dead;
        let without = |parts| Some(Omitted { parts, cause: Omission::TooLarge });
        let stand_in = stand_in_key(dead, death);
        let mut choices = vec![(record, None)];
        if record.headers().next().is_some() {
            choices.push((Record::new(0, record.key, record.value), without("headers")));
        }
        if record.key.is_some() && record.value.is_some() {
            choices.push((Record::new(0, stand_in.as_deref(), record.value), without("key,headers")));
        }
        let mut buffer = Vec::new();
        for (contents, omitted) in choices {
            self.single = dead.limits.batch_of_only(&letter(dead, death, contents, omitted, &mut buffer))?;
            if self.single.is_some() {
                self.count_omitted(death, omitted);
                self.overflow = Some(Overflow { offset: death.offset + 1, bytes: 0 });
                return Ok(());
            }
        }
        self.add_without_record(death, Omission::TooLarge);
        Ok(())
    }

    fn add_without_record(&mut self, death: Death, cause: Omission) {
        let dead = self.dead;
        let omitted = dead.copies_record.then_some(Omitted { parts: dead_letter::ALL_OMITTED, cause });
        let key = stand_in_key(dead, death);
        // With a key and a null value, it would be a tombstone, which compaction removes.
        let value = key.is_some().then_some(b"".as_slice());
        let mut buffer = Vec::new();
        let letter = letter(dead, death, Record::new(0, key.as_deref(), value), omitted, &mut buffer);
        self.push(death, &letter, omitted);
    }

    /// If not even our headers are allowed, they still make a batch, which the target may refuse.
    fn push(&mut self, death: Death, letter: &Record<'_>, omitted: Option<Omitted>) {
        let size = Size {
            kafka: self.builder.len() + letter.wire_len(self.count),
            native: self.native_bytes + letter.marked_native_len(),
        };
        if size.largest() > self.dead.room_bytes || (self.count > 0 && !self.dead.limits.allows(size)) {
            self.overflow = Some(Overflow { offset: death.offset, bytes: size.largest() });
            return;
        }
        self.builder.push(self.count, letter);
        self.count += 1;
        self.native_bytes = size.native;
        self.count_omitted(death, omitted);
    }

    fn count_omitted(&mut self, death: Death, omitted: Option<Omitted>) {
        if let Some(Omitted { cause, .. }) = omitted {
            self.incomplete.get_or_insert(Incomplete { offset: death.offset, cause, count: 0 }).count += 1;
        }
    }

    pub(super) fn finish(mut self) -> Result<Built, MalformedBatch> {
        self.add_holes(u64::MAX);
        let batch = match self.single {
            Some(batch) => batch,
            None if self.count > 0 => into_batch(self.builder)?,
            None => {
                return Ok(self.overflow.map_or(Built::Nothing, |overflow| Built::NeedsRoom(overflow.bytes)));
            }
        };
        let letters = DeadLetterBatch { batch, incomplete: self.incomplete };
        Ok(Built::Letters { letters, rest: self.overflow.map(|overflow| overflow.offset) })
    }
}

/// A compacted target refuses a letter without a key, so one that lacks its record's gets the record's address.
fn stand_in_key(dead: &DeadRecords, death: Death) -> Option<Vec<u8>> {
    let address =
        || dead_letter::stand_in_key(dead.topic.as_str(), dead.partition, death.offset).into_bytes();
    dead.limits.is_compacted.then(address)
}

/// Gives `contents` the current time and our headers, which it writes to `buffer`.
fn letter<'a>(
    dead: &DeadRecords,
    death: Death,
    mut contents: Record<'a>,
    omitted: Option<Omitted>,
    buffer: &'a mut Vec<u8>,
) -> Record<'a> {
    let partition = dead.partition.to_string();
    let offset = death.offset.to_string();
    let deliveries = death.deliveries.to_string();
    let topic_id = dead.topic_id.map(|id| id.to_string());
    let message = match death.cause {
        DeadCause::Rejected => "Offset rejected by client.",
        DeadCause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        DeadCause::MalformedTime => {
            "The delivery time header is not a decimal number of milliseconds since 1970."
        }
        DeadCause::TimeTooLate => "The delivery time is later than the topic keeps the record.",
    };
    let mut headers = vec![
        (dead_letter::TOPIC_HEADER, dead.topic.as_str().as_bytes()),
        (dead_letter::PARTITION_HEADER, partition.as_bytes()),
        (dead_letter::OFFSET_HEADER, offset.as_bytes()),
        (dead_letter::GROUP_HEADER, dead.group.as_bytes()),
        (dead_letter::DELIVERIES_HEADER, deliveries.as_bytes()),
        (dead_letter::MESSAGE_HEADER, message.as_bytes()),
    ];
    if let Some(id) = &topic_id {
        headers.push((dead_letter::TOPIC_ID_HEADER, id.as_bytes()));
        if death.is_undecided {
            headers.push((dead_letter::UNDECIDED_HEADER, b"true".as_slice()));
        }
    }
    if let Some(Omitted { parts, cause }) = omitted {
        headers.push((dead_letter::CAUSE_HEADER, cause.name().as_bytes()));
        headers.push((dead_letter::OMITTED_HEADER, parts.as_bytes()));
    } else if dead.copies_record && is_blank(&contents) {
        headers.push((dead_letter::COPIED_HEADER, b"true".as_slice()));
    }
    contents.timestamp = dead.now.0.cast_signed();
    contents.with_headers(&headers, buffer)
}

fn is_blank(record: &Record<'_>) -> bool {
    record.key.is_none() && record.value.is_none() && record.headers().next().is_none()
}
