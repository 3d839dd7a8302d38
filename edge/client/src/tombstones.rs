//! Finds the partitions of a fixed topic that need a copy of a tombstone, because they hold its key.
//!
//! A tombstone deletes its key only from its own partition, which our producers choose by Java's hash. librdkafka and
//! sarama use other hashes, an application can choose any partition, and a topic can grow. Keys have no index, so the
//! caller reads the topic. The CLI and the HTTP API share this rule.
//!
//! No copy goes to a partition without the key: a reader that builds one table from all partitions could apply it
//! after the key's next value.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use types::keyspace::KeyHash;
use types::record::Record;
use wire::{Payload, Reason, Request};

use crate::topic_setup::Requester;

/// One search for the keys of some tombstones.
#[derive(Debug)]
pub struct KeySearch {
    hash: KeyHash,
    /// By key.
    tombstones: BTreeMap<Bytes, Record>,
    /// The partitions, other than the hashed ones, in which a key's last record so far is a value.
    holders: BTreeSet<(u32, Bytes)>,
}

impl KeySearch {
    /// Starts a search for the tombstones among `records`. `None` if they need none. Needs the right to produce.
    pub async fn begin<B: Requester>(
        broker: &mut B,
        topic: &str,
        records: &[Record],
    ) -> Result<Option<Self>, B::Error> {
        let tombstones = records.iter().filter(|record| record.is_tombstone());
        let tombstones =
            BTreeMap::from_iter(tombstones.filter_map(|record| Some((record.key.clone()?, record.clone()))));
        if tombstones.is_empty() {
            return Ok(None);
        }
        let topic = Some(Bytes::copy_from_slice(topic.as_bytes()));
        let Payload::Producer { partitions, .. } = broker.send(Request::NewProducer { topic }).await? else {
            return Err(B::refusal(Reason::InternalError));
        };
        // An elastic topic reports one partition. It has one history for each key.
        let hash = KeyHash::murmur2(partitions.into()).filter(|_| partitions > 1);
        Ok(hash.map(|hash| Self { hash, tombstones, holders: BTreeSet::new() }))
    }

    /// The only key that it looks for, which a read can filter by.
    #[must_use]
    pub fn only_key(&self) -> Option<&Bytes> {
        self.tombstones.keys().next().filter(|_| self.tombstones.len() == 1)
    }

    /// Takes the next record of `partition`, from the oldest to the newest.
    pub fn observe(&mut self, partition: u32, record: &Record) {
        let Some((key, _)) = record.key.as_ref().and_then(|key| self.tombstones.get_key_value(key)) else {
            return;
        };
        // The tombstone itself goes there, in order with its producer's other records.
        if self.hash.of(key) == partition {
            return;
        }
        if record.is_tombstone() {
            self.holders.remove(&(partition, key.clone()));
        } else {
            self.holders.insert((partition, key.clone()));
        }
    }

    /// The tombstones that each partition still needs.
    #[must_use]
    pub fn into_copies(self) -> BTreeMap<u32, Vec<Record>> {
        let mut copies = BTreeMap::<u32, Vec<Record>>::new();
        for (partition, key) in self.holders {
            copies.entry(partition).or_default().push(self.tombstones[&key].clone());
        }
        copies
    }
}
