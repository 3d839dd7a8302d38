//! Transactional batches and markers in a log.
//!
//! A Kafka batch has its own producer fields, so the frame's epoch and sequence fields hold the number of its
//! transaction instead. A scan thus recovers all that a primary knew, without the coordinator.

use kafka::batch::{Header, is_commit_marker, stored_marker};
use metadata::vnode::{Aborts, Ledger};
use peer::message::primary::TransactionStep;
use peer::message::transaction::Marker;
use storage::format::batch::{Batch, Flags, Producer};
use types::collections::{SharedSort, SortedMap};
use types::transaction::{Aborted, OpenTransaction};
use types::{Encoding, Offset, ProducerEpoch, ProducerId, WallTime};

use super::Records;

/// Follows the transactions through the batches after a ledger.
#[derive(Debug)]
pub struct TransactionTracker {
    pub open: SortedMap<ProducerId, OpenTransaction>,
    /// Only those since the ledger.
    pub aborts: Aborts,
}

impl TransactionTracker {
    pub fn after(ledger: &Ledger) -> Self {
        Self { open: ledger.open.iter().map(|it| (it.producer, *it)).collect(), aborts: Aborts::default() }
    }

    /// Returns the transaction that the batch ends.
    pub fn apply(&mut self, batch: &Batch) -> Option<OpenTransaction> {
        let (new, is_marker) = transaction_of(batch)?;
        let is_same = self.open.get(&new.producer).is_some_and(|open| open.number == new.number);
        // A transaction that is followed by another has had its marker among lost or deleted records.
        let ended = if is_marker || !is_same { self.open.remove(&new.producer) } else { None };
        if let Some(OpenTransaction { producer, first, .. }) = ended
            && !(is_same && is_commit_marker(&batch.payload))
        {
            self.aborts.insert(Aborted { producer, first, marker: new.first });
        }
        if !is_marker {
            self.open.entry(new.producer).or_insert(new);
        }
        ended
    }

    /// What the ledger must learn, once exactly the batches below `through` are applied.
    pub fn to_ledger(&self, through: Offset) -> Ledger {
        let mut open = Vec::from_iter(self.open.values().copied());
        open.shared_sort_by_key(|it| it.first);
        Ledger { through, open, aborts: self.aborts.clone(), ..Ledger::default() }
    }
}

/// A batch's transaction as if it began there, and whether the batch is its marker.
pub fn transaction_of(Batch { header, payload }: &Batch) -> Option<(OpenTransaction, bool)> {
    let kafka = header.flags.has(Flags::KAFKA).then(|| Header::of(payload))?.ok()?;
    let producer = kafka.producer.filter(|_| kafka.transactional)?;
    let transaction = OpenTransaction {
        producer: ProducerId(producer.id.cast_unsigned()),
        epoch: ProducerEpoch(producer.epoch.cast_unsigned().into()),
        number: u64::from(header.producer.epoch) << 32 | u64::from(header.producer.first_sequence),
        first: header.base_offset,
        since: header.append_time,
    };
    Some((transaction, kafka.control))
}

/// Whether the batch is transactional, and was lost when the ledger passed it. It must then stay lost for
/// committed reads: its records may be aborted, or its marker may have committed records that are now hidden.
pub fn has_unknown_outcome(batch: &Batch, aborts: &Aborts) -> bool {
    aborts.is_unscanned(batch.header.base_offset) && transaction_of(batch).is_some()
}

/// The producer fields of a frame in the transaction with this number.
pub fn transaction_fields(producer: ProducerId, number: u64) -> Producer {
    Producer { id: producer.0, epoch: (number >> 32) as u32, first_sequence: number as u32 }
}

impl Records {
    pub fn marker(marker: Marker, now: WallTime) -> Self {
        let producer = (marker.producer.0.cast_signed(), marker.epoch.0.try_into().unwrap_or(i16::MAX));
        let records = stored_marker(producer, marker.is_commit, now.0.cast_signed());
        let crc = crc32fast::hash(&records);
        let transaction = Some(Box::new(TransactionStep::End(marker)));
        Self {
            records,
            encoding: Encoding::Kafka,
            count: 1,
            crc,
            sequence: None,
            sample: None,
            transaction,
            import: None,
            user: types::UserTag::NONE,
            acks: types::Acks::All,
        }
    }
}
