//! `malachi import`, with a second broker's Kafka port as the source. `compat/` imports from real Kafka.

use std::ops::Range;
use std::process::Stdio;
use std::sync::Arc;

use client::{Client, ImportedOffset, TopicImport};
use kafka::batch::{Builder, Record};
use kafka::messages::ConsumerGroupHeartbeatRequest;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use crate::process::node::{Node, runtime, wait_converged};
use crate::process::{Fixture, ports, wait_for, write};
use crate::security::authentication::kafka_port;

#[track_caller]
pub(crate) fn assert_fails(result: Result<String, String>, code: &str, cause: &str) {
    let report = result.unwrap_err();
    assert!(report.contains(code) && report.contains(cause), "{report}");
}

#[track_caller]
pub(crate) fn parse(result: Result<String, String>) -> Value {
    serde_json::from_str(&result.unwrap()).unwrap()
}

/// Writes a record at the first of `offsets` in partition 0, and leaves the others unused.
pub(crate) async fn append(topic: &TopicImport, offsets: Range<u64>, value: &str) {
    let mut batch = Builder::new(offsets.start.cast_signed(), 0);
    batch.push(offsets.start.cast_signed(), &Record::new(1, None, Some(value.as_bytes())));
    topic.append(0, offsets, batch.finish(None)).await.unwrap();
}

#[test]
fn acls_are_imported_as_written() {
    let [port] = ports::allocate();
    let source = Fixture::new().with("MALACHI_KAFKA_PORT", &port.to_string());
    let target = Fixture::new();
    let _kafka = source.start();
    let _broker = target.start();
    source.run("acl add allow * all --topic orders.*").unwrap();
    source.run("acl add deny CN=shop alter --cluster --from 10.0.0.1").unwrap();
    let rules = parse(source.run("acl list --json"));
    assert_eq!(rules.as_array().unwrap().len(), 2);
    for (option, expected) in [(" --dry-run", json!([])), ("", rules.clone())] {
        assert_eq!(parse(target.run(&format!("import acls 127.0.0.1:{port} --json{option}"))), rules);
        assert_eq!(parse(target.run("acl list --json")), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_resumes_and_stops_where_the_clusters_differ() {
    let [port] = ports::allocate();
    let source = Fixture::new().with("MALACHI_KAFKA_PORT", &port.to_string());
    let target = Fixture::new();
    let kafka = source.start();
    let _broker = target.start();
    let line = |options: &str| format!("import kafka 127.0.0.1:{port} --json {options}");
    let import = |options: &str| target.run(&line(options));
    let connect = async |it: &Fixture| Client::connect(&it.address(), "admin", "admin123").await.unwrap();
    let theirs = connect(&source).await;
    let ours = connect(&target).await;
    // The import operations give the source's topics their starts, holes and groups.
    let [good, bad] = ["good", "bad"].map(|name| theirs.import(name, "test"));
    let retention = [("retention.ms".to_owned(), "123456789".to_owned())];
    for topic in [&good, &bad] {
        topic.create(&[10, 0], &retention, false).await.unwrap();
        append(topic, 10..15, "first").await;
    }
    assert_eq!(parse(import("--dry-run"))["remaining_offsets"], 10);
    assert!(ours.topics("").await.unwrap().is_empty());
    assert_eq!(parse(import(""))["copied_records"], 2);
    let setup = ours.describe_setup("bad").await.unwrap();
    assert!(setup.settings.contains(&retention[0]));

    let copy = ours.import("bad", &setup.import.unwrap().source);
    append(&copy, 15..16, "ours").await;
    assert_fails(import(""), "import_source_changed", "truncated");
    append(&bad, 15..20, "theirs").await;
    assert_fails(import("--finish --yes"), "import_mismatch", "offset 15");
    assert_fails(import("--allow-gaps"), "import_mismatch", "offset 15");
    ours.delete_topic("bad").await.unwrap();
    wait_for("a new copy", || import("").is_ok());
    append(&bad, 20..25, "expired").await;
    bad.trim(&[22, 0]).await.unwrap();
    assert_fails(import(""), "import_source_changed", "offsets 20 to 21");
    assert_eq!(parse(import("--allow-gaps"))["remaining_offsets"], 0);
    bad.finish().await.unwrap();
    theirs.delete_topic("bad").await.unwrap();
    assert_fails(import("--finish --yes"), "import_source_changed", "no longer in Kafka");
    wait_for("the name to be free", || source.run("topic create bad --partitions 2").is_ok());
    assert_fails(import(""), "import_source_changed", "recreated");

    let mut follower = target.cli(&line("--topics good --follow")).stderr(Stdio::null()).spawn().unwrap();
    let consume = |options: &str| target.run(&format!("consume good {options}")).unwrap();
    append(&good, 15..16, "second").await;
    wait_for("the follower to copy", || consume("").contains("second"));
    kafka.kill();
    let kafka = source.start();
    let good = connect(&source).await.import("good", "test");
    append(&good, 16..17, "third").await;
    wait_for("the follower to reconnect", || consume("").contains("third"));
    follower.kill().unwrap();
    follower.wait().unwrap();

    append(&good, 17..18, "fourth").await;
    good.trim(&[15, 0]).await.unwrap();
    for (group, offset) in [("behind", 17), ("ahead", 99)] {
        good.set_offsets(group, vec![ImportedOffset { partition: 0, offset, metadata: String::new() }])
            .await
            .unwrap();
    }
    let elsewhere = ImportedOffset { partition: 1, offset: 0, metadata: String::new() };
    good.set_offsets("partial", vec![elsewhere]).await.unwrap();
    let report = parse(import("--exclude-topics b.* --finish --yes"));
    let fields = ["copied_records", "compared_records", "groups", "finished"].map(|name| &report[name]);
    assert_eq!(json!(fields), json!([1, 3, ["ahead", "behind", "partial"], true]));
    // The other groups lack a commit only in the empty partition.
    assert_eq!(report["warnings"].to_string().matches("has no commit").count(), 1, "{report}");
    assert!(report["warnings"].to_string().contains("beyond the end"), "{report}");
    assert_eq!([consume(""), consume("--group behind")], ["second\nthird\nfourth\n", "fourth\n"]);
    assert_eq!(parse(import("--topics good --finish --yes"))["finished"], true);

    kafka.kill();
    assert_fails(import("--finish --yes"), "import_source_failed", "refused");
    for (option, topics) in [("--dry-run", json!(["bad"])), ("--yes", json!(["bad"])), ("--yes", json!([]))] {
        assert_eq!(parse(target.run(&format!("import force-finish --json {option}")))["topics"], topics);
    }
}

#[test]
fn finish_waits_for_a_kip_848_member_that_has_never_committed() {
    let (source, port) = kafka_port::with_kafka(Fixture::new());
    let target = Fixture::new();
    let _brokers = (source.start(), target.start());
    source.run("topic create t --partitions 1").unwrap();
    let beat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(kafka::string("g").into())
        .with_member_id("m".into());
    let join = beat
        .clone()
        .with_rebalance_timeout_ms(60_000)
        .with_topic_partitions(Some(Vec::new()))
        .with_subscribed_topic_names(Some(vec![kafka::string("t").into()]));
    let mut member = kafka_port::connect(port);
    wait_for("an assignment", || {
        member.call(join.clone()).unwrap().assignment.is_some_and(|it| !it.topic_partitions.is_empty())
    });
    let finish = || target.run(&format!("import kafka 127.0.0.1:{port} --json --finish --yes"));
    assert_fails(finish(), "import_source_active", "still consumes");
    assert_eq!(member.call(beat.with_member_epoch(-1)).unwrap().error_code, 0);
    assert_eq!(parse(finish())["finished"], true);
}

/// A broker that demands a login over TLS. Its certificate is for `host`, and `login` has a part of its properties.
fn secure_source(host: &str) -> (Fixture, u16) {
    let mut fixture = Fixture::new();
    let [port] = ports::allocate();
    fixture.run(&format!("cert init --dir . n1={host}")).unwrap();
    for (name, file) in [("MALACHI_TLS_CERTFILE", "n1.pem"), ("MALACHI_TLS_KEYFILE", "n1-key.pem")] {
        fixture.env.push((name.to_owned(), fixture.dir.path().join(file).display().to_string()));
    }
    let fixture = fixture
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_KAFKA_PORT", &port.to_string())
        .with("MALACHI_KAFKA_ADVERTISED_ADDRESS", &format!("127.0.0.1:{port}"))
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "none")
        .with("MALACHI_KAFKA_SCRAM", "true")
        .with("KAFKA_SASL_PASSWORD", "admin123");
    write(
        &fixture.dir.path().join("login"),
        "security.protocol=SASL_SSL\nssl.ca.location=ca.pem\nsasl.username=admin",
    );
    (fixture, port)
}

#[test]
fn properties_may_come_from_windows_and_contain_the_ca() {
    let (fixture, port) = secure_source("127.0.0.1");
    let _broker = fixture.start();
    let ca = std::fs::read_to_string(fixture.dir.path().join("ca.pem")).unwrap();
    let text = format!(
        "\u{feff}security.protocol=SASL_SSL\r\nsasl.username=admin\r\nsasl.mechanism=PLAIN\r\n\
         ssl.truststore.certificates={}\r\n",
        ca.trim().replace('\n', " \\\r\n  ")
    );
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.as_bytes(), &utf16[..]] {
        std::fs::write(fixture.dir.path().join("saved"), bytes).unwrap();
        fixture.run(&format!("import acls 127.0.0.1:{port} --source-config saved --dry-run")).unwrap();
    }
}

#[test]
fn empty_identification_algorithm_accepts_another_host_but_no_other_ca() {
    let (fixture, port) = secure_source("other.example");
    let _broker = fixture.start();
    fixture.run("cert init --dir foreign n1=127.0.0.1").unwrap();
    let acls = |ca: &str, algorithm: &str| {
        fixture.run(&format!(
            "import acls 127.0.0.1:{port} --dry-run --source-config login -Xsasl.mechanism=PLAIN \
             -Xssl.ca.location={ca} -Xssl.endpoint.identification.algorithm={algorithm}"
        ))
    };
    assert_fails(acls("ca.pem", "https"), "import_source_failed", "not valid for name");
    acls("ca.pem", "").unwrap();
    assert_fails(acls("foreign/ca.pem", ""), "import_source_failed", "certificate");
}

#[test]
fn importer_logs_in_over_tls() {
    let (fixture, port) = secure_source("127.0.0.1");
    let _broker = fixture.start();
    fixture.run("topic create t --partitions 1 --ca ca.pem").unwrap();
    let import = |mechanism: &str| {
        fixture.run(&format!(
            "import kafka 127.0.0.1:{port} --ca ca.pem --source-config login -Xsasl.mechanism={mechanism}"
        ))
    };
    // The broker is its own source, so an importer that has read the topic finds its name taken.
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        assert_fails(import(mechanism), "import_refused", "already exists here");
    }
    assert_fails(import("SCRAM-SHA-256 -Xsasl.password=wrong"), "import_source_failed", "cannot log in");
    fixture.run("cert init --dir foreign n1=127.0.0.1").unwrap();
    assert_fails(import("PLAIN -Xssl.ca.location=foreign/ca.pem"), "import_source_failed", "certificate");
}

pub(crate) async fn admin(fixture: &Fixture) -> Client {
    Client::connect(&fixture.address(), "admin", "admin123").await.unwrap()
}

/// An application in the source, which is as fast as can harm. It writes its output, and then what depends on that.
struct Pipeline {
    /// If set, it writes a schema and a record before each request. Otherwise it commits before each listing of groups.
    writes_schemas: bool,
    input: TopicImport,
    output: TopicImport,
    processed: Mutex<u64>,
}

impl Pipeline {
    const INPUTS: u64 = 10;

    async fn step(&self) {
        let mut processed = self.processed.lock().await;
        let next = *processed;
        *processed += 1;
        append(&self.output, next..next + 1, "output").await;
        if self.writes_schemas {
            return append(&self.input, next..next + 1, "record").await;
        }
        let commit = ImportedOffset { partition: 0, offset: next + 1, metadata: String::new() };
        self.input.set_offsets("pipeline", vec![commit]).await.unwrap();
    }

    async fn serve(self, listener: TcpListener, port: u16) {
        let pipeline = Arc::new(self);
        while let Ok((importer, _)) = listener.accept().await {
            tokio::spawn(pipeline.clone().relay(importer, port));
        }
    }

    async fn relay(self: Arc<Self>, importer: TcpStream, port: u16) -> std::io::Result<()> {
        let (mut requests, mut to_importer) = importer.into_split();
        let (mut responses, mut to_source) = TcpStream::connect(("127.0.0.1", port)).await?.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_importer).await });
        loop {
            let length = requests.read_u32().await?;
            let mut request = vec![0; length as usize];
            requests.read_exact(&mut request).await?;
            if self.writes_schemas || request.starts_with(&(kafka::ApiKey::ListGroups as i16).to_be_bytes()) {
                self.step().await;
            }
            to_source.write_all(&[&length.to_be_bytes()[..], &request].concat()).await?;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_inputs_are_never_ahead_of_the_copied_outputs() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relay = listener.local_addr().unwrap().to_string();
    let (source, port) =
        kafka_port::with_kafka(Fixture::new().with("MALACHI_KAFKA_ADVERTISED_ADDRESS", &relay));
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    let theirs = admin(&source).await;
    let [input, output] = ["input", "output"].map(|name| theirs.import(name, "test"));
    for topic in [&input, &output] {
        topic.create(&[0], &[], false).await.unwrap();
    }
    for offset in 0..Pipeline::INPUTS {
        append(&input, offset..offset + 1, "input").await;
    }
    tokio::spawn(
        Pipeline { writes_schemas: false, input, output, processed: Mutex::new(0) }.serve(listener, port),
    );

    target.run(&format!("import kafka {relay}")).unwrap();
    assert_fails(
        target.run(&format!("import kafka {relay} --finish --yes")),
        "import_source_active",
        "written to",
    );
    target.run("import force-finish --yes").unwrap();
    let count = |command: &str| target.run(command).unwrap().lines().count() as u64;
    assert_eq!(count("consume output"), 1);
    assert_eq!(count("consume input --group pipeline"), Pipeline::INPUTS - 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_never_ahead_of_their_schemas() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relay = listener.local_addr().unwrap().to_string();
    let (source, port) =
        kafka_port::with_kafka(Fixture::new().with("MALACHI_KAFKA_ADVERTISED_ADDRESS", &relay));
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    let theirs = admin(&source).await;
    let input = crate::mirror::create(&theirs, "records", &[]).await;
    let output = crate::mirror::create(&theirs, "_schemas", &[]).await;
    tokio::spawn(
        Pipeline { writes_schemas: true, input, output, processed: Mutex::new(0) }.serve(listener, port),
    );

    target.run(&format!("import kafka {relay}")).unwrap();
    let count = |topic: &str| target.run(&format!("consume {topic}")).unwrap().lines().count();
    assert!((1..=count("_schemas")).contains(&count("records")));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_topic_opens_without_consent_if_records_would_soon_be_deleted() {
    let (source, port) = kafka_port::with_kafka(Fixture::new());
    let target = Fixture::new().with("MALACHI_RETENTION_MAX_BYTES", "10");
    let _brokers = [source.start(), target.start()];
    let theirs = admin(&source).await;
    // The source enforces no limit during its own import, like a Kafka whose segments are large.
    let limits = [
        ("size", "retention.bytes", "0"),
        ("age", "retention.ms", "300000"),
        ("kept", "retention.bytes", "1000"),
    ];
    for (name, setting, value) in limits {
        let topic = theirs.import(name, "test");
        topic.create(&[0], &[(setting.to_owned(), value.to_owned())], false).await.unwrap();
        append(&topic, 0..1, "unread").await;
    }
    let finish =
        |options: &str| target.run(&format!("import kafka 127.0.0.1:{port} --finish {options} --yes"));
    for name in ["size", "age"] {
        let loss = format!("1 records of topic {name:?}");
        assert_fails(finish(""), "import_would_expire", &loss);
        assert_fails(target.run("import force-finish --yes"), "import_would_expire", &loss);
    }
    target.run("config set --topic kept cleanup.policy=compact,delete --yes").unwrap();
    assert_fails(finish("--topics kept"), "import_would_expire", "compaction");
    target.run("config set --topic kept cleanup.policy=delete --yes").unwrap();
    target.run("config set --topic size retention.bytes=-1").unwrap();
    finish("--exclude-topics age").unwrap();
    assert_eq!(
        parse(target.run("import force-finish --yes --allow-expiry --json"))["topics"],
        json!(["age"])
    );
}

#[test]
fn elastic_topic_of_several_partitions_needs_consent() {
    let (source, port) = kafka_port::with_kafka(Fixture::new());
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    for topic in ["fixed --partitions 2", "single", "elastic --ranges 2"] {
        source.run(&format!("topic create {topic}")).unwrap();
    }
    let import = |options: &str| target.run(&format!("import kafka 127.0.0.1:{port} --json {options}"));
    assert_fails(import(""), "import_refused", "--allow-rekey");
    assert_eq!(parse(import("--exclude-topics elastic"))["warnings"], json!([]));
    let report = parse(import("--allow-rekey"));
    assert!(report["warnings"].to_string().contains("other partitions"), "{report}");
}

#[test]
fn importer_that_may_not_see_all_groups_finishes_only_with_a_selection() {
    let (source, port) = kafka_port::with_kafka(Fixture::new().with("MALACHI_KAFKA_ANONYMOUS_USER", "app"));
    let target = Fixture::new();
    let _brokers = [source.start(), target.start()];
    source.run("topic create t --partitions 1").unwrap();
    let import = |options: &str| target.run(&format!("import kafka 127.0.0.1:{port} --json {options}"));
    assert_fails(import("--finish --yes"), "import_refused", "hides the groups");
    for options in ["--dry-run", "--finish --groups .* --yes"] {
        let report = parse(import(options));
        assert!(report["warnings"].to_string().contains("hides the groups"), "{report}");
    }
}

#[test]
fn factor_1_is_kept_unless_the_source_has_a_single_broker() {
    let [pair_port, second_port] = ports::allocate();
    let with_kafka = |node: Node, port: u16| Node {
        fixture: node.fixture.with("MALACHI_KAFKA_PORT", &port.to_string()),
        ..node
    };
    let first = with_kafka(Node::new("a"), pair_port);
    let second = with_kafka(Node::new("b").with_seeds(&first.seed_entry()), second_port);
    let (single, single_port) = kafka_port::with_kafka(Fixture::new());
    let _brokers = [first.start(), second.start(), single.start()];
    wait_converged(&[&first, &second]);
    let mut client = kafka_port::connect(pair_port);
    wait_for("both brokers to be listed", || {
        client.call(kafka::messages::MetadataRequest::default()).unwrap().brokers.len() == 2
    });
    let pair = &first.fixture;
    for (name, source, port, target, warning) in [
        ("chosen", pair, pair_port, &single, "keeps its replication factor 1"),
        ("forced", &single, single_port, pair, "gets the default replication factor"),
    ] {
        source.run(&format!("topic create {name} --partitions 1 --replicas 1")).unwrap();
        let report = parse(target.run(&format!("import kafka 127.0.0.1:{port} --topics {name} --json")));
        assert!(report["warnings"].to_string().contains(warning), "{report}");
        let setup = runtime().block_on(async { admin(target).await.describe_setup(name).await.unwrap() });
        let factor = ("replication.factor".to_owned(), "1".to_owned());
        assert_eq!(setup.settings.contains(&factor), name == "chosen", "{:?}", setup.settings);
    }
}
