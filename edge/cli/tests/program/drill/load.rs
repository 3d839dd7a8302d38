//! The client workload of a drill: writers that durably log their acknowledgements, readers that repeatedly
//! scan each topic, and a consumer group that tails it.
//!
//! A writer behaves like an application with three broker addresses. It fails over to the next on an error
//! and resends unacknowledged records. It counts a record as acknowledged only after fsyncing that fact to
//! its own log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::{Batch, Client, Error, Fetch, Options, Reason};
use futures_util::FutureExt;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::checker::{ReadChecker, is_serial, value};
use super::rig::RECOVERY_TIMEOUT;
use super::{pause_for, wait_until_clear};
use crate::process::consume::next_records;

const BATCH_RECORDS: u64 = 10;
const BATCH_INTERVAL: Duration = Duration::from_millis(25);
/// A client fails over to another node after this long without a response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Time allowed for clients to finish after the final recovery.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);
/// Requests in flight for a pipelined writer.
const IN_FLIGHT: usize = 8;

/// The client addresses of the three brokers.
pub(crate) type Addresses = [String; 3];

/// A writer's shared progress.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) name: String,
    pub(crate) topic: String,
    /// All of this writer's sequence numbers below this value are acknowledged.
    acked: AtomicU64,
    /// No sequence number from this value on has been sent.
    sent: AtomicU64,
}

impl Writer {
    pub(crate) fn acked(&self) -> u64 {
        self.acked.load(Ordering::SeqCst)
    }
}

/// Tracks the longest gap between acknowledgements on a topic.
#[derive(Debug)]
struct Pause {
    last: Instant,
    longest: Duration,
}

struct Shared {
    addresses: Addresses,
    is_stopping: AtomicBool,
    writers: Vec<Arc<Writer>>,
    pauses: Mutex<BTreeMap<String, Pause>>,
    /// Correctness violations observed so far.
    violations: Mutex<Vec<String>>,
    /// Client error counts by role and message.
    errors: Mutex<BTreeMap<String, u64>>,
    /// Scans that received every record acknowledged before they began.
    full_scans: AtomicU64,
    /// Those of them that a drill made during a fault.
    fault_scans: AtomicU64,
    resent: AtomicU64,
}

/// All clients of a drill.
pub(crate) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// Holds the writers' acknowledgement logs.
    _logs: tempfile::TempDir,
}

/// Final workload statistics.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) writers: Vec<Arc<Writer>>,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) full_scans: u64,
    pub(crate) fault_scans: u64,
    pub(crate) resent: u64,
}

impl Load {
    /// Starts two serial writers, one pipelined writer, a scanning reader and a consumer group for each
    /// topic.
    pub(crate) fn start(addresses: Addresses, topics: &[String]) -> Self {
        let writer = |topic: &String, name: String| {
            Arc::new(Writer { name, topic: topic.clone(), acked: AtomicU64::new(0), sent: AtomicU64::new(0) })
        };
        let writers = topics.iter().enumerate().flat_map(|(index, topic)| {
            let serial = |n: usize| writer(topic, format!("serial-{index}-{n}"));
            [serial(0), serial(1), writer(topic, format!("many-{index}"))]
        });
        let pause = |topic: &String| (topic.clone(), Pause { last: Instant::now(), longest: Duration::ZERO });
        let shared = Arc::new(Shared {
            addresses,
            is_stopping: AtomicBool::new(false),
            writers: writers.collect(),
            pauses: Mutex::new(topics.iter().map(pause).collect()),
            violations: Mutex::default(),
            errors: Mutex::default(),
            full_scans: AtomicU64::new(0),
            fault_scans: AtomicU64::new(0),
            resent: AtomicU64::new(0),
        });
        let logs = tempfile::tempdir().unwrap();
        let mut threads = Vec::new();
        for (index, writer) in shared.writers.iter().enumerate() {
            let shared = Arc::clone(&shared);
            let writer = Arc::clone(writer);
            let log = File::create(logs.path().join(&writer.name)).unwrap();
            threads.push(std::thread::spawn(move || write(&shared, &writer, index % 3, log)));
        }
        for (index, topic) in topics.iter().enumerate() {
            let for_group = Arc::clone(&shared);
            let for_scan = Arc::clone(&shared);
            let scan_topic = topic.clone();
            let topic = topic.clone();
            threads.push(std::thread::spawn(move || run_group_consumer(&for_group, &topic, index % 3)));
            threads
                .push(std::thread::spawn(move || scan_repeatedly(&for_scan, &scan_topic, (index + 1) % 3)));
        }
        Self { shared, threads, _logs: logs }
    }

    /// Returns each writer's count of acknowledged records.
    pub(crate) fn acked(&self) -> Vec<u64> {
        self.shared.writers.iter().map(|writer| writer.acked()).collect()
    }

    /// Returns a topic with no acknowledgement since the snapshot `before`, if any.
    pub(crate) fn stalled_topic(&self, before: &[u64]) -> Option<String> {
        let all = self.shared.writers.iter().zip(before);
        let mut advanced: BTreeMap<&str, bool> = BTreeMap::new();
        for (writer, before) in all {
            *advanced.entry(&writer.topic).or_default() |= writer.acked() > *before;
        }
        advanced.into_iter().find(|(_, advanced)| !advanced).map(|(topic, _)| topic.to_owned())
    }

    /// Returns a writer with no acknowledgement since the snapshot `before`, if any.
    pub(crate) fn stalled_writer(&self, before: &[u64]) -> Option<String> {
        let mut all = self.shared.writers.iter().zip(before);
        all.find(|(writer, before)| writer.acked() <= **before).map(|(writer, _)| writer.name.clone())
    }

    /// Returns the longest gap between acknowledgements on any topic since the previous call.
    pub(crate) fn take_longest_pause(&self) -> Duration {
        let mut longest = Duration::ZERO;
        for pause in self.shared.pauses.lock().unwrap().values_mut() {
            longest = longest.max(pause.longest).max(pause.last.elapsed());
            pause.longest = Duration::ZERO;
        }
        longest
    }

    #[track_caller]
    pub(crate) fn assert_no_violations(&self) {
        let violations = self.shared.violations.lock().unwrap();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }

    /// Scans every topic in full. Call it while a fault is in effect. Each scan starts on node `via`, or by
    /// default on a node of its own, and starts again on the next node after an error.
    #[track_caller]
    pub(crate) fn assert_complete_during(&self, description: &str, via: Option<usize>) {
        let shared = &*self.shared;
        let topics: Vec<String> = shared.pauses.lock().unwrap().keys().cloned().collect();
        std::thread::scope(|scope| {
            for (index, topic) in topics.iter().enumerate() {
                scope.spawn(move || {
                    let runtime = runtime();
                    let mut nodes = (0..3).cycle().skip(via.unwrap_or(index));
                    let took = wait_until_clear(RECOVERY_TIMEOUT, || {
                        runtime
                            .block_on(scan(shared, topic, nodes.next().unwrap()))
                            .err()
                            .map(|it| it.to_string())
                    });
                    match took {
                        Ok(_) => drop(shared.fault_scans.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => shared.record_violation(format!("cannot scan {topic}: {error}")),
                    }
                });
            }
        });
        let violations = shared.violations.lock().unwrap();
        assert!(violations.is_empty(), "while {description}: {}", violations.join("\n"));
    }

    /// Stops the workload. Writers finish their in-flight records, and consumer groups read to the end.
    pub(crate) fn stop(self) -> Outcome {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().expect("a client does not panic");
        }
        let violations = std::mem::take(&mut *self.shared.violations.lock().unwrap());
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        let fault_scans = self.shared.fault_scans.load(Ordering::SeqCst);
        assert!(fault_scans > 0, "the drill never checked completeness during a fault");
        Outcome {
            fault_scans,
            writers: self.shared.writers.clone(),
            errors: self.shared.errors.lock().unwrap().clone(),
            full_scans: self.shared.full_scans.load(Ordering::SeqCst),
            resent: self.shared.resent.load(Ordering::SeqCst),
        }
    }
}

impl Shared {
    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    fn record_error(&self, role: &str, error: &Error) {
        let text = match error.reason() {
            Some(reason) => format!("{role}: {reason}"),
            None if error.is_connection_lost() => format!("{role}: timeout or connection failure"),
            None => format!("{role}: {error}"),
        };
        *self.errors.lock().unwrap().entry(text).or_default() += 1;
    }

    fn record_violation(&self, violation: String) {
        self.violations.lock().unwrap().push(violation);
    }

    fn record_ack(&self, writer: &Writer, acked: u64) {
        writer.acked.store(acked, Ordering::SeqCst);
        let mut pauses = self.pauses.lock().unwrap();
        let pause = pauses.get_mut(&writer.topic).expect("one for each topic");
        pause.longest = pause.longest.max(pause.last.elapsed());
        pause.last = Instant::now();
    }

    fn options(&self, node: usize) -> Options {
        let mut options = Options::new(&self.addresses[node], "admin", "admin123");
        options.connect_timeout = Duration::from_secs(2);
        options.request_timeout = REQUEST_TIMEOUT;
        // Drill clients fail over to another node instead of reconnecting.
        options.reconnect_timeout = Duration::ZERO;
        options
    }

    /// The nodes advertise their peer network, which the drill cannot reach. With only one address, a producer
    /// would retry a stopped node for `REQUEST_TIMEOUT`, and the drill would report that as a write pause.
    fn writer_options(&self, node: usize) -> Options {
        let fallback_addresses = [1, 2].map(|step| self.addresses[(node + step) % 3].clone()).into();
        Options { fallback_addresses, direct_routing: false, ..self.options(node) }
    }

    /// Returns the topic's writers with their acknowledged counts.
    fn acked_in(&self, topic: &str) -> Vec<(Arc<Writer>, u64)> {
        let writers = self.writers.iter().filter(|writer| writer.topic == topic);
        writers.map(|writer| (Arc::clone(writer), writer.acked())).collect()
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn write(shared: &Shared, writer: &Writer, first_node: usize, mut log: File) {
    let runtime = runtime();
    let mut node = first_node;
    let mut sent_up_to = 0;
    let mut stopping_since = None;
    // When stopping, continue until every sent record is acknowledged.
    while !shared.is_stopping() || writer.acked() < sent_up_to {
        if shared.is_stopping() {
            let since = *stopping_since.get_or_insert_with(Instant::now);
            if since.elapsed() > SHUTDOWN_TIMEOUT {
                return shared
                    .record_violation(format!("{} could not finish its in-flight writes", writer.name));
            }
        }
        let result = runtime.block_on(async {
            let client = Client::connect_with(shared.writer_options(node)).await?;
            write_to(shared, writer, &client, &mut sent_up_to, &mut log).await
        });
        if let Err(error) = result {
            shared.record_error("writer", &error);
        }
        node = (node + 1) % 3;
        pause_for(Duration::from_millis(20));
    }
}

/// Writes from the first unacknowledged sequence number until an error occurs or the workload stops.
async fn write_to(
    shared: &Shared,
    writer: &Writer,
    client: &Client,
    sent_up_to: &mut u64,
    log: &mut File,
) -> Result<(), Error> {
    let base = writer.acked();
    let in_flight = if is_serial(&writer.name) { 1 } else { IN_FLIGHT };
    let mut producer = client.producer(&writer.topic, in_flight);
    let mut next = base;
    loop {
        let keep_sending = !shared.is_stopping() || next < *sent_up_to;
        let step = async {
            if !keep_sending {
                return producer.flush().await;
            }
            let mut batch = Batch::default();
            for number in next..next + BATCH_RECORDS {
                let value = value(&writer.name, number);
                batch.push_parts(Some(writer.name.as_bytes()), &value, number);
            }
            writer.sent.fetch_max(next + BATCH_RECORDS, Ordering::SeqCst);
            producer.send(batch).await?;
            if in_flight == 1 { producer.flush().await } else { Ok(()) }
        };
        // A paused or partitioned node may not respond for a long time.
        let done = timeout(REQUEST_TIMEOUT, step).await.unwrap_or(Err(Error::TimedOut));
        let acked = base + producer.progress().stored_prefix;
        if acked > writer.acked() {
            writeln!(log, "{acked}").and_then(|()| log.sync_data()).unwrap();
            shared.record_ack(writer, acked);
        }
        if keep_sending {
            next += BATCH_RECORDS;
            if next <= *sent_up_to {
                shared.resent.fetch_add(BATCH_RECORDS, Ordering::Relaxed);
            }
            *sent_up_to = next.max(*sent_up_to);
        }
        done?;
        if !keep_sending {
            return Ok(());
        }
        sleep(BATCH_INTERVAL).await;
    }
}

/// Scans a topic on each node in turn, until the workload stops. This covers the starts and ends of faults.
fn scan_repeatedly(shared: &Shared, topic: &str, first_node: usize) {
    let runtime = runtime();
    for node in (0..3).cycle().skip(first_node).take_while(|_| !shared.is_stopping()) {
        let began = Instant::now();
        let is_complete = runtime.block_on(scan(shared, topic, node)).is_ok();
        // Scans grow with the topic, and must leave most of the CPU to the brokers and writers.
        let pause =
            Duration::from_millis(200) + if is_complete { 4 * began.elapsed() } else { Duration::ZERO };
        drop(wait_until_clear(pause, || (!shared.is_stopping()).then(String::new)));
    }
}

/// Reads a topic through `node` until every record has arrived that was acknowledged before the scan began,
/// and records a violation if one is missing. It cannot wait for an empty page: the writers never pause.
async fn scan(shared: &Shared, topic: &str, node: usize) -> Result<(), Error> {
    let acked = shared.acked_in(topic);
    let sent: Vec<u64> = acked.iter().map(|(writer, _)| writer.sent.load(Ordering::SeqCst)).collect();
    let missing = |checker: &ReadChecker| {
        let mut writers = acked.iter().zip(&sent);
        writers.find(|((writer, acked), _)| checker.first_missing(&writer.name) < *acked)
    };
    // A writer has one key, so a record that it sends from now on follows all that are acknowledged.
    let is_decided = |checker: &ReadChecker| {
        missing(checker).is_none_or(|((writer, _), sent)| checker.received_end(&writer.name) > *sent)
    };
    let violation = match read_until(shared.options(node), topic, is_decided).await {
        Ok(checker) => missing(&checker).map(|((writer, acked), _)| {
            let name = &writer.name;
            let number = checker.first_missing(&writer.name);
            format!("record {number} of {name} is missing, although {acked} were acknowledged before")
        }),
        Err(ReadError::Violation(violation)) => Some(violation),
        Err(ReadError::Client(error)) => {
            shared.record_error("reader", &error);
            return Err(error);
        }
    };
    match violation {
        Some(violation) => shared.record_violation(format!("a scan of {topic} on node {node}: {violation}")),
        None => drop(shared.full_scans.fetch_add(1, Ordering::Relaxed)),
    }
    Ok(())
}

#[derive(Debug)]
enum ReadError {
    Client(Error),
    Violation(String),
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

/// Reads a topic from the beginning, until `is_enough` holds or an empty page marks the end.
async fn read_until(
    options: Options,
    topic: &str,
    is_enough: impl Fn(&ReadChecker) -> bool,
) -> Result<ReadChecker, ReadError> {
    let client = Client::connect_with(options).await?;
    let mut fetch = Fetch { topic: Some(topic.to_owned().into()), max: 1000, ..Fetch::default() };
    let mut checker = ReadChecker::default();
    while !is_enough(&checker) {
        let page = client.fetch(fetch.clone()).await?;
        if page.count == 0 {
            break;
        }
        checker.check_page(&page).map_err(ReadError::Violation)?;
        fetch.cursor = Some(page.next_cursor);
    }
    Ok(checker)
}

/// Reads all of a topic that nobody writes to, through the broker at `address`.
#[track_caller]
pub(crate) fn read_to_end(address: &str, topic: &str) -> ReadChecker {
    let runtime = runtime();
    let mut checker = ReadChecker::default();
    let took = wait_until_clear(RECOVERY_TIMEOUT, || {
        match runtime.block_on(read_until(Options::new(address, "admin", "admin123"), topic, |_| false)) {
            Ok(all) => checker = all,
            Err(ReadError::Client(error)) if error.reason().is_some_and(Reason::is_retriable) => {
                return Some(error.to_string());
            }
            Err(error) => panic!("{topic} on {address}: {error:?}"),
        }
        None
    });
    took.unwrap_or_else(|error| panic!("{topic} on {address}: {error}"));
    checker
}

/// Consumes and commits as a group until the workload has stopped and every record is read.
fn run_group_consumer(shared: &Shared, topic: &str, first_node: usize) {
    let runtime = runtime();
    let mut checker = ReadChecker::default();
    let mut node = first_node;
    let mut stopping_since = None;
    loop {
        let read = runtime.block_on(read_as_group(shared, topic, node, &mut checker));
        match read {
            Ok(true) => return,
            Ok(false) => {}
            Err(ReadError::Client(error)) => shared.record_error("group", &error),
            Err(ReadError::Violation(violation)) => {
                return shared.record_violation(format!("the group of {topic}: {violation}"));
            }
        }
        if shared.is_stopping() {
            let since = *stopping_since.get_or_insert_with(Instant::now);
            if since.elapsed() > SHUTDOWN_TIMEOUT {
                return shared
                    .record_violation(format!("the consumer group of {topic} did not receive every record"));
            }
        }
        node = (node + 1) % 3;
        pause_for(Duration::from_millis(50));
    }
}

/// Consumes through one node until the workload stops. Returns whether every acknowledged record was
/// received.
async fn read_as_group(
    shared: &Shared,
    topic: &str,
    node: usize,
    checker: &mut ReadChecker,
) -> Result<bool, ReadError> {
    let client = Client::connect_with(shared.options(node)).await?;
    // Under one name, the consumer does not wait for the eviction of its predecessor on a failed node.
    let consumer = client.stream_consumer(topic).group("drill").member("drill");
    let mut consumer = consumer.reconnect_timeout(Duration::ZERO).open().await?;
    let mut read_at = Instant::now();
    loop {
        let is_stopping = shared.is_stopping();
        if let Ok(records) = timeout(Duration::from_millis(500), next_records(&mut consumer)).await {
            checker.check_page(records?.page()).map_err(ReadError::Violation)?;
            // A commit for each pushed batch could not keep up with the writers.
            while let Some(records) = next_records(&mut consumer).now_or_never() {
                checker.check_page(records?.page()).map_err(ReadError::Violation)?;
            }
            consumer.commit().await?;
            read_at = Instant::now();
        } else if is_stopping {
            let all = shared.acked_in(topic);
            let is_complete = all.iter().all(|(writer, acked)| checker.first_missing(&writer.name) >= *acked);
            if is_complete || read_at.elapsed() > 4 * REQUEST_TIMEOUT {
                return Ok(is_complete);
            }
        }
    }
}
