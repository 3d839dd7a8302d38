//! The soak: five nodes run every feature at once, with a fault every minute. See `docs/internals/drills.md`.

mod balance;
mod checker;
mod faults;
mod kafka;
mod ledger;
mod lists;
mod native;
mod samples;

use std::collections::BTreeMap;
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ::load::s3::{Minio, Proxy, variables};
use tokio::net::{TcpListener, TcpStream};

use self::checker::Shared;
use self::samples::{MIB, Samples, sum};
use super::rig::{RECOVERY_TIMEOUT, Rig, Volumes};
use super::{DrillConfig, Random, binary, env_number, log, metadata, pause_for, wait_until_clear};
use crate::process::TARGET_FAILED;

const NODES: usize = 5;
/// At the start and in a reshard. The cluster adds the other two by itself.
const VNODES: u32 = 3;
const BALANCE_DELAY: Duration = Duration::from_secs(5);
const BUCKET: &str = "soak";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// A shorter run is still filling its caches in its second quarter.
const LEVELLING_TIME: Duration = Duration::from_secs(40 * 60);
/// Longer than a reader may stall.
const RETENTION: Duration = Duration::from_secs(180);
/// `soak.py` has it too.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(45);
const TOPICS: [(&str, &str); 7] = [
    ("events", ""),
    ("state", ""),
    ("orders", " -p 3"),
    ("copies", " -p 2"),
    ("payments", " -p 2"),
    ("accounts", " -p 2"),
    ("clicks", " -p 10"),
];
const COMPACTED: [&str; 2] = ["state", "accounts"];
const TRANSACTIONAL: [&str; 2] = ["payments", "accounts"];

const SETTINGS: [(&str, &str); 30] = [
    ("CONNECTION_THREADS", "2"),
    // Small caches fill early in the run.
    ("MEMORY_LIMIT", "256MiB"),
    ("TIER_CACHE_BYTES", "8MiB"),
    // With the default, the Raft log would grow for most of the hour, in memory and on disk.
    ("RAFT_SNAPSHOT_BYTES", "256KiB"),
    ("SEGMENT_MAX_BYTES", "512KiB"),
    ("SCRUB_INTERVAL_MS", "2s"),
    ("SCRUB_SEGMENTS_PER_TICK", "1"),
    ("RETENTION_INTERVAL_MS", "5s"),
    ("RETENTION_ORPHAN_SWEEP", "known"),
    ("TRASH_RETENTION_MS", "60s"),
    ("GROUP_SESSION_TIMEOUT_MS", "15s"),
    ("AUTO_SPLIT_RECORDS_PER_SECOND", "50"),
    ("AUTO_SPLIT_AFTER_MS", "5s"),
    ("AUTO_MERGE_AFTER_MS", "15s"),
    ("KAFKA_PORT", "9092"),
    ("KAFKA_AUTO_CREATE", "false"),
    ("KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS", "20s"),
    ("KAFKA_GROUP_RETENTION_MS", "90s"),
    ("KAFKA_TRANSACTIONAL_ID_RETENTION_MS", "90s"),
    ("KAFKA_PRODUCER_RETENTION_MS", "120s"),
    ("TIER_BACKUP_INTERVAL_MS", "10s"),
    ("TIER_KEPT_PERIOD_MS", "40s"),
    ("TIER_KEPT_SPACING_MS", "20s"),
    ("TIER_SWEEP_INTERVAL_MS", "20s"),
    ("TIER_SCRUB_INTERVAL_MS", "10s"),
    ("TIER_SMALL_SEGMENT_BYTES", "256KiB"),
    ("TIER_SMALL_SEGMENT_AGE_MS", "15s"),
    ("TIER_LOCAL_MAX_AGE_MS", "20s"),
    // Longer than any fault delays a native producer's retry.
    ("TIER_PRODUCER_STATE_AGE_MS", "60s"),
    ("TIER_FOLD_ROWS", "2"),
];

/// Kinds of `malachi_log_events_total`, and other counters, that must rise during the load.
const NODE_EVENTS: [&str; 20] = [
    "range_split_by_load",
    "ranges_merged_by_load",
    "range_compacted",
    "segment_expired",
    "segment_failover",
    "replica_repaired",
    "segment_evicted",
    "backup_written",
    "objects_swept",
    "topic_undeleted",
    "trash_purged",
    "offsets_expired",
    "kafka_transaction_timed_out",
    "malachi_kafka_transactions_committed_total",
    "malachi_kafka_transactions_aborted_total",
    "malachi_tier_cache_misses_total",
    "vnode_moved",
    balance::RANGE_MOVES,
    "malachi_balance_moves_total{reason=\"load\"}",
    "malachi_balance_moves_total{reason=\"return\"}",
];
const CLIENT_EVENTS: [&str; 5] = [
    "records aborted",
    "scans after a tombstone expired",
    "native groups deleted",
    "Kafka topics deleted",
    "shifts of the load",
];
/// Gauges that must return to zero once the clients and topics are gone.
const LEFTOVERS: [&str; 7] = [
    "malachi_store_replicas",
    "malachi_ranges",
    "malachi_producers",
    "malachi_kafka_producers",
    "malachi_consumer_groups",
    "malachi_kafka_groups",
    "malachi_kafka_transactional_ids",
];

struct Soak {
    rig: Rig<NODES>,
    minio: Minio,
    minio_dir: tempfile::TempDir,
    proxy: Proxy,
    dir: PathBuf,
    random: Random,
    shared: Shared,
    samples: Samples,
    /// Each node's metadata at the last sample.
    states: Vec<Option<lists::States>>,
    /// The last value of each node's counters.
    counters: BTreeMap<(usize, &'static str), u64>,
}

pub(crate) fn run(config: DrillConfig) {
    let mut soak = Soak::start(config.seed);
    let result = catch_unwind(AssertUnwindSafe(|| {
        soak.run_load(config.duration);
        soak.verify_and_delete();
    }));
    soak.shared.lock().check("the run", result.map_err(|_| "ended early with a panic".to_owned()));
    soak.report(config);
}

/// The proxy listens on loopback, which a node cannot reach from its namespace.
async fn forward(listener: TcpListener, port: u16) {
    while let Ok((mut node, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut proxy = TcpStream::connect(("127.0.0.1", port)).await?;
            node.set_nodelay(true).and(proxy.set_nodelay(true))?;
            tokio::io::copy_bidirectional(&mut node, &mut proxy).await
        });
    }
}

impl Soak {
    fn start(seed: u64) -> Self {
        let dir = PathBuf::from(concat!(env!("CARGO_TARGET_TMPDIR"), "/soak"));
        drop(std::fs::remove_dir_all(&dir));
        std::fs::create_dir_all(dir.join("metrics")).unwrap();
        log(&format!("soak, SEED={seed}; the results are in {}", dir.display()));
        let minio_dir = tempfile::tempdir().unwrap();
        let minio = Minio::start(minio_dir.path(), BUCKET).unwrap();
        let proxy = Proxy::start(minio.port).unwrap();
        // The report judges the logs, so that an error does not end the run.
        let mut rig = Rig::<NODES>::prepare(&["", TARGET_FAILED], Volumes::Plain, |it| it.binary = binary());
        for (index, node) in rig.nodes.iter_mut().enumerate() {
            let listener =
                rig.runtime.block_on(TcpListener::bind((rig.hosts.test_addresses(index).0, 0))).unwrap();
            let own = [
                ("AWS_ENDPOINT_URL", format!("http://{}", listener.local_addr().unwrap())),
                ("MALACHI_ADVERTISED_ADDRESS", node.fixture.address()),
                ("MALACHI_INITIAL_VNODES", VNODES.to_string()),
                ("MALACHI_BALANCE_DELAY_MS", BALANCE_DELAY.as_millis().to_string()),
                ("MALACHI_RETENTION_MAX_AGE_MS", RETENTION.as_millis().to_string()),
            ];
            rig.runtime.spawn(forward(listener, proxy.port));
            node.fixture.env.extend(variables(proxy.port));
            node.fixture.env.extend(own.map(|(name, value)| (name.to_owned(), value)));
            node.fixture
                .env
                .extend(SETTINGS.map(|(name, value)| (format!("MALACHI_{name}"), value.to_owned())));
            std::os::unix::fs::symlink(
                dir.join(format!("node-{}.log", node.name)),
                node.fixture.output_path(),
            )
            .unwrap();
        }
        rig.start_nodes(&Vec::from_iter(0..NODES));
        let shared = Shared::new(seed, File::create(dir.join("journal.log")).unwrap());
        let random = Random::new(seed);
        let samples = Samples::default();
        let counters = BTreeMap::new();
        let soak =
            Self { rig, minio, minio_dir, proxy, dir, random, shared, samples, states: Vec::new(), counters };
        soak.command(&format!("tier enable s3://{BUCKET}/cluster"));
        let compact = format!(
            " --compact --set max.compaction.lag.ms=30000 --set delete.retention.ms={}",
            TOMBSTONE_RETENTION.as_millis()
        );
        for (topic, options) in TOPICS {
            let cleanup = if COMPACTED.contains(&topic) { &compact } else { "" };
            soak.command(&format!("topic create {topic}{options}{cleanup}"));
        }
        soak
    }

    fn run_load(&mut self, duration: Duration) {
        let interval = Duration::from_secs(env_number("FAULT_SECONDS").unwrap_or(60));
        let bootstrap =
            self.rig.nodes.each_ref().map(|node| format!("[{}]:9092", node.fixture.host)).join(",");
        let log = File::create(self.dir.join("kafka-clients.log")).unwrap();
        let _kafka = kafka::Clients::start(self.shared.clone(), &bootstrap, log);
        let began = Instant::now();
        self.shared.lock().began = began;
        let addresses = self.rig.nodes.each_ref().map(|node| node.fixture.address());
        let _native = native::start(&self.shared, &addresses, &self.rig.runtime);
        let mut faults = Vec::new();
        let mut next_fault = interval / 2;
        while began.elapsed() < duration {
            if faults.is_empty() {
                faults = faults::ALL.to_vec();
                self.random.shuffle(&mut faults);
            }
            if began.elapsed() >= next_fault {
                next_fault += interval;
                self.inject(faults.pop().unwrap());
            }
            pause_for(SAMPLE_INTERVAL);
            self.observe(began.elapsed());
        }
        self.settle();
        self.observe(began.elapsed());
        self.shared.lock().announce("killing all nodes");
        (0..NODES).for_each(|node| self.rig.kill(node));
        self.rig.spawn_nodes(&Vec::from_iter(0..NODES));
        self.wait("recovery", |soak| soak.rig.problem());
        self.shared.lock().is_writing = false;
        for what in ["the last writes", "the last reads"] {
            let due = Instant::now();
            self.wait(what, |soak| soak.shared.lock().behind(due).first().map(|it| format!("{it:?}")));
        }
    }

    fn observe(&mut self, elapsed: Duration) {
        if let Some(scrapes) = self.scrapes() {
            self.states =
                self.samples.take(elapsed.as_secs_f64() / 60.0, &self.rig.nodes, &scrapes, self.bucket_mib());
            self.samples.write(&self.dir);
            for (node, scrape) in scrapes.iter().enumerate() {
                let file = format!("metrics/{}-{:03}.txt", self.rig.nodes[node].name, elapsed.as_secs() / 60);
                std::fs::write(self.dir.join(file), scrape).unwrap();
                for event in NODE_EVENTS {
                    let logged = format!("malachi_log_events_total{{kind=\"{event}\"}}");
                    let count =
                        sum(scrape, if event.starts_with("malachi_") { event } else { &logged }) as u64;
                    let before = self.counters.insert((node, event), count).unwrap_or(0);
                    // A restart resets the counter.
                    self.shared.lock().count(event, count.checked_sub(before).unwrap_or(count));
                }
            }
        }
        let stalls = self.shared.lock().behind(Instant::now() - RECOVERY_TIMEOUT);
        for (name, stall) in stalls {
            self.shared.lock().check(&format!("stall of {name}"), Err(stall));
        }
        self.keep_data("data-at-first-finding");
    }

    fn verify_and_delete(&self) {
        let transactions = ["malachi_kafka_transactions_open", "malachi_kafka_transactions_ending"];
        self.wait("the last transactions", |soak| soak.nonzero(&transactions));
        self.shared.lock().commit_delay = Duration::ZERO;
        let worker = native::Worker { shared: self.shared.clone(), name: "last scan".to_owned() };
        for (topic, node) in native::SCANNED.into_iter().zip(&self.rig.nodes) {
            let result = self.rig.runtime.block_on(async { worker.scan(&node.admin().await, topic).await });
            self.shared.lock().check(topic, result.map_err(|error| error.to_string()));
            self.command(&format!("segment verify {topic}"));
        }
        self.wait("repair", |soak| soak.nonzero(&["malachi_segments_under_replicated"]));
        self.wait("full ISRs after the kill", Self::short_isr);
        metadata::assert_equal(&self.rig.nodes);
        self.keep_data("data-after-load");
        for topic in self.rig.nodes[0].topics(&self.rig.runtime) {
            self.command(&format!("topic delete {topic} --purge --yes"));
        }
        self.wait("an empty bucket", |soak| {
            // The kept backups still have their metadata.
            let mib = soak.bucket_mib();
            mib.is_none_or(|mib| mib > 0.05).then(|| format!("it has {mib:?} MiB"))
        });
        // This comes last, because a Kafka group outlives its killed members by almost the whole timeout.
        self.wait("empty nodes", |soak| soak.nonzero(&LEFTOVERS));
    }

    fn report(&self, config: DrillConfig) {
        let mut checker = self.shared.lock();
        for node in &self.rig.nodes {
            for line in std::fs::read_to_string(node.fixture.output_path()).unwrap().lines() {
                if let Some(at) = [" ERROR ", "panicked", TARGET_FAILED].iter().find_map(|it| line.find(it)) {
                    let message = line[at..].split('=').next().unwrap().trim();
                    checker.check(&format!("log of {}: {message}", node.name), Err(line.to_owned()));
                }
            }
        }
        for event in NODE_EVENTS.into_iter().chain(CLIENT_EVENTS) {
            if checker.counts.get(event).is_none_or(|count| *count == 0) {
                checker.check(event, Err("never happened".to_owned()));
            }
        }
        let mut text = format!("## Soak\n\nSeed {}, {:?}.\n\n", config.seed, config.duration);
        text += "| resource | median of each quarter | level |\n|---|---|---|\n";
        for (resource, medians, is_level) in self.samples.levels() {
            let verdict = match is_level {
                _ if config.duration < LEVELLING_TIME => "too short to judge",
                true => "yes",
                false => {
                    checker.check(&resource, Err(format!("does not level off: {medians:.0?}")));
                    "no"
                }
            };
            text += &format!("| {resource} | {medians:.0?} | {verdict} |\n");
        }
        text += "\n| capped list | entries | possible causes |\n|---|---:|---:|\n";
        for (list, events) in lists::CAUSES {
            let causes: u64 = events.iter().filter_map(|event| checker.counts.get(*event)).sum();
            let (entries, is_explained) = lists::judge(&self.states, list, causes);
            if !is_explained {
                checker.check(list, Err(format!("{entries} entries do not fit its cap or {causes} causes")));
            }
            text += &format!("| {list} | {entries} | {causes} |\n");
        }
        text += "\n| event | count |\n|---|---:|\n";
        text.extend(checker.counts.iter().map(|(event, count)| format!("| {event} | {count} |\n")));
        text += "\n| client | longest round |\n|---|---:|\n";
        text.extend(
            checker.workers.iter().map(|(name, (_, longest))| format!("| {name} | {longest:.0?} |\n")),
        );
        let findings = checker.findings.clone();
        drop(checker);
        text += &format!("\nFindings: {}\n\n", findings.len());
        text.extend(
            findings.iter().map(|(subject, (first, count))| format!("- {subject} ({count}): {first}\n")),
        );
        std::fs::write(self.dir.join("soak.md"), &text).unwrap();
        log(&text);
        self.keep_data("data-at-end");
        assert!(findings.is_empty(), "the logs and data are in {}", self.dir.display());
    }

    /// After a finding, copies the nodes' directories and the bucket, before retention deletes the evidence.
    fn keep_data(&self, name: &str) {
        let dir = self.dir.join(name);
        if self.shared.lock().findings.is_empty() || std::fs::create_dir(&dir).is_err() {
            return;
        }
        let nodes = self.rig.nodes.iter().map(|node| (node.name, &node.fixture.dir));
        for (name, from) in nodes.chain([("minio", &self.minio_dir)]) {
            // Files vanish meanwhile, so the status says nothing.
            drop(
                Command::new("cp")
                    .args(["-a", "--sparse=always"])
                    .arg(from.path())
                    .arg(dir.join(name))
                    .output(),
            );
        }
    }

    /// A problem that lasts is a finding.
    fn wait(&self, what: &str, problem: impl Fn(&Self) -> Option<String>) {
        let result = wait_until_clear(RECOVERY_TIMEOUT, || {
            problem(self).inspect(|_| pause_for(Duration::from_secs(1)))
        });
        self.shared.lock().note(&format!("{what}: {result:.1?}"));
        self.shared.lock().check(what, result.map(drop));
    }

    fn command(&self, line: &str) {
        self.wait(line, |soak| {
            // A command runs in its node's namespace, from which it cannot follow a redirect.
            let errors: Option<String> = (0..NODES).map(|node| soak.rig.cli(node, line).err()).collect();
            errors.inspect(|errors| soak.shared.lock().note(errors.trim()))
        });
    }

    fn scrapes(&self) -> Option<Vec<String>> {
        self.rig.nodes.iter().map(|node| node.fixture.http("/metrics")).collect()
    }

    fn nonzero(&self, gauges: &[&str]) -> Option<String> {
        let all = self.scrapes().unwrap_or_default().concat();
        let left = gauges.iter().map(|name| (name, all.contains(name).then(|| sum(&all, name))));
        let left = Vec::from_iter(left.filter(|(_, value)| *value != Some(0.0)));
        (!left.is_empty()).then(|| format!("{left:?}"))
    }

    fn bucket_mib(&self) -> Option<f64> {
        Some(self.minio.objects(BUCKET).ok()?.iter().map(|(_, bytes)| *bytes as f64 / MIB).sum())
    }
}
