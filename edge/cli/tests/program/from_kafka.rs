//! `malachi config from-kafka`, from a `server.properties` to a running broker.

use std::fs;
use std::process::Command;

use kafka::messages::MetadataRequest;

use crate::process::{Fixture, ports, write};
use crate::security::authentication::kafka_port::connect;
use crate::shell::{self, assert_ok, text};

#[test]
fn printed_file_starts_a_broker_with_the_same_ports_and_logins() {
    let fixture = Fixture::new();
    let dir = fixture.dir.path().display().to_string();
    let [secured, open] = ports::allocate();
    let properties = format!(
        "broker.id=7\r\nlog.dirs=/var/lib/kafka\r\nnum.io.threads: 8\r\n\
         listeners=SASL_PLAINTEXT://localhost:{secured},\\\r\n  PLAINTEXT://localhost:{open}\r\n\
         sasl.enabled.mechanisms=PLAIN\r\nmessage.max.bytes=2000000\r\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config=Module required user_shop=\"s3cret\";\r\n"
    );
    write(&fixture.dir.path().join("server.properties"), &properties);
    let output =
        fixture.cli(&format!("config from-kafka server.properties --data-dir {dir}")).output().unwrap();
    assert_ok(&output);
    let file = text(&output.stdout);
    let report = text(&output.stderr);
    assert!(report.contains("5 translated, 1 unnecessary, 1 unsupported"), "{report}");
    assert!(!file.contains("s3cret") && !report.contains("s3cret"));
    write(&fixture.dir.path().join("malachi.toml"), &file);

    let fixture = fixture
        .with("MALACHI_CONFIG_FILE", &format!("{dir}/malachi.toml"))
        .with("MALACHI_CONFIG_ENV", "prod")
        .with("MALACHI_ADMIN_PASS", "k7Qw-zR2m-x9Lp");
    assert!(fixture.run("config check").unwrap().ends_with("the configuration is valid\n"));
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    let brokers = connect(open).call(MetadataRequest::default()).unwrap().brokers;
    assert_eq!(
        format!("{} {}:{}", brokers[0].node_id.0, brokers[0].host, brokers[0].port),
        format!("7 localhost:{open}")
    );
    assert!(connect(secured).call(MetadataRequest::default()).is_none());
    connect(secured).offer("PLAIN", "\0admin\0k7Qw-zR2m-x9Lp".to_owned()).unwrap();
}

#[test]
fn printed_init_command_works_and_has_only_the_shared_settings() {
    let fixture = Fixture::new();
    let dir = fixture.dir.path();
    write(
        &dir.join("server.properties"),
        "broker.id=7\nbroker.rack=a\nlisteners=SASL_SSL://10.0.0.7:9094\nsasl.enabled.mechanisms=PLAIN\n\
         num.partitions=6\nlog.retention.hours=72\nmessage.max.bytes=2000000\nmin.insync.replicas=2\n",
    );
    let report = text(&fixture.cli("config from-kafka server.properties").output().unwrap().stderr);
    assert!(report.contains("--set n1:kafka_broker_id=7 --set n1:node_attributes='rack=a'"), "{report}");
    let (_, arguments) = report.rsplit_once("malachi cluster init").unwrap();
    let script = format!("\"$0\" cluster init{}", arguments.replace("HOST", "10.0.0."));
    let mut init = Command::new("sh");
    init.current_dir(dir).arg("-c").arg(script).arg(shell::binary().get_program());
    assert_ok(&init.output().unwrap());

    let written = fs::read_to_string(dir.join("cluster/n2/malachi.toml")).unwrap();
    for line in [
        "kafka_partitions = \"6\"",
        "retention_max_age_ms = \"3d\"",
        "kafka_broker_config = \"message.max.bytes=2000000 min.insync.replicas=2\"",
    ] {
        assert!(written.contains(line), "{line} in {arguments}");
    }
    for own in ["kafka_broker_id", "rack", "10.0.0.7", "9094"] {
        assert!(!arguments.contains(own), "{own} in {arguments}");
    }
}

#[test]
fn missing_file_gets_one_error() {
    let error = Fixture::new().run("config from-kafka absent.properties").unwrap_err();
    assert!(error.contains("cannot translate absent.properties"), "{error}");
}
