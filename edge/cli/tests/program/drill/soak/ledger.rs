//! Accounts for every record of a topic, whichever protocol writes or reads it.
//!
//! Each key has one writer, and its records are numbered from 0. A record is either stored or absent. Its writer and
//! every reader that reaches or passes it say which, in any order, and all must agree.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A key, the record's number within it, and whether the record is a tombstone.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Id(pub(super) String, pub(super) usize, pub(super) bool);

#[derive(Clone, Copy, Debug, PartialEq, serde::Deserialize)]
pub(super) enum Outcome {
    /// For a transactional record, committed.
    Acknowledged,
    Read,
    Aborted,
    Skipped,
}

impl Outcome {
    fn is_stored(self) -> bool {
        matches!(self, Self::Acknowledged | Self::Read)
    }
}

struct Entry {
    sent_at: Instant,
    is_tombstone: bool,
    /// The first report.
    outcome: Option<(Outcome, Instant)>,
}

impl Entry {
    fn settle(&mut self, new: Outcome, now: Instant) -> Result<(), String> {
        let (old, _) = *self.outcome.get_or_insert((new, now));
        if old.is_stored() == new.is_stored() {
            return Ok(());
        }
        Err(format!("was {old:?} and then {new:?}, {:.1?} after it was sent", now - self.sent_at))
    }
}

#[derive(Default)]
pub(super) struct Reader {
    /// A consumer group delivers at least once.
    pub(super) may_repeat: bool,
    /// The age from which it may miss records, because it began at the topic's earliest offset.
    pub(super) retention: Option<Duration>,
    /// For each key, one more than the highest number that it has read.
    pub(super) ends: HashMap<String, usize>,
}

impl Reader {
    /// The number of the key's first record that it has yet to read.
    fn next(&self, key: &str, entries: &[Entry], now: Instant) -> usize {
        let expired = entries.partition_point(|it| self.retention.is_some_and(|age| now - it.sent_at > age));
        self.ends.get(key).map_or(expired, |end| expired.max(*end))
    }
}

pub(super) struct Ledger {
    pub(super) is_compacted: bool,
    keys: HashMap<String, Vec<Entry>>,
}

impl Ledger {
    pub(super) fn new(is_compacted: bool) -> Self {
        Self { is_compacted, keys: HashMap::new() }
    }

    pub(super) fn send(&mut self, key: String, is_tombstone: bool, now: Instant) -> Id {
        let entries = self.keys.entry(key.clone()).or_default();
        entries.push(Entry { sent_at: now, is_tombstone, outcome: None });
        Id(key, entries.len() - 1, is_tombstone)
    }

    pub(super) fn settle(&mut self, id: &Id, outcome: Outcome, now: Instant) -> Result<(), String> {
        let Id(key, number, is_tombstone) = id;
        let entry = self.keys.get_mut(key).and_then(|entries| entries.get_mut(*number));
        let entry = entry.filter(|entry| entry.is_tombstone == *is_tombstone);
        let result = entry.map_or_else(|| Err("was never sent".to_owned()), |it| it.settle(outcome, now));
        result.map_err(|problem| format!("record {number} of key {key} {problem}"))
    }

    pub(super) fn read(&mut self, reader: &mut Reader, id: &Id, now: Instant) -> Result<(), String> {
        self.settle(id, Outcome::Read, now)?;
        let Id(key, number, _) = id;
        let next = if self.is_compacted { *number } else { reader.next(key, &self.keys[key], now) };
        let end = reader.ends.entry(key.clone()).or_default();
        if number < end && !reader.may_repeat {
            return Err(format!("record {number} of key {key} came after record {}", *end - 1));
        }
        *end = (number + 1).max(*end);
        (next..*number).try_for_each(|it| self.settle(&Id(key.clone(), it, false), Outcome::Skipped, now))
    }

    /// Fails if the reader lacks a record that was known to be stored at the time `due`.
    pub(super) fn check_complete(&self, reader: &Reader, due: Instant, now: Instant) -> Result<(), String> {
        for (key, entries) in &self.keys {
            let is_due =
                |number: &usize| entries[*number].outcome.is_some_and(|(it, at)| it.is_stored() && at <= due);
            let next = reader.next(key, entries, now);
            let Some(last) = (next..entries.len()).rfind(is_due) else { continue };
            // A tombstone expires only after all that it deletes.
            let may_delete = |it: &Entry| it.is_tombstone && it.outcome.is_none_or(|(it, _)| it.is_stored());
            if next > 0 || !entries[last..].iter().any(may_delete) {
                let age = now - entries[last].sent_at;
                return Err(format!("lacks records {next} to {last} of key {key}, sent {age:.1?} ago"));
            }
        }
        Ok(())
    }

    /// Whether a complete reader saw nothing of a key that had a record at the time `due`.
    pub(super) fn has_forgotten_key(&self, reader: &Reader, due: Instant) -> bool {
        let was_stored = |entry: &Entry| entry.outcome.is_some_and(|(it, at)| it.is_stored() && at <= due);
        self.keys.iter().any(|(key, entries)| was_stored(&entries[0]) && !reader.ends.contains_key(key))
    }
}

/// Plays the history of one key, a step per second: `v` and `t` send a value and a tombstone, and `a`, `x` and `r`
/// acknowledge, abort and read the record with the number that follows.
fn play(is_compacted: bool, mut reader: Reader, history: &str) -> Result<(), String> {
    let mut ledger = Ledger::new(is_compacted);
    let mut now = Instant::now();
    let mut sent = Vec::<Id>::new();
    for (step, number) in history.split(' ').map(|word| word.split_at(1)) {
        now += Duration::from_secs(1);
        let number: usize = number.parse().unwrap_or(0);
        let id = Id("k".to_owned(), number, sent.get(number).is_some_and(|id| id.2));
        match step {
            "a" => ledger.settle(&id, Outcome::Acknowledged, now)?,
            "x" => ledger.settle(&id, Outcome::Aborted, now)?,
            "r" => ledger.read(&mut reader, &id, now)?,
            _ => sent.push(ledger.send(id.0, step == "t", now)),
        }
    }
    ledger.check_complete(&reader, now, now)
}

#[test]
fn lost_repeated_reordered_and_aborted_records_are_found() {
    assert_eq!(play(false, Reader::default(), "v v v v a0 x1 r0 r3 a3"), Ok(()));
    for (history, problem) in [
        ("v v a0 a1 r1", "Acknowledged and then Skipped"),
        ("v v r1 a0", "Skipped and then Acknowledged"),
        ("v v a0 a1 r0", "lacks records 1 to 1"),
        ("v r0 r0", "came after record 0"),
        ("v v r1 r0", "Skipped and then Read"),
        ("v x0 r0", "Aborted and then Read"),
        ("v r0 x0", "Read and then Aborted"),
        ("v r1", "never sent"),
    ] {
        assert!(play(false, Reader::default(), history).unwrap_err().contains(problem), "{history}");
    }
}

#[test]
fn group_may_repeat_and_scan_may_miss_only_expired_records() {
    let group = || Reader { may_repeat: true, ..Reader::default() };
    assert_eq!(play(false, group(), "v v a0 a1 r0 r1 r0"), Ok(()));
    assert!(play(false, group(), "v v a0 a1 r1 r0").is_err());
    let scan = |seconds| Reader { retention: Some(Duration::from_secs(seconds)), ..Reader::default() };
    assert_eq!(play(false, scan(3), "v a0 v a1 r1"), Ok(()));
    assert!(play(false, scan(4), "v a0 v a1 r1").is_err());
    assert!(play(false, scan(2), "v a0 v a1").is_err());
}

#[test]
fn compacted_topic_must_have_the_latest_value_of_each_key() {
    for history in ["v v a0 a1 r1", "v t a0 a1", "v t a0 a1 r0 r1", "v t a0 x1 r0"] {
        assert_eq!(play(true, Reader::default(), history), Ok(()), "{history}");
    }
    for history in ["v v a0 a1 r0", "v t a0 a1 r0", "t v a0 a1", "v t a0 x1", "v v r1 r0"] {
        assert!(play(true, Reader::default(), history).is_err(), "{history}");
    }
}
