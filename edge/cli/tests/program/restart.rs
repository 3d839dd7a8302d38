//! Restarts a real broker and checks that acknowledged records survive in order and that startup errors are
//! explained.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::process::Fixture;
use bytes::Bytes;
use client::{Batch, Client, Fetch, Producer};

async fn connect(fixture: &Fixture, user: &str, password: &str) -> Client {
    Client::connect(&fixture.address(), user, password).await.unwrap()
}

async fn admin(fixture: &Fixture) -> Client {
    connect(fixture, "admin", "admin123").await
}

/// Produces batches of `size` records from number `next` on, until a request fails. Calls `stop` once `count`
/// records are acknowledged. Returns how many were acknowledged in all.
async fn produce_until_stopped(
    mut producer: Producer,
    mut next: u64,
    size: u64,
    count: u64,
    stop: impl FnOnce(),
) -> u64 {
    let mut batch = || {
        next += size;
        numbered(next - size..next)
    };
    while producer.progress().stored_prefix < count {
        producer.send(batch()).await.unwrap();
    }
    let (retrying, mut retries) = tokio::sync::watch::channel(());
    producer.on_retry(move |_| retrying.send_replace(()));
    stop();
    tokio::select! {
        _ = retries.changed() => {}
        () = async { while producer.send(batch()).await.is_ok() {} } => {}
    }
    producer.progress().stored_prefix
}

/// Reads to the end of the topic. Returns the values and the final cursor.
async fn read_all(client: &Client, fetch: Fetch) -> (Vec<String>, Bytes) {
    let mut values = Vec::new();
    let mut fetch = Fetch { max: 1000, ..fetch };
    loop {
        let page = client.fetch(fetch.clone()).await.unwrap();
        let cursor = page.next_cursor.clone();
        if page.count == 0 {
            return (values, cursor);
        }
        let records = page.decode_records().unwrap();
        values.extend(records.into_iter().map(|record| String::from_utf8(record.value.to_vec()).unwrap()));
        fetch.cursor = Some(cursor);
    }
}

fn topic(name: &'static str) -> Fetch {
    Fetch { topic: Some(Bytes::from_static(name.as_bytes())), ..Fetch::default() }
}

fn numbered(numbers: std::ops::Range<u64>) -> Batch {
    let mut batch = Batch::default();
    for n in numbers {
        batch.push_parts(Some(b"key"), n.to_string().as_bytes(), n);
    }
    batch
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

#[test]
fn acknowledged_records_survive_a_crash_during_produce() {
    const BATCH: u64 = 7;
    // Small segments make some kills land while a segment is being sealed or opened.
    let fixture = Fixture::new().with("MALACHI_SEGMENT_MAX_BYTES", "20000");
    let broker = fixture.start();
    let runtime = runtime();
    runtime.block_on(async { admin(&fixture).await.create_topic("t", 0).await.unwrap() });
    let mut broker = Some(broker);
    let mut written = 0;
    for round in 1..=5 {
        let mut running = broker.take().unwrap_or_else(|| fixture.start());
        running.allow_log("segment replica is missing; sealed the segment as empty");
        let acknowledged = runtime.block_on(async {
            let producer = admin(&fixture).await.producer("t", 64);
            written + produce_until_stopped(producer, written, BATCH, 700 * round, || running.kill()).await
        });
        let mut running = fixture.start();
        running.allow_log("segment replica is missing; sealed the segment as empty");
        let (values, _) = runtime.block_on(async { read_all(&admin(&fixture).await, topic("t")).await });
        let found = values.len() as u64;
        assert!(found >= acknowledged, "round {round}: {found} of {acknowledged} acknowledged records");
        assert_eq!(found % BATCH, 0, "round {round}: batches are atomic");
        let expected: Vec<String> = (0..found).map(|n| n.to_string()).collect();
        assert!(values == expected, "round {round}: reordered, missing or duplicate records");
        written = found;
        broker = Some(running);
    }
}

#[test]
fn committed_positions_survive_restarts() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let runtime = runtime();
    runtime.block_on(async {
        let client = admin(&fixture).await;
        client.create_topic("t", 0).await.unwrap();
        client.produce_batch("t", numbered(0..10)).await.unwrap();
        let page = client.fetch(Fetch { max: 4, group: Some("g".into()), ..topic("t") }).await.unwrap();
        client.commit("t", b"g", page.next_cursor).await.unwrap();
    });
    broker.kill();
    let broker = fixture.start();
    runtime.block_on(async {
        let client = connect(&fixture, "consumer", "consumer123").await;
        let (values, cursor) = read_all(&client, Fetch { group: Some("g".into()), ..topic("t") }).await;
        assert_eq!(values, ["4", "5", "6", "7", "8", "9"]);
        client.commit("t", b"g", cursor).await.unwrap();
        let client = connect(&fixture, "producer", "producer123").await;
        client.produce_batch("t", numbered(10..12)).await.unwrap();
    });
    assert!(broker.stop().success());
    let _broker = fixture.start();
    runtime.block_on(async {
        let client = admin(&fixture).await;
        let (values, _) = read_all(&client, Fetch { group: Some("g".into()), ..topic("t") }).await;
        assert_eq!(values, ["10", "11"]);
        assert_eq!(read_all(&client, topic("t")).await.0.len(), 12);
    });
}

#[test]
fn graceful_shutdown_keeps_acknowledged_records_and_exits_0() {
    shut_down_under_load(Fixture::new());
}

#[test]
fn graceful_shutdown_works_on_a_shared_thread() {
    shut_down_under_load(Fixture::new().with_shared_thread());
}

fn shut_down_under_load(fixture: Fixture) {
    let mut broker = fixture.start();
    let runtime = runtime();
    let acknowledged = runtime.block_on(async {
        let client = admin(&fixture).await;
        client.create_topic("t", 0).await.unwrap();
        let poller = client.clone();
        // A long poll must not delay the shutdown.
        let poll =
            tokio::spawn(async move { poller.fetch(Fetch { wait_ms: 30_000, ..topic("none") }).await });
        let producer = admin(&fixture).await.producer("t", 64);
        let acknowledged = produce_until_stopped(producer, 0, 1, 100, || broker.terminate()).await;
        assert!(poll.await.unwrap().is_err());
        acknowledged
    });
    assert_eq!(broker.wait().code(), Some(0));
    let _broker = fixture.start();
    let (values, _) = runtime.block_on(async { read_all(&admin(&fixture).await, topic("t")).await });
    assert!(values.len() as u64 >= acknowledged);
}

#[test]
fn startup_errors_are_reported_in_one_line() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let same_port = Fixture { port: fixture.port, ..Fixture::new() };
    let (code, line) = same_port.start_expecting_failure();
    assert!(
        code == Some(1) && line.contains(&fixture.port.to_string()) && line.contains("MALACHI_TCP_PORT"),
        "{line}"
    );
    assert!(!same_port.log_dir().exists(), "nothing was touched");

    let same_dirs = Fixture::new()
        .with("MALACHI_LOG_DATA_DIR", fixture.log_dir().to_str().unwrap())
        .with("MALACHI_RA_DATA_DIR", fixture.raft_dir().to_str().unwrap());
    let (code, line) = same_dirs.start_expecting_failure();
    assert!(code == Some(1) && line.contains("in use by another process"), "{line}");

    let file_as_dir = Fixture::new();
    crate::process::write(&file_as_dir.log_dir(), "not a directory");
    let (code, line) = file_as_dir.start_expecting_failure();
    assert!(code == Some(1) && line.contains(file_as_dir.log_dir().to_str().unwrap()), "{line}");

    let (code, line) = Fixture::new().with("MALACHI_TCP_PORT", "99999").start_expecting_failure();
    assert!(code == Some(1) && line.contains("MALACHI_TCP_PORT") && line.contains("99999"), "{line}");
    assert!(broker.stop().success());
}

#[test]
fn unknown_data_format_is_refused_with_exit_78() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    runtime().block_on(async {
        let client = admin(&fixture).await;
        client.create_topic("t", 0).await.unwrap();
        client.produce_batch("t", numbered(0..3)).await.unwrap();
    });
    assert!(broker.stop().success());

    let marker = fixture.log_dir().join("malachi.format");
    let original = std::fs::read_to_string(&marker).unwrap();
    for (content, expected) in [
        ("format=9\nwritten_by=7.1.0\nrequires=7.0.0\n".to_owned(), "start release 7.0.0"),
        ("?".to_owned(), "not a valid marker"),
    ] {
        crate::process::write(&marker, &content);
        let (code, line) = fixture.start_expecting_failure();
        assert!(code == Some(78) && line.starts_with("REFUSING TO START (exit 78): "), "{line}");
        assert!(line.contains(expected), "{line}");
    }
    crate::process::write(&marker, &original);

    let _broker = fixture.start();
    let (values, _) = runtime().block_on(async { read_all(&admin(&fixture).await, topic("t")).await });
    assert_eq!(values, ["0", "1", "2"]);
}

#[test]
fn following_the_advice_for_a_lost_identity_file_keeps_the_records() {
    let fixture = Fixture { dir: tempfile::TempDir::with_prefix("it's ").unwrap(), ..Fixture::new() };
    let mut broker = fixture.start();
    runtime().block_on(async {
        let client = admin(&fixture).await;
        client.create_topic("t", 0).await.unwrap();
        client.produce_batch("t", numbered(0..3)).await.unwrap();
    });
    let refusal = |expected: &str| {
        let (code, line) = fixture.start_expecting_failure();
        assert!(code == Some(78) && line.contains(expected) && !line.contains("empty"), "{line}");
        line
    };
    let [log, raft] = [fixture.log_dir(), fixture.raft_dir()].map(|dir| dir.join("malachi.format"));
    let incarnation = fixture.log_dir().join("malachi.incarnation");
    for lost in [&[&log][..], &[&raft], &[&log, &raft], &[&incarnation]] {
        assert!(broker.stop().success());
        for path in lost {
            crate::process::write(path, "?");
            refusal("rename");
            std::fs::rename(path, path.with_extension("damaged")).unwrap();
        }
        for _ in lost.iter().filter(|path| path.ends_with("malachi.format")) {
            let line = refusal("malachi.format is missing");
            let command = line.split('`').nth(1).unwrap();
            assert!(std::process::Command::new("sh").args(["-c", command]).status().unwrap().success());
        }
        broker = fixture.start();
        let (values, _) = runtime().block_on(async { read_all(&admin(&fixture).await, topic("t")).await });
        assert_eq!(values, ["0", "1", "2"]);
    }
}

/// Every file and directory below `dir`, with its bytes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let bytes = (!path.is_dir()).then(|| std::fs::read(&path).unwrap());
            if bytes.is_none() {
                pending.push(path.clone());
            }
            found.insert(path, bytes);
        }
    }
    found
}

#[test]
fn an_adopted_log_directory_serves_none_of_the_old_records_and_keeps_them_all() {
    let fixture = Fixture::new().with("MALACHI_ADOPT_ORPHANED_LOG_DIR", "true");
    let run_broker = |numbers, expected: &[&str]| {
        let mut broker = fixture.start();
        broker.allow_log("boot::adoption");
        broker.allow_log("orphaned-");
        broker.allow_log("clock history is unreadable");
        runtime().block_on(async {
            let client = admin(&fixture).await;
            let _ = client.create_topic("t", 0).await;
            client.produce_batch("t", numbered(numbers)).await.unwrap();
            assert_eq!(read_all(&client, topic("t")).await.0, expected);
        });
        assert!(broker.stop().success());
    };
    run_broker(0..1, &["0"]);
    run_broker(1..2, &["0", "1"]);
    let [raft, log] = ["old-raft", "old-log"].map(|name| fixture.dir.path().join(name));
    std::fs::rename(fixture.raft_dir(), &raft).unwrap();
    run_broker(7..8, &["7"]);

    // Restore the original Raft directory and the orphaned log.
    let mut found = std::fs::read_dir(fixture.log_dir()).unwrap().map(|entry| entry.unwrap().path());
    std::fs::rename(found.find(|path| path.to_string_lossy().contains("/orphaned-")).unwrap(), &log).unwrap();
    for (old, dir) in [(raft, fixture.raft_dir()), (log, fixture.log_dir())] {
        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(old, dir).unwrap();
    }
    run_broker(2..3, &["0", "1", "2"]);
}

/// A refused start must not leave state behind that lets the next start succeed.
#[test]
fn records_without_their_metadata_are_refused_at_every_start() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    runtime().block_on(async {
        let client = admin(&fixture).await;
        client.create_topic("t", 0).await.unwrap();
        client.produce_batch("t", numbered(0..3)).await.unwrap();
    });
    assert!(broker.stop().success());
    let hidden = fixture.dir.path().join("hidden");
    std::fs::rename(fixture.raft_dir(), &hidden).unwrap();
    let log = contents(&fixture.log_dir());
    assert!(log.keys().any(|path| path.extension().is_some_and(|extension| extension == "log")));

    let marker = fixture.log_dir().join("malachi.format");
    let raft = fixture.raft_dir();
    let copy_marker = || {
        for name in ["malachi.format", "malachi.node"] {
            std::fs::copy(fixture.log_dir().join(name), raft.join(name)).unwrap();
        }
    };
    let cases: [(&str, &dyn Fn()); 4] = [
        ("no Raft directory", &|| {}),
        ("an empty one", &|| std::fs::create_dir(&raft).unwrap()),
        ("one with a marker only", &|| {
            copy_marker();
        }),
        // Without either marker, only its segments show that the log directory is not new.
        ("no markers", &|| {
            std::fs::remove_file(&marker).unwrap();
            std::fs::remove_file(raft.join("malachi.format")).unwrap();
        }),
    ];
    for (case, prepare) in cases {
        prepare();
        let before = (contents(&fixture.log_dir()), raft.exists().then(|| contents(&raft)));
        for start in 1..=2 {
            let (code, line) = fixture.start_expecting_failure();
            assert_eq!(code, Some(78), "{case}, start {start}: {line}");
            let shown = fixture.log_dir().display().to_string();
            assert!(line.starts_with("REFUSING TO START (exit 78): ") && line.contains(&shown), "{line}");
            assert!(line.contains("unknown to"), "{case}, start {start}: {line}");
            let after = (contents(&fixture.log_dir()), raft.exists().then(|| contents(&raft)));
            assert!(after == before, "{case}, start {start}: a refusal changes nothing");
        }
    }

    std::fs::write(&marker, log[&marker].as_ref().unwrap()).unwrap();
    // A Raft directory from another, otherwise unused cluster still carries that cluster's id.
    let other = Fixture::new();
    assert!(other.start().stop().success());
    std::fs::remove_dir_all(&raft).unwrap();
    std::fs::rename(other.raft_dir(), &raft).unwrap();
    copy_marker();
    for start in 1..=2 {
        let (code, line) = fixture.start_expecting_failure();
        assert!(code == Some(78) && line.contains("belongs to cluster"), "start {start}: {line}");
        assert!(contents(&fixture.log_dir()) == log, "start {start}: a refusal changes no record");
    }

    std::fs::remove_dir_all(&raft).unwrap();
    std::fs::rename(&hidden, &raft).unwrap();
    assert!(contents(&fixture.log_dir()) == log);
    let broker = fixture.start();
    runtime().block_on(async {
        let client = admin(&fixture).await;
        assert_eq!(read_all(&client, topic("t")).await.0, ["0", "1", "2"]);
        client.produce_batch("t", numbered(3..5)).await.unwrap();
        assert_eq!(read_all(&client, topic("t")).await.0, ["0", "1", "2", "3", "4"]);
    });
    assert!(broker.stop().success());
}
