//! Builds the records of one produce request directly in wire encoding.

use bytes::{BufMut, BytesMut};
use types::codec::Writer;
use types::record::Record;
use wire::Str;
use wire::request::Produce;

/// Encoded records for one produce request, in insertion order.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    bytes: BytesMut,
    count: u32,
    /// The partition of each record. Empty if their keys choose.
    partitions: Vec<u32>,
}

impl Batch {
    /// Creates an empty batch with capacity for `bytes` bytes of encoded records.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: BytesMut::with_capacity(bytes), ..Self::default() }
    }

    /// Encodes `record` at the end of the batch.
    pub fn push(&mut self, record: &Record) {
        record.encode(&mut self.bytes);
        self.count += 1;
    }

    /// Like [`push`](Self::push), but the record goes to this partition of a fixed topic, whatever its key is.
    /// A producer that has a partition of its own overrides it.
    ///
    /// # Panics
    ///
    /// All records of a batch must have a partition, or none. Otherwise this call panics, or sending the batch does.
    pub fn push_to(&mut self, partition: u32, record: &Record) {
        self.push(record);
        self.partitions.push(partition);
        assert!(self.has_partitions());
    }

    /// Whether the records were added with [`push_to`](Self::push_to).
    #[must_use]
    pub fn has_partitions(&self) -> bool {
        !self.partitions().is_empty()
    }

    pub(crate) fn partitions(&self) -> &[u32] {
        let is_uniform = [0, self.count as usize].contains(&self.partitions.len());
        assert!(is_uniform, "all records of a batch have a partition, or none");
        &self.partitions
    }

    /// Adds a record without headers from borrowed slices, copying the key and value only once.
    pub fn push_parts(&mut self, key: Option<&[u8]>, value: &[u8], timestamp: u64) {
        self.bytes.put_opt_blob(key);
        self.bytes.put_blob(value);
        self.bytes.put_u64(timestamp);
        self.bytes.put_count(0);
        self.count += 1;
    }

    /// The encoded records, concatenated.
    pub(crate) fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    /// Adds one record that is already encoded.
    pub(crate) fn push_encoded(&mut self, record: &[u8]) {
        self.bytes.extend_from_slice(record);
        self.count += 1;
    }

    /// Adds the records of `other`.
    pub(crate) fn append(&mut self, other: Self) {
        self.bytes.unsplit(other.bytes);
        self.count += other.count;
    }

    /// Returns the number of records.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns `true` if the batch has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the encoded size of the records in bytes, before compression.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Converts the batch into a produce request for `topic`.
    #[must_use]
    pub fn into_produce(self, topic: Str) -> Produce {
        Produce { topic, records: self.bytes.freeze(), count: self.count }
    }
}

impl<'a> FromIterator<&'a Record> for Batch {
    fn from_iter<I: IntoIterator<Item = &'a Record>>(records: I) -> Self {
        let mut batch = Self::default();
        records.into_iter().for_each(|record| batch.push(record));
        batch
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn push_parts_and_push_encode_identically() {
        let record = Record {
            key: Some(Bytes::from_static(b"k")),
            value: Bytes::from_static(b"value"),
            timestamp: 7,
            headers: Vec::new(),
        };
        let mut parts = Batch::default();
        parts.push_parts(record.key.as_deref(), &record.value, record.timestamp);
        let records: Batch = [&record].into_iter().collect();
        assert_eq!(parts.into_produce(None), records.into_produce(None));
    }
}
