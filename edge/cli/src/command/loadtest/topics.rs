//! Creates, splits and prepopulates the topics of a run.

use bytes::BytesMut;
use client::{Batch, Client, Error, Reason, Record};
use load::{Ledger, Tag};
use types::codec::Reader;

use super::{Args, Run};
use crate::command::range::confirm_split;
use crate::input::batcher::now;

const PREPOPULATE_BATCH_RECORDS: u32 = 1000;
/// The connection id in the tags of prepopulated records. These records are spread round-robin over the
/// topics.
pub(super) const PREPOPULATE_CONNECTION: u32 = u32::MAX;

/// Returns the topic names. With several topics, each gets a numeric suffix.
pub(super) fn names(args: &Args) -> Vec<String> {
    let first = args.topic.clone().unwrap_or_else(|| format!("loadtest_{}", now()));
    match args.topics {
        1 => vec![first],
        count => (0..count).map(|n| format!("{first}-{n}")).collect(),
    }
}

/// Asks before `--ranges` first splits a topic that exists already.
pub(super) async fn confirm_splits(args: &Args, client: &Client, topics: &[String]) -> anyhow::Result<()> {
    if args.ranges <= 1 || args.topic.is_none() || args.consent.is_given() {
        return Ok(());
    }
    for topic in topics {
        match client.describe_setup(topic).await {
            Ok(setup) => confirm_split(args.consent, topic, &setup.into())?,
            Err(Error::Refused(Reason::NoSuchTopic | Reason::PermissionDenied)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Creates missing topics and splits each into at least `--ranges` ranges.
pub(super) async fn create(args: &Args, client: &Client, topics: &[String]) -> Result<(), Error> {
    for topic in topics {
        match client.create_topic(topic, 0).await {
            // If the topic is unusable, the first produce or fetch reports it.
            Ok(()) | Err(Error::Refused(Reason::AlreadyExists | Reason::PermissionDenied)) => {}
            Err(error) => return Err(error),
        }
        if args.ranges > 1 {
            client.split_topic(topic, args.ranges).await?;
        }
    }
    Ok(())
}

/// How many of `count` round-robin records go to the topic at index `topic`.
pub(super) fn records_for_topic(count: u64, topic: usize, topics: usize) -> u64 {
    let topic = topic as u64;
    let topics = topics.max(1) as u64;
    count / topics + u64::from(topic < count % topics)
}

/// Writes the initial records and returns their ledger, with all of them acknowledged.
pub(super) async fn prepopulate(run: &Run, client: &Client) -> Result<Ledger, Error> {
    let mut ledger = Ledger::new(PREPOPULATE_CONNECTION);
    ledger.sent = run.args.prepopulate();
    let mut encoded = BytesMut::new();
    for (first, topic) in (0..).zip(&run.topics) {
        let mut producer = client.producer(topic, 4);
        let mut batch = Batch::default();
        for sequence in (first..ledger.sent).step_by(run.topics.len()) {
            let tag = Tag { run: run.id, connection: PREPOPULATE_CONNECTION, sequence, nanos: 0 };
            run.shape.put_record(tag, &mut encoded);
            let record = Record::decode(&mut Reader::new(encoded.split().freeze()));
            batch.push(&record.map_err(|_| Error::Refused(Reason::FrameTooLarge))?);
            // Marking the record early is safe, because any produce error aborts the run.
            ledger.acknowledge(sequence, 1);
            if batch.count() == PREPOPULATE_BATCH_RECORDS {
                producer.send(std::mem::take(&mut batch)).await?;
            }
        }
        if !batch.is_empty() {
            producer.send(batch).await?;
        }
        producer.flush().await?;
    }
    Ok(ledger)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_divided_evenly() {
        for (count, topics) in [(0, 1), (10_000, 1), (10_000, 3), (2, 5)] {
            let counts: Vec<u64> = (0..topics).map(|topic| records_for_topic(count, topic, topics)).collect();
            assert_eq!(counts.iter().sum::<u64>(), count);
            assert!(counts.iter().max().zip(counts.iter().min()).is_some_and(|(max, min)| max - min <= 1));
        }
    }
}
