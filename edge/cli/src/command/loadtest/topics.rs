//! The topics of a run: their names, their ranges, and what is in them beforehand.

use bytes::BytesMut;
use client::{Batch, Client, Error, RangeState, Reason, Record};
use types::codec::Reader;

use super::mark::{Mark, Marks};
use super::{Args, Run};
use crate::input::batcher::now;

/// Records in one request that fills a topic in advance.
const FILL_RECORDS: u32 = 1000;
/// What the records that are written in advance name as their connection. They take the topics in turn, one by one.
pub(super) const IN_ADVANCE: u32 = u32::MAX;

/// The names: the one that was given, or as many as were asked for that begin with it.
pub(super) fn names(args: &Args) -> Vec<String> {
    let first = args.topic.clone().unwrap_or_else(|| format!("loadtest_{}", now()));
    match args.topics {
        1 => vec![first],
        count => (0..count).map(|n| format!("{first}-{n}")).collect(),
    }
}

/// Makes those that do not exist, and splits their ranges until each has enough.
pub(super) async fn make(args: &Args, client: &Client, topics: &[String]) -> Result<(), Error> {
    for topic in topics {
        match client.create_topic(topic, 0).await {
            // Whether it can be used shows soon enough.
            Ok(()) | Err(Error::Refused(Reason::AlreadyExists | Reason::PermissionDenied)) => {}
            Err(error) => return Err(error),
        }
        if args.ranges > 1 {
            split(client, topic, args.ranges as usize).await?;
        }
    }
    Ok(())
}

/// The widest first, so that they are as even as they can be.
async fn split(client: &Client, topic: &str, count: usize) -> Result<(), Error> {
    loop {
        let (_, ranges) = client.topic(topic).await?;
        let active = || ranges.iter().filter(|range| range.state == RangeState::Active);
        let widest = active().max_by_key(|range| (range.key_end - range.key_start, u64::MAX - range.range));
        match widest {
            Some(widest) if active().count() < count => client.split_range(topic, widest.range).await?,
            Some(_) | None => return Ok(()),
        };
    }
}

/// How many of so many records the topic of that number gets.
pub(super) fn share(count: u64, topic: usize, topics: usize) -> u64 {
    let (topic, topics) = (topic as u64, topics.max(1) as u64);
    count / topics + u64::from(topic < count % topics)
}

/// Writes records in advance; gives their marks, all acknowledged.
pub(super) async fn fill(run: &Run, client: &Client) -> Result<Marks, Error> {
    let mut marks = Marks::new(IN_ADVANCE);
    marks.sent = run.args.prepopulate();
    let mut encoded = BytesMut::new();
    for (first, topic) in (0..).zip(&run.topics) {
        let mut producer = client.producer(topic, 4);
        let mut batch = Batch::default();
        for sequence in (first..marks.sent).step_by(run.topics.len()) {
            Mark { run: run.id, connection: IN_ADVANCE, sequence, nanos: 0 }
                .put_record(run.shape, &mut encoded);
            let record = Record::decode(&mut Reader::new(encoded.split().freeze()));
            batch.push(&record.map_err(|_| Error::Refused(Reason::FrameTooLarge))?);
            // A refusal ends the run.
            marks.acknowledge(sequence, 1);
            if batch.count() == FILL_RECORDS {
                producer.send(std::mem::take(&mut batch)).await?;
            }
        }
        if !batch.is_empty() {
            producer.send(batch).await?;
        }
        producer.flush().await?;
    }
    Ok(marks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_even_and_all() {
        for (count, topics) in [(0, 1), (10_000, 1), (10_000, 3), (2, 5)] {
            let shares: Vec<u64> = (0..topics).map(|topic| share(count, topic, topics)).collect();
            assert_eq!(shares.iter().sum::<u64>(), count);
            assert!(
                shares.iter().max().zip(shares.iter().min()).is_some_and(|(most, least)| most - least <= 1)
            );
        }
    }
}
