//! Compares backup and restore with copying the same files: `make bench NAME=backup MIB=2048`.
//!
//! The baseline is `cp -r` and then `sync`, because both commands make their output durable too. Every step starts
//! with its input evicted from the page cache, like data that is larger than memory.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use client::{Batch, Error};
use load::Process;

use crate::broker::Broker;
use crate::probe::print_line;
use crate::setting;

const TOPIC: &str = "data";
const BATCH_KIB: u64 = 128;

/// Runs a shell script with the given `$0`, `$1` and so on. Returns its seconds and its sampled peak memory in MiB.
async fn measure(script: &str, arguments: &[&Path]) -> (f64, u64) {
    let (started, mut peak_bytes) = (Instant::now(), 0);
    let child = Command::new("sh").args(["-ec", script]).args(arguments).stdout(Stdio::null()).spawn();
    let mut child = child.expect("failed to start a shell");
    while child.try_wait().expect("failed to poll the command").is_none() {
        peak_bytes = Process(child.id()).peak_resident_bytes().max(peak_bytes);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(child.wait().is_ok_and(|status| status.success()), "{script} failed");
    (started.elapsed().as_secs_f64(), peak_bytes >> 20)
}

/// Times `malachi COMMAND`, which reads `input`, against a copy of `input`.
async fn compare(program: &str, broker: &Broker, command: &str, input: &Path) {
    let evict = r#"sync -f "$0"; find "$0" -type f -exec dd if={} iflag=nocache count=0 status=none \;"#;
    let (copy, location) = (broker.dir().join("copy"), broker.dir().join("backup"));
    measure(evict, &[input]).await;
    // Only the segments' directories: the log directory also has preallocated files.
    let cp = r#"mkdir "$1"; find "$0" -type d -name '*-r*-s*' -exec cp -r --reflink=never -t "$1" {} +"#;
    let (baseline, _) = measure(&format!(r#"{cp}; sync -f "$1""#), &[input, &copy]).await;
    std::fs::remove_dir_all(&copy).expect("failed to remove the copy");
    measure(evict, &[input]).await;
    let script = format!(r#"exec "$0" {command} "$1" --port {}"#, broker.port());
    let (seconds, mib) = measure(&script, &[program.as_ref(), &location]).await;
    let ratio = baseline / seconds;
    print_line(&format!(
        "{command}: {seconds:.2} s, cp {baseline:.2} s: {ratio:.2} of its speed, in {mib} MiB"
    ));
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let records = setting("MIB", 2048) * 1024;
    let mut broker = Broker::new(program);
    let client = broker.start().await;
    client.create_topic(TOPIC, 0).await?;
    for _ in 0..records / BATCH_KIB {
        let mut batch = Batch::default();
        (0..BATCH_KIB).for_each(|_| batch.push_parts(None, &[b'x'; 1024], 0));
        client.produce_batch(TOPIC, batch).await?;
    }
    print_line(&format!("{records} records of 1 KiB"));
    compare(program, &broker, "backup create", &broker.dir().join("log")).await;
    broker.kill();
    for name in ["log", "raft"] {
        std::fs::remove_dir_all(broker.dir().join(name)).expect("failed to remove a data directory");
    }
    let client = broker.start().await;
    compare(program, &broker, "restore", &broker.dir().join("backup")).await;
    let (mut consumer, mut read) = (client.consumer(TOPIC).max(1000).open().await?, 0);
    while read < records {
        let count = consumer.poll().await?.count;
        assert!(count > 0, "only {read} records were restored");
        read += u64::from(count);
    }
    Ok(())
}
