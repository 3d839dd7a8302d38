//! What Kafka's verifiable clients print, and the checks of a topic's whole history.

use std::collections::BTreeMap;

use serde::Deserialize;

/// One line of a client's output. Timestamps are in milliseconds, and all come from this machine's clock.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "name", rename_all = "snake_case")]
pub(super) enum Event {
    ProducerSendSuccess(Record),
    ProducerSendError {
        message: Option<String>,
    },
    RecordData(Record),
    PartitionsAssigned {
        timestamp: u64,
        partitions: Vec<Position>,
    },
    OffsetsCommitted {
        timestamp: u64,
        success: bool,
        offsets: Vec<Position>,
    },
    #[serde(other)]
    Other,
}

/// The producer numbers its records in `value`, in the order in which it sends them.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct Record {
    pub(super) partition: usize,
    pub(super) offset: usize,
    pub(super) key: String,
    pub(super) value: String,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Position {
    pub(super) partition: usize,
    /// Absent in an assignment.
    #[serde(default)]
    pub(super) offset: usize,
}

/// The acknowledged records of each partition, indexed by offset.
pub(super) type Log<'a> = BTreeMap<usize, Vec<&'a Record>>;

/// Checks that every send succeeded, and that each partition gave them consecutive offsets in order.
pub(super) fn acknowledged(producer: &[Event]) -> Result<Log<'_>, String> {
    let mut records = Vec::new();
    for event in producer {
        match event {
            Event::ProducerSendSuccess(record) => records.push(record),
            // The tool's last send can race with its own shutdown, and then never leaves the process.
            Event::ProducerSendError { message: Some(message) }
                if message.contains("producer has been closed")
                    || message.contains("Producer closed while") => {}
            Event::ProducerSendError { message } => return Err(format!("a send failed: {message:?}")),
            _ => {}
        }
    }
    records.sort_by_cached_key(|record| record.value.parse::<u64>().unwrap());
    let mut log = Log::new();
    for record in records {
        let partition = log.entry(record.partition).or_default();
        if record.offset != partition.len() {
            return Err(format!("{record:?} was acknowledged after {:?}", partition.last()));
        }
        partition.push(record);
    }
    Ok(log)
}

/// Checks that the members of a group together read exactly `log`. A member may only change its position when
/// it is assigned the partition, and never to below an acknowledged commit. Counts the redeliveries.
pub(super) fn check_group(log: &Log<'_>, members: &[&[Event]]) -> Result<usize, String> {
    let mut reads: BTreeMap<(usize, usize), usize> = BTreeMap::new();
    for events in members {
        let mut allowed = BTreeMap::new();
        for event in *events {
            match event {
                Event::PartitionsAssigned { timestamp, partitions } => {
                    for &Position { partition, .. } in partitions {
                        allowed
                            .insert(partition, committed_before(members, partition, *timestamp)..usize::MAX);
                    }
                }
                Event::RecordData(record @ Record { partition, offset, .. }) => {
                    let acked = log.get(partition).and_then(|records| records.get(*offset));
                    if acked != Some(&record) {
                        return Err(format!("read {record:?} where {acked:?} was acknowledged"));
                    }
                    let expected = allowed.insert(*partition, offset + 1..offset + 2).unwrap_or_default();
                    if !expected.contains(offset) {
                        return Err(format!("read {record:?}, expected offset {}", expected.start));
                    }
                    *reads.entry((*partition, *offset)).or_default() += 1;
                }
                _ => {}
            }
        }
    }
    match log.values().flatten().find(|record| !reads.contains_key(&(record.partition, record.offset))) {
        Some(record) => Err(format!("{record:?} was never read")),
        None => Ok(reads.values().sum::<usize>() - reads.len()),
    }
}

fn committed_before(members: &[&[Event]], partition: usize, time: u64) -> usize {
    let commits = members.iter().copied().flatten().flat_map(|event| match event {
        Event::OffsetsCommitted { timestamp, success: true, offsets } if *timestamp < time => &offsets[..],
        _ => &[],
    });
    commits.filter(|commit| commit.partition == partition).map(|commit| commit.offset).max().unwrap_or(0)
}

#[test]
fn every_kind_of_violation_is_detected() {
    let record =
        |offset, value: u8| Record { partition: 0, offset, key: "k".into(), value: value.to_string() };
    let acks = |offsets: [usize; 2]| [0, 1].map(|n| Event::ProducerSendSuccess(record(offsets[n], n as u8)));
    for offsets in [[0, 0], [1, 0], [0, 2]] {
        acknowledged(&acks(offsets)).unwrap_err();
    }
    acknowledged(&[Event::ProducerSendError { message: None }]).unwrap_err();

    let acks = acks([0, 1]);
    let check = |members: &[&[Event]]| check_group(&acknowledged(&acks).unwrap(), members);
    let at = |offset| vec![Position { partition: 0, offset }];
    let member = |reads: &[(usize, u8)]| -> Vec<Event> {
        let reads = reads.iter().map(|&(offset, value)| Event::RecordData(record(offset, value)));
        [Event::PartitionsAssigned { timestamp: 2, partitions: at(0) }].into_iter().chain(reads).collect()
    };
    let complete = member(&[(0, 0), (1, 1)]);
    assert_eq!(check(&[&complete, &member(&[(1, 1)])]), Ok(1));
    for reads in [&[(1, 1)][..], &[(0, 0), (1, 0)], &[(1, 1), (0, 0)], &[(0, 0), (1, 1), (2, 1)]] {
        check(&[&member(reads)]).unwrap_err();
    }
    let commit = Event::OffsetsCommitted { timestamp: 1, success: true, offsets: at(1) };
    check(&[&complete, &[commit]]).unwrap_err();
}
