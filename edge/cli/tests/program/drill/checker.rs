//! Validates the records that a drill's readers receive.
//!
//! Each value holds its writer's name and a sequence number, and the rest derives from those, so a reader can
//! detect records that were never sent. A *serial* writer sends a batch only after the previous one is
//! acknowledged. Its records must therefore appear without gaps, even when a replica is corrupt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use client::{Page, Record};

/// Bytes of each record's value.
const VALUE_BYTES: usize = 256;

/// Random bytes to pad values with. Copying and comparing them is fast in a debug build too, where a reader
/// must outpace the writers many times over.
static PADDING: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut random = super::Random::new(0);
    (0..8192).flat_map(|_| random.next().to_be_bytes()).collect()
});

/// Generates the value of a writer's record.
pub(crate) fn value(writer: &str, number: u64) -> Vec<u8> {
    let number = number.to_be_bytes();
    [writer.as_bytes(), &number, padding(writer, number)].concat()
}

fn padding(writer: &str, number: [u8; 8]) -> &'static [u8] {
    let start = super::Random::new(u64::from_be_bytes(number)).below(PADDING.len() - VALUE_BYTES);
    &PADDING[start..][..VALUE_BYTES - writer.len() - number.len()]
}

/// Returns a record's writer and sequence number, or `None` if no writer could have produced it.
fn parse(record: &Record) -> Option<(&str, u64)> {
    let writer = std::str::from_utf8(record.key.as_deref()?).ok()?;
    let (number, rest) = record.value.strip_prefix(writer.as_bytes())?.split_first_chunk()?;
    (record.value.len() == VALUE_BYTES && rest == padding(writer, *number))
        .then_some((writer, u64::from_be_bytes(*number)))
}

/// Tracks which records one reader has received from each writer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadChecker {
    /// Per writer: the first missing sequence number, and the numbers received above it.
    writers: BTreeMap<String, (u64, BTreeSet<u64>)>,
    /// Records received, including duplicates.
    pub(crate) records: u64,
    pub(crate) duplicates: u64,
}

impl ReadChecker {
    /// Records a page, or returns the first violation in it.
    pub(crate) fn check_page(&mut self, page: &Page) -> Result<(), String> {
        let records = page.decode_records().map_err(|error| format!("a page does not decode: {error}"))?;
        for record in records {
            let Some((writer, number)) = parse(&record) else {
                return Err(format!("received a record that was never written: {record:?}"));
            };
            self.records += 1;
            let (below, above) = self.writers.entry(writer.to_owned()).or_default();
            if number == *below {
                *below += 1;
            } else if number < *below || !above.insert(number) {
                self.duplicates += 1;
            } else if is_serial(writer) {
                return Err(format!("{writer}: record {number} arrived before record {below}"));
            }
            while above.remove(below) {
                *below += 1;
            }
        }
        Ok(())
    }

    /// The writer's lowest sequence number that has not been received.
    pub(crate) fn first_missing(&self, writer: &str) -> u64 {
        self.writers.get(writer).map_or(0, |(below, _)| *below)
    }

    /// One more than the writer's highest sequence number that has been received.
    pub(crate) fn received_end(&self, writer: &str) -> u64 {
        self.writers.get(writer).map_or(0, |(below, above)| above.last().map_or(*below, |last| last + 1))
    }
}

/// Whether the named writer waits for each batch before sending the next.
pub(crate) fn is_serial(writer: &str) -> bool {
    writer.starts_with("serial")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(records: &[(&str, u64)]) -> Page {
        let mut bytes = bytes::BytesMut::new();
        for (writer, number) in records {
            let key = Some(writer.to_string().into());
            let value = value(writer, *number).into();
            Record { key, value, timestamp: 0, headers: Vec::new() }.encode(&mut bytes);
        }
        let count = u32::try_from(records.len()).unwrap();
        Page { count, records: vec![bytes.freeze()], ..Page::default() }
    }

    #[test]
    fn checker_detects_gaps_and_corrupt_records() {
        let mut checker = ReadChecker::default();
        checker
            .check_page(&page(&[("serial-0", 0), ("many-0", 3), ("serial-0", 1), ("serial-0", 0)]))
            .unwrap();
        assert_eq!((checker.records, checker.duplicates), (4, 1));
        assert_eq!(
            (
                checker.first_missing("serial-0"),
                checker.first_missing("many-0"),
                checker.first_missing("serial-1")
            ),
            (2, 0, 0)
        );
        assert_eq!(["serial-0", "many-0", "serial-1"].map(|writer| checker.received_end(writer)), [2, 4, 0]);
        assert!(checker.clone().check_page(&page(&[("serial-0", 3)])).is_err());
        let mut corrupt = page(&[("serial-0", 2)]);
        let mut bytes = corrupt.records[0].to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        corrupt.records = vec![bytes.into()];
        assert!(checker.check_page(&corrupt).is_err());
        checker.check_page(&page(&[("many-0", 0), ("many-0", 2), ("many-0", 1)])).unwrap();
        assert_eq!(checker.first_missing("many-0"), 4);
    }
}
