//! An import has every record or fails, and its groups skip none.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use client::{ImportedOffset, TopicImport};
use kafka::batch::{Builder, Record, gap_marker};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::{ConsumerGroupHeartbeatRequest, FetchRequest};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::import::{admin, append, assert_fails, parse};
use crate::kafka_offsets::{commit, offset};
use crate::mirror::{create, read_frame};
use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port::{connect, with_kafka};

const COMPACTED: [(&str, &str); 1] = [("cleanup.policy", "compact")];

type Edit = Box<dyn Fn(&FetchRequest, &mut PartitionData) + Send>;

/// Sits before a source, and edits its responses to fetches.
struct Relay {
    address: String,
    edit: Mutex<Edit>,
}

impl Relay {
    async fn start() -> (Arc<Self>, Fixture) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (source, port) = with_kafka(Fixture::new().with("MALACHI_KAFKA_ADVERTISED_ADDRESS", &address));
        let relay = Arc::new(Self { address, edit: Mutex::new(Box::new(|_, _| {})) });
        tokio::spawn(relay.clone().serve(listener, port));
        (relay, source)
    }

    fn set(&self, edit: impl Fn(&FetchRequest, &mut PartitionData) + Send + 'static) {
        *self.edit.lock().unwrap() = Box::new(edit);
    }

    fn import(&self, target: &Fixture, options: &str) -> Result<String, String> {
        target.run(&format!("import kafka {} --json {options}", self.address))
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, port: u16) {
        while let Ok((importer, _)) = listener.accept().await {
            tokio::spawn(self.clone().pass_on(importer, port));
        }
    }

    async fn pass_on(self: Arc<Self>, mut importer: TcpStream, port: u16) -> std::io::Result<()> {
        let mut source = TcpStream::connect(("127.0.0.1", port)).await?;
        loop {
            let request = Bytes::from(read_frame(&mut importer).await?);
            source.write_all(&request).await?;
            let mut frame = Bytes::from(read_frame(&mut source).await?);
            let kafka::Decoded { header, request, .. } = kafka::decode(request.slice(4..)).unwrap();
            if let kafka::Request::Fetch(fetch) = request {
                let (_, mut response) =
                    kafka::client::response::<FetchRequest>(header.version, frame).unwrap();
                for data in response.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    self.edit.lock().unwrap()(&fetch, data);
                }
                frame = kafka::encode(&header, response.into()).unwrap();
            }
            importer.write_all(&frame).await?;
        }
    }
}

/// Writes one record at `offset` in partition 0.
async fn put(topic: &TopicImport, offset: u64, key: &str, timestamp: i64) {
    let mut batch = Builder::new(offset.cast_signed(), 0);
    batch.push(offset.cast_signed(), &Record::new(timestamp, Some(key.as_bytes()), Some(key.as_bytes())));
    topic.append(0, offset..offset + 1, batch.finish(None)).await.unwrap();
}

/// The target's side of the import of `name`.
async fn copy_of(target: &Fixture, name: &str) -> TopicImport {
    let client = admin(target).await;
    client.import(name, &client.describe_setup(name).await.unwrap().import.unwrap().source)
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_responses_pass_no_offset_of_a_compacted_topic() {
    let (relay, source) = Relay::start().await;
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    let topic = create(&admin(&source).await, "t", &COMPACTED).await;
    // The middle and the tail are compacted.
    append(&topic, 0..10, "a").await;
    append(&topic, 10..20, "b").await;

    relay.set(|_, data| data.records = None);
    for options in ["", "--finish --yes", "--allow-gaps --allow-stale"] {
        let result = relay.import(&target, &format!("--retry-timeout 1s {options}"));
        assert_fails(result, "import_source_failed", "no batch for offsets 0 to 19");
    }
    assert_eq!(copy_of(&target, "t").await.ends().await.unwrap(), [0]);

    let responses = AtomicUsize::new(0);
    relay.set(move |_, data| {
        if responses.fetch_add(1, SeqCst) < 14 {
            data.records = None;
        }
    });
    assert_eq!(parse(relay.import(&target, "--finish --yes"))["compared_records"], 2);
    assert_eq!(target.run("consume t").unwrap(), "a\nb\n");
    assert_eq!(copy_of(&target, "t").await.ends().await.unwrap(), [20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_of_an_open_transaction_proves_that_the_offsets_before_it_are_unused() {
    let (relay, source) = Relay::start().await;
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    let topic = create(&admin(&source).await, "t", &COMPACTED).await;
    topic.append(0, 0..10, Bytes::new()).await.unwrap();
    relay.set(|fetch, data| data.records = (fetch.isolation_level == 0).then(|| gap_marker(10)));
    assert_eq!(parse(relay.import(&target, "--retry-timeout 1s"))["remaining_offsets"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_message_stops_the_import_without_a_retry() {
    let (relay, source) = Relay::start().await;
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    append(&create(&admin(&source).await, "t", &[]).await, 0..1, "a").await;
    relay.set(|_, data| {
        data.error_code = kafka::ErrorCode::CorruptMessage.code();
        data.records = None;
    });
    for options in ["", "--finish --yes"] {
        let report = relay.import(&target, &format!("--retry-timeout 1s {options}")).unwrap_err();
        assert!(!report.contains("retrying"), "{report}");
        assert_fails(
            Err(report),
            "import_source_failed",
            "lost or damaged records at offset 0 of partition 0",
        );
    }
    assert_eq!(parse(target.run("topic describe t --json"))["mirror"]["stopped"], "invalid_batch");
    relay.set(|_, _| {});
    assert_eq!(parse(relay.import(&target, "--finish --yes"))["compared_records"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_finds_the_records_that_a_mirror_or_a_promoted_topic_lacks() {
    let (relay, source) = Relay::start().await;
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    let theirs = admin(&source).await;
    let bad = create(&theirs, "bad", &COMPACTED).await;
    let replaced = create(&theirs, "replaced", &COMPACTED).await;
    let trimmed = create(&theirs, "trimmed", &[]).await;
    assert_fails(relay.import(&target, "--verify"), "import_refused", "no selected topic was imported");
    relay.import(&target, "").unwrap();
    for (offset, key) in [(0, "a"), (1, "b"), (2, "c")] {
        for topic in [&bad, &replaced, &trimmed] {
            put(topic, offset, key, 1).await;
        }
    }
    for name in ["bad", "replaced"] {
        copy_of(&target, name).await.append(0, 0..1, Bytes::new()).await.unwrap();
    }
    relay.import(&target, "").unwrap();
    copy_of(&target, "trimmed").await.trim(&[2]).await.unwrap();
    // The mirror has yet to get the successor of the record that it lacks.
    put(&replaced, 3, "a", 1).await;
    let report = parse(relay.import(&target, "--verify --exclude-topics bad"));
    assert_eq!(json!([report["compared_records"], report["remaining_offsets"]]), json!([3, 1]));
    assert_fails(relay.import(&target, "--verify"), "import_mismatch", "found 1 difference");

    target.run("import force-finish --yes --allow-expiry").unwrap();
    target.run("produce trimmed --sample 3").unwrap();
    assert_eq!(parse(relay.import(&target, "--verify --topics trimmed"))["compared_records"], 1);
    assert_fails(relay.import(&target, "--verify --topics bad"), "import_mismatch", "at offset 0 ");
    assert_fails(relay.import(&target, "--verify"), "import_mismatch", "found 2 difference");
}

#[tokio::test(flavor = "multi_thread")]
async fn timestamps_far_ahead_are_kept_and_so_is_the_limit_of_the_source() {
    const LIMIT: &str = "message.timestamp.after.max.ms";
    const MICROSECONDS: i64 = 1_800_000_000_000_000;
    let (relay, source) = Relay::start().await;
    let source = source.with("MALACHI_KAFKA_BROKER_CONFIG", &format!("log.{LIMIT}=86400000"));
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    put(&create(&admin(&source).await, "t", &[]).await, 0, "a", MICROSECONDS).await;
    assert_eq!(parse(relay.import(&target, "--finish --yes"))["compared_records"], 1);
    assert!(target.run("consume t --format json").unwrap().contains(&MICROSECONDS.to_string()));
    assert_eq!(parse(target.run("topic describe t --json"))["settings"][LIMIT], "86400000");
}

fn with_open_kafka_port() -> (Fixture, u16) {
    with_kafka(Fixture::new().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"))
}

#[test]
fn group_reads_a_partition_that_the_source_has_added() {
    let (source, source_port) = with_open_kafka_port();
    let (target, port) = with_open_kafka_port();
    let _brokers = [source.start(), target.start()];
    let import =
        |options: &str| target.run(&format!("import kafka 127.0.0.1:{source_port} {options}")).unwrap();
    source.run("topic create t --partitions 1").unwrap();
    for group in ["early", "late"] {
        commit(&mut connect(source_port), group);
    }
    import("--groups early");
    commit(&mut connect(port), "local");
    source.run("topic alter t --partitions 2 --yes").unwrap();
    source.run("produce t --partition 1 --sample 1").unwrap();
    // As if the source were lost before the next checkpoint of `early`. The standby has never seen `late`.
    import("--groups late");
    target.run("import force-finish --yes").unwrap();
    let offsets = ["early", "local", "late", "unknown"].map(|group| offset(&mut connect(port), group, 1));
    assert_eq!(offsets, [0, 0, 0, -1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_without_a_commit_begins_at_a_start_that_moves() {
    let (source, source_port) = with_open_kafka_port();
    let (target, port) = with_open_kafka_port();
    let _brokers = [source.start(), target.start()];
    let import =
        |options: &str| target.run(&format!("import kafka 127.0.0.1:{source_port} {options}")).unwrap();
    let topic = admin(&source).await.import("t", "test");
    topic.create(&[5, 3], &[], false).await.unwrap();
    append(&topic, 5..6, "a").await;
    append(&topic, 6..7, "b").await;
    let elsewhere = ImportedOffset { partition: 1, offset: 3, metadata: String::new() };
    topic.set_offsets("g", vec![elsewhere]).await.unwrap();
    import("");
    assert_eq!(offset(&mut connect(port), "g", 0), 5);
    topic.trim(&[6, 3]).await.unwrap();
    import("--finish --yes");
    assert_eq!(offset(&mut connect(port), "g", 0), 6);
}

#[test]
fn group_reads_a_new_topic_that_it_is_assigned_unless_it_never_commits() {
    let (source, source_port) = with_open_kafka_port();
    let (target, port) = with_open_kafka_port();
    let _brokers = [source.start(), target.start()];
    source.run("topic create earlier --partitions 1").unwrap();
    source.run("produce earlier --sample 1").unwrap();
    source.run("consume earlier --group commits").unwrap();
    source.run("topic create t --partitions 1").unwrap();
    source.run("produce t --sample 1").unwrap();
    let groups = ["commits", "never"];
    for group in groups {
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(kafka::string(group).into())
            .with_member_id("m".into())
            .with_rebalance_timeout_ms(60_000)
            .with_topic_partitions(Some(Vec::new()))
            .with_subscribed_topic_names(Some(vec![kafka::string("t").into()]));
        let mut member = connect(source_port);
        wait_for("an assignment", || {
            member.call(join.clone()).unwrap().assignment.is_some_and(|it| !it.topic_partitions.is_empty())
        });
    }
    target.run(&format!("import kafka 127.0.0.1:{source_port}")).unwrap();
    target.run("import force-finish --yes").unwrap();
    assert_eq!(groups.map(|group| offset(&mut connect(port), group, 0)), [0, -1]);
}
