//! What all clients report to: the topics' ledgers, each worker's progress, and the findings.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::ledger::{Id, Ledger, Outcome, Reader};
use super::{COMPACTED, RETENTION, TRANSACTIONAL};
use crate::drill::rig::RECOVERY_TIMEOUT;
use crate::drill::{Random, log};

/// The keys of one writer in a topic that is not compacted.
const KEYS: usize = 32;
/// Enough that many keys rest until their tombstones have expired.
const COMPACTED_KEYS: usize = 1000;

#[derive(Clone)]
pub(super) struct Shared(Arc<Mutex<Checker>>);

impl Shared {
    pub(super) fn new(seed: u64, journal: File) -> Self {
        Self(Arc::new(Mutex::new(Checker {
            began: Instant::now(),
            random: Random::new(seed),
            journal,
            is_writing: true,
            is_steady: false,
            commit_delay: RECOVERY_TIMEOUT,
            ledgers: BTreeMap::new(),
            followers: BTreeMap::new(),
            scans: BTreeMap::new(),
            workers: BTreeMap::new(),
            counts: BTreeMap::new(),
            findings: BTreeMap::new(),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Checker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Checker {
    pub(super) began: Instant,
    random: Random,
    journal: File,
    pub(super) is_writing: bool,
    /// The load neither shifts nor comes in waves, no session ends, and nobody scans or creates topics.
    pub(super) is_steady: bool,
    /// How long a committed record may be invisible, while its marker or an earlier transaction is pending.
    pub(super) commit_delay: Duration,
    ledgers: BTreeMap<String, Ledger>,
    /// The readers that must get every record, with their topics.
    followers: BTreeMap<String, (String, Reader)>,
    /// The passes over a whole topic, with the time up to which they must be complete.
    scans: BTreeMap<String, (String, Reader, Instant)>,
    /// When each worker last finished a round, and its longest round.
    pub(super) workers: BTreeMap<String, (Instant, Duration)>,
    pub(super) counts: BTreeMap<String, u64>,
    /// The first finding about each subject, and their number.
    pub(super) findings: BTreeMap<String, (String, u64)>,
}

impl Checker {
    /// Writes to the journal, whose timestamps match the nodes' logs.
    pub(super) fn note(&mut self, text: &str) {
        writeln!(self.journal, "{} {text}", humantime::format_rfc3339_millis(SystemTime::now())).unwrap();
    }

    pub(super) fn announce(&mut self, text: &str) {
        self.note(text);
        log(&format!("{:4} s: {text}", self.began.elapsed().as_secs()));
    }

    pub(super) fn check(&mut self, subject: &str, result: Result<(), String>) {
        let Err(problem) = result else { return };
        let text = format!("FINDING {subject}: {problem}");
        let (_, count) = self.findings.entry(subject.to_owned()).or_insert((problem, 0));
        *count += 1;
        if *count == 1 { self.announce(&text) } else { self.note(&text) }
    }

    pub(super) fn count(&mut self, what: &str, count: u64) {
        *self.counts.entry(what.to_owned()).or_default() += count;
    }

    pub(super) fn progress(&mut self, worker: &str) {
        let now = Instant::now();
        let (last, longest) = self.workers.entry(worker.to_owned()).or_insert((now, Duration::ZERO));
        let round = now - std::mem::replace(last, now);
        *longest = round.max(*longest);
        if round > RECOVERY_TIMEOUT / 4 {
            self.note(&format!("{worker} took {round:.0?}"));
        }
    }

    fn ledger(&mut self, topic: &str) -> &mut Ledger {
        self.ledgers.entry(topic.to_owned()).or_insert_with(|| Ledger::new(COMPACTED.contains(&topic)))
    }

    /// Chooses a writer's next records. There are none once the load has ended.
    pub(super) fn send(&mut self, topic: &str, writer: &str, count: usize) -> Vec<Id> {
        let count = if self.is_writing { count } else { 0 };
        // The first keys of a compacted topic are never written again, so they must outlast the whole run.
        let is_early = self.began.elapsed().as_secs() < 15;
        Vec::from_iter((0..count).map(|_| {
            let (key, is_tombstone) = if COMPACTED.contains(&topic) {
                let first = if is_early { COMPACTED_KEYS } else { 0 };
                (first + self.random.below(COMPACTED_KEYS), self.random.below(3) == 0)
            } else {
                (self.random.below(KEYS), false)
            };
            self.ledger(topic).send(format!("{writer}-{key}"), is_tombstone, Instant::now())
        }))
    }

    pub(super) fn settle(&mut self, topic: &str, ids: &[Id], outcome: Outcome) {
        self.count(&format!("records {outcome:?}").to_lowercase(), ids.len() as u64);
        for id in ids {
            let result = self.ledger(topic).settle(id, outcome, Instant::now());
            self.check(topic, result);
        }
    }

    pub(super) fn follow(&mut self, name: &str, topic: &str, may_repeat: bool) {
        self.ledger(topic);
        let reader = Reader { may_repeat, ..Reader::default() };
        self.followers.entry(name.to_owned()).or_insert((topic.to_owned(), reader));
    }

    pub(super) fn begin_scan(&mut self, name: &str, topic: &str) {
        let retention = (!self.ledger(topic).is_compacted).then_some(RETENTION);
        let delay = if TRANSACTIONAL.contains(&topic) { self.commit_delay } else { Duration::ZERO };
        let reader = Reader { retention, ..Reader::default() };
        self.scans.insert(name.to_owned(), (topic.to_owned(), reader, Instant::now() - delay));
    }

    pub(super) fn read(&mut self, name: &str, id: &Id) {
        let (topic, reader) = match (self.followers.get_mut(name), self.scans.get_mut(name)) {
            (Some((topic, reader)), _) | (_, Some((topic, reader, _))) => (topic, reader),
            _ => panic!("{name} has not begun"),
        };
        let result = self.ledgers.get_mut(topic).unwrap().read(reader, id, Instant::now());
        let result = result.map_err(|problem| format!("{topic}: {problem}"));
        self.check(name, result);
    }

    pub(super) fn end_scan(&mut self, name: &str) {
        let (topic, reader, due) = self.scans.remove(name).unwrap();
        let ledger = &self.ledgers[&topic];
        let result = ledger.check_complete(&reader, due, Instant::now());
        let has_forgotten = ledger.is_compacted && ledger.has_forgotten_key(&reader, due);
        self.check(name, result.map_err(|problem| format!("{topic} {problem}")));
        self.count("scans", 1);
        self.count("scans after a tombstone expired", has_forgotten.into());
    }

    /// The workers that have finished no round since `due`, and the followers that lack a record from before it.
    pub(super) fn behind(&self, due: Instant) -> Vec<(String, String)> {
        let workers = self.workers.iter().filter(|(_, (last, _))| *last < due);
        let workers =
            workers.map(|(name, (last, _))| (name.clone(), format!("idle for {:.0?}", last.elapsed())));
        let followers = self.followers.iter().filter_map(|(name, (topic, reader))| {
            Some((name.clone(), self.ledgers[topic].check_complete(reader, due, Instant::now()).err()?))
        });
        workers.chain(followers).collect()
    }
}

#[test]
fn stalls_and_incomplete_scans_are_found() {
    let shared = Shared::new(0, tempfile::tempfile().unwrap());
    let mut checker = shared.lock();
    let hour = Duration::from_secs(3600);
    checker.progress("writer");
    let ids = checker.send("t", "w", 1);
    checker.settle("t", &ids, Outcome::Acknowledged);
    for name in ["fast", "slow"] {
        checker.follow(name, "t", false);
    }
    checker.read("fast", &ids[0]);
    assert!(checker.behind(checker.began - hour).is_empty());
    assert!(checker.behind(checker.began + hour).iter().map(|(name, _)| name).eq(["writer", "slow"]));
    checker.begin_scan("empty scan of a test", "t");
    checker.end_scan("empty scan of a test");
    assert_eq!(checker.findings.len(), 1);
}
