//! Checks that every acknowledged record is read back: present, intact, unique and in order.

use std::collections::BTreeMap;
use std::fmt;

/// Compares the records that are read back with the producers' ledgers.
#[derive(Debug)]
pub struct Verifier {
    ledgers: BTreeMap<u32, Ledger>,
    /// Sequence seen last, by connection and key.
    last: BTreeMap<(u32, u64), u64>,
    result: Verification,
}

impl Verifier {
    pub fn new(ledgers: impl IntoIterator<Item = Ledger>) -> Self {
        let ledgers = ledgers.into_iter().map(|ledger| (ledger.connection, ledger)).collect();
        Self { ledgers, last: BTreeMap::new(), result: Verification::default() }
    }

    /// Restarts the order check, because per-key order holds only within a topic.
    pub fn start_topic(&mut self) {
        self.last.clear();
    }

    /// Counts one record. It is corrupt unless it `is_intact` and its connection sent it.
    pub fn observe(&mut self, connection: u32, sequence: u64, key: u64, is_intact: bool) {
        let ledger = self.ledgers.get_mut(&connection);
        let Some(ledger) = ledger.filter(|ledger| is_intact && sequence < ledger.sent) else {
            self.result.corrupt += 1;
            return;
        };
        if !set(&mut ledger.seen_bits, sequence) {
            self.result.duplicates += 1;
            return;
        }
        self.result.found += 1;
        self.result.unacknowledged += u64::from(!is_set(&ledger.acknowledged_bits, sequence));
        let last = self.last.insert((connection, key), sequence);
        self.result.out_of_order += u64::from(last.is_some_and(|last| last > sequence));
    }

    pub fn finish(self) -> Verification {
        let mut result = self.result;
        result.acknowledged = self.ledgers.values().map(|ledger| ledger.acknowledged).sum();
        result.missing = self.ledgers.values().map(Ledger::missing).sum();
        result
    }
}

/// The outcome of reading back.
#[derive(Clone, Copy, Debug, Default)]
pub struct Verification {
    /// Records the broker acknowledged.
    pub acknowledged: u64,
    /// Distinct records of this run that were read.
    pub found: u64,
    /// Records that were acknowledged but not found.
    pub missing: u64,
    /// Records with unexpected bytes, or in the wrong topic.
    pub corrupt: u64,
    /// Extra occurrences of records already found.
    pub duplicates: u64,
    /// Records found after a later record with the same connection and key.
    pub out_of_order: u64,
    /// Records found although their request failed, which is allowed.
    pub unacknowledged: u64,
}

impl Verification {
    pub fn passed(&self) -> bool {
        self.missing + self.corrupt + self.duplicates + self.out_of_order == 0
    }
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, found, missing, corrupt, duplicates, out_of_order, .. } = self;
        write!(f, "{acknowledged} acknowledged, {found} found, {missing} missing, {corrupt} corrupt, ")?;
        write!(f, "{duplicates} duplicates, {out_of_order} out of order")
    }
}

/// Bitmaps of which of one connection's records were acknowledged and which were read back.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub connection: u32,
    /// Records sent.
    pub sent: u64,
    /// Records acknowledged.
    pub acknowledged: u64,
    acknowledged_bits: Vec<u64>,
    seen_bits: Vec<u64>,
}

impl Ledger {
    pub fn new(connection: u32) -> Self {
        Self { connection, ..Self::default() }
    }

    /// Reserves `count` sequence numbers and returns the first.
    pub fn reserve(&mut self, count: u32) -> u64 {
        let first = self.sent;
        self.sent += u64::from(count);
        first
    }

    /// Marks `count` records starting at `first` as acknowledged.
    pub fn acknowledge(&mut self, first: u64, count: u32) {
        self.acknowledged += u64::from(count);
        for sequence in first..first + u64::from(count) {
            set(&mut self.acknowledged_bits, sequence);
        }
    }

    /// Counts the records that were acknowledged but not read back.
    fn missing(&self) -> u64 {
        let seen = |word: usize| self.seen_bits.get(word).copied().unwrap_or(0);
        let words = self.acknowledged_bits.iter().enumerate();
        words.map(|(word, bits)| u64::from((bits & !seen(word)).count_ones())).sum()
    }
}

/// Sets a bit. Returns `true` if it was previously clear.
fn set(bits: &mut Vec<u64>, offset: u64) -> bool {
    let (word, bit) = word_and_mask(offset);
    if bits.len() <= word {
        bits.resize(word + 1, 0);
    }
    let previous = bits[word] & bit;
    bits[word] |= bit;
    previous == 0
}

fn is_set(bits: &[u64], offset: u64) -> bool {
    let (word, bit) = word_and_mask(offset);
    bits.get(word).is_some_and(|bits| bits & bit != 0)
}

fn word_and_mask(offset: u64) -> (usize, u64) {
    (usize::try_from(offset / 64).expect("the bitmap fits in memory"), 1 << (offset % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_damage_is_counted() {
        // Records 0 to 65 were sent with alternating keys, and 63 to 65 were acknowledged.
        let verify = |read: &[u64], damaged: Option<u64>| {
            let mut ledger = Ledger::new(1);
            assert_eq!((ledger.reserve(63), ledger.reserve(3)), (0, 63));
            ledger.acknowledge(63, 3);
            let mut verifier = Verifier::new([ledger]);
            read.iter().for_each(|&number| verifier.observe(1, number, number % 2, Some(number) != damaged));
            let all = verifier.finish();
            (all.passed(), [all.missing, all.corrupt, all.duplicates, all.out_of_order, all.unacknowledged])
        };
        assert_eq!(verify(&[3, 64, 63, 65], None), (true, [0, 0, 0, 0, 1]));
        assert_eq!(verify(&[3, 63], None), (false, [2, 0, 0, 0, 1]));
        assert_eq!(verify(&[63, 64, 65], Some(64)), (false, [1, 1, 0, 0, 0]));
        assert_eq!(verify(&[63, 64, 65, u64::MAX], None), (false, [0, 1, 0, 0, 0]));
        assert_eq!(verify(&[63, 64, 65, 63], None), (false, [0, 0, 1, 0, 0]));
        assert_eq!(verify(&[65, 64, 63], None), (false, [0, 0, 0, 1, 0]));
    }
}
