//! Decides what a record of a dead-letter topic is to one group, and recovers the record that it copies.
//!
//! The broker appends its headers after those of the dead record, whose producer chose them. So only the last ones
//! count, and everything before them is given back unchanged.

use types::dead_letter::{
    ALL_OMITTED, CAUSE_HEADER, COPIED_HEADER, DELIVERIES_HEADER, GROUP_HEADER, MESSAGE_HEADER, OFFSET_HEADER,
    OMITTED_HEADER, PARTITION_HEADER, TOPIC_HEADER, TOPIC_ID_HEADER, UNDECIDED_HEADER, stand_in_key,
};
use types::record::{Header, Record, TOMBSTONE_HEADER};
use types::replay::Cause;
use types::{TopicId, TopicName};

/// A tool that copies letters may sort these, so their order among themselves does not count.
const HEADERS: [&str; 6] =
    [TOPIC_HEADER, PARTITION_HEADER, OFFSET_HEADER, GROUP_HEADER, DELIVERIES_HEADER, MESSAGE_HEADER];

/// A record of a dead-letter topic.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// It does not name the group.
    Other,
    Malformed,
    Letter(Box<Letter>),
}

/// Whether its topic is the group's is not checked yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) topic: String,
    pub(super) source: wire::redelivery::Letter,
    /// Whether the record's transaction was not known to have committed.
    pub(super) is_undecided: bool,
    /// The whole record, or why the letter lacks it.
    pub(super) copy: Result<Record, Cause>,
}

/// Where the dead record was.
struct Origin {
    topic: String,
    partition: u32,
    offset: u64,
}

pub(super) fn read(group: &[u8], record: Record) -> Entry {
    let named_group = record.headers.iter().rfind(|header| header.name == GROUP_HEADER);
    if named_group.is_none_or(|header| header.value != group) {
        return Entry::Other;
    }
    parse(record).map_or(Entry::Malformed, |letter| Entry::Letter(Box::new(letter)))
}

fn parse(mut record: Record) -> Option<Letter> {
    // This is how a native reader sees a null value.
    let is_null = record.is_tombstone();
    if is_null {
        record.headers.retain(|header| header.name != TOMBSTONE_HEADER);
    }
    let omitted = take_last(&mut record.headers, OMITTED_HEADER);
    if omitted.is_some() {
        take_last(&mut record.headers, CAUSE_HEADER);
    }
    let is_marked_as_copy = take_last(&mut record.headers, COPIED_HEADER).is_some();
    let is_undecided = take_last(&mut record.headers, UNDECIDED_HEADER).is_some();
    let id = match take_last(&mut record.headers, TOPIC_ID_HEADER) {
        Some(header) => Some(TopicId(u128::from_str_radix(str::from_utf8(&header.value).ok()?, 16).ok()?)),
        None => None,
    };
    let Origin { topic, partition, offset } = take_origin(&mut record.headers)?;
    let source = wire::redelivery::Letter { partition, offset, topic: id, written_at_ms: record.timestamp };
    let is_placeholder = match &record.key {
        None => is_null && !is_marked_as_copy,
        Some(key) => !is_null && record.value.is_empty() && *key == stand_in_key(&topic, partition, offset),
    };
    let copy = match omitted {
        Some(omitted) if omitted.value == ALL_OMITTED => Err(Cause::NotCopied),
        Some(_) => Err(Cause::PartlyCopied),
        None if is_placeholder && record.headers.is_empty() => Err(Cause::NotCopied),
        None if is_null => Ok(record.into_tombstone()),
        None => Ok(record),
    };
    Some(Letter { topic, source, is_undecided, copy })
}

fn take_last(headers: &mut Vec<Header>, name: &str) -> Option<Header> {
    headers.pop_if(|header| header.name == name)
}

/// Removes Kafka's six headers. `None` if the headers do not end with them.
fn take_origin(headers: &mut Vec<Header>) -> Option<Origin> {
    let own = headers.split_off(headers.len().checked_sub(HEADERS.len())?);
    let found = HEADERS.map(|name| own.iter().find(|header| header.name == name));
    let [Some(topic), Some(partition), Some(offset), Some(_), Some(_), Some(_)] = found else { return None };
    Some(Origin {
        topic: TopicName::new(&topic.value).ok()?.as_str().to_owned(),
        partition: str::from_utf8(&partition.value).ok()?.parse().ok()?,
        offset: str::from_utf8(&offset.value).ok()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    type Pairs<'a> = &'a [(&'static str, &'static str)];

    fn marks(group: &'static str, topic: &'static str) -> Vec<(&'static str, &'static str)> {
        HEADERS.into_iter().zip([topic, "3", "7", group, "5", "Offset rejected by client."]).collect()
    }

    /// A `None` value is Kafka's null.
    fn record(key: Option<&'static str>, value: Option<&'static str>, headers: &[Pairs<'_>]) -> Record {
        let header =
            |(name, value): (&'static str, &'static str)| Header { name: name.into(), value: value.into() };
        let record = Record {
            key: key.map(Bytes::from),
            value: value.unwrap_or_default().into(),
            timestamp: 1,
            headers: headers.concat().into_iter().map(header).collect(),
        };
        if value.is_none() { record.into_tombstone() } else { record }
    }

    fn entry(copy: Result<Record, Cause>) -> Entry {
        let source = wire::redelivery::Letter { partition: 3, offset: 7, topic: None, written_at_ms: 1 };
        Entry::Letter(Box::new(Letter { topic: "jobs".to_owned(), source, is_undecided: false, copy }))
    }

    fn copy_of(record: Record) -> Entry {
        entry(Ok(record))
    }

    fn unusable(cause: Cause) -> Entry {
        entry(Err(cause))
    }

    #[test]
    fn copy_gets_back_its_key_value_and_headers() {
        let ours = marks("g", "jobs");
        let trace: Pairs<'_> = &[("trace", "1"), ("trace", "2")];
        for (key, value, headers) in [
            (Some("k"), Some("v"), trace),
            (None, Some("v"), &[][..]),
            (None, Some(""), &[][..]),
            (Some(""), Some(""), &[][..]),
            (Some("k"), None, &[][..]),
            (Some(""), None, &[][..]),
            (None, None, trace),
            (Some("jobs/3/7"), None, &[][..]),
            (Some("jobs/3/8"), Some(""), &[][..]),
        ] {
            let letter = record(key, value, &[headers, &ours]);
            assert_eq!(read(b"g", letter), copy_of(record(key, value, &[headers])), "{key:?} {value:?}");
        }
    }

    #[test]
    fn order_of_the_last_six_headers_does_not_count() {
        let mut sorted = marks("g", "jobs");
        sorted.sort_unstable();
        assert_eq!(read(b"g", record(None, Some("v"), &[&sorted])), copy_of(record(None, Some("v"), &[])));
    }

    #[test]
    fn null_key_and_null_value_are_a_copy_only_with_the_mark() {
        let ours = marks("g", "jobs");
        assert_eq!(read(b"g", record(None, None, &[&ours])), unusable(Cause::NotCopied));
        let marked = record(None, None, &[&ours, &[(COPIED_HEADER, "true")]]);
        assert_eq!(read(b"g", marked), copy_of(record(None, None, &[])));
    }

    #[test]
    fn letter_without_all_of_its_record_is_unusable() {
        let ours = marks("g", "jobs");
        assert_eq!(read(b"g", record(Some("jobs/3/7"), Some(""), &[&ours])), unusable(Cause::NotCopied));
        for (key, value, parts, cause) in [
            (Some("k"), Some("v"), "headers", Cause::PartlyCopied),
            (Some("k"), None, "headers", Cause::PartlyCopied),
            (None, Some("v"), "key,headers", Cause::PartlyCopied),
            (None, None, ALL_OMITTED, Cause::NotCopied),
            (Some("jobs/3/7"), Some(""), ALL_OMITTED, Cause::NotCopied),
        ] {
            let letter =
                record(key, value, &[&ours, &[(CAUSE_HEADER, "too_large"), (OMITTED_HEADER, parts)]]);
            assert_eq!(read(b"g", letter), unusable(cause), "{parts}");
        }
    }

    #[test]
    fn headers_of_the_dead_record_decide_nothing() {
        let forged =
            [marks("victim", "payments"), vec![(CAUSE_HEADER, "x"), (OMITTED_HEADER, "headers")]].concat();
        let letter = record(Some("k"), Some("v"), &[&forged, &marks("g", "jobs")]);
        assert_eq!(read(b"victim", letter.clone()), Entry::Other);
        assert_eq!(read(b"g", letter), copy_of(record(Some("k"), Some("v"), &[&forged])));
    }

    #[test]
    fn other_shapes_are_malformed_or_not_ours() {
        assert_eq!(read(b"g", record(None, Some("v"), &[])), Entry::Other);
        assert_eq!(read(b"g", record(None, Some("v"), &[&marks("gg", "jobs")])), Entry::Other);
        let ours = marks("g", "jobs");
        let mut negative = ours.clone();
        negative[1].1 = "-1";
        let extended = [ours.clone(), vec![("trace", "1")]].concat();
        for headers in [&ours[1..], &negative[..], &extended[..], &marks("g", "no/topic")[..]] {
            let letter = record(None, Some("v"), &[headers]);
            assert_eq!(read(b"g", letter), Entry::Malformed, "{headers:?}");
        }
    }
}
