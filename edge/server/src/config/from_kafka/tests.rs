//! Translates whole files, and gives the results to the broker's own checks.
#![allow(clippy::unwrap_used)]

use super::Verdict::{Translated, Unnecessary, Unsupported};
use super::*;
use crate::config::load_from;

const KRAFT: &str = include_str!("kraft.properties");
const ZOOKEEPER: &str = include_str!("zookeeper.properties");

fn attempt(text: &str) -> Result<Translation, String> {
    translate(text.as_bytes(), &Directories { data: "/d".to_owned(), config: "/c".to_owned() })
}

fn of(text: &str) -> Translation {
    attempt(text).unwrap()
}

impl Translation {
    fn value(&self, key: &str) -> Option<String> {
        let table: toml::Table = self.file.parse().unwrap();
        Some(match table.get(key)? {
            toml::Value::String(text) => text.clone(),
            toml::Value::Integer(number) => number.to_string(),
            other => other.as_bool().unwrap().to_string(),
        })
    }

    fn verdict(&self, name: &str) -> Verdict {
        self.lines.iter().rfind(|line| line.name.as_deref() == Some(name)).unwrap().verdict
    }

    fn has_step(&self, text: &str) -> bool {
        self.steps.iter().any(|step| step.contains(text))
    }

    /// The settings for which the broker refuses to start.
    fn refused(&self) -> Vec<String> {
        let problems = check(&self.file, &[]).err().unwrap_or_default();
        problems.iter().map(|problem| problem.split(':').next().unwrap().replace(PREFIX, "")).collect()
    }

    #[track_caller]
    fn assert_values(&self, expected: &[(&str, &str)]) {
        for (key, value) in expected {
            assert_eq!(self.value(key).unwrap_or_default(), *value, "{key} in\n{}", self.file);
        }
    }
}

/// The broker's warnings, or its problems.
fn check(file: &str, variables: &[(&str, &str)]) -> Result<Vec<String>, Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("malachi.toml");
    std::fs::write(&path, file).unwrap();
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    match load_from(Sources::read(variables, Some(&path))) {
        Ok(loaded) => Ok(loaded.warnings),
        Err(problems) => Err(problems.iter().map(ToString::to_string).collect()),
    }
}

#[test]
fn zookeeper_file_is_accepted_as_it_is_printed() {
    let it = of(ZOOKEEPER);
    assert_eq!(check(&it.file, &[]), Ok(Vec::new()));
    it.assert_values(&[
        ("kafka_broker_id", "0"),
        ("kafka_port", "9092"),
        ("kafka_advertised_address", "kafka-0.example.com:9092"),
        ("kafka_allow_anonymous", "true"),
        ("log_data_dir", "/d/log"),
        ("retention_max_age_ms", "3d"),
        ("kafka_auto_create", "true"),
        ("segment_max_bytes", ""),
        ("kafka_broker_config", "min.insync.replicas=2\nmessage.max.bytes=5000000\n"),
    ]);
    assert!(it.has_step("RUNS ALONE") && it.has_step("no authorizer"));
    let unsupported = it.lines.iter().filter(|line| line.verdict == Unsupported);
    assert_eq!(Vec::from_iter(unsupported.flat_map(|line| &line.name)), ["log.dirs", "zookeeper.connect"]);
}

#[test]
fn secured_cluster_keeps_its_protection_and_lacks_only_its_certificates() {
    let it = of(KRAFT);
    it.assert_values(&[
        ("node_name", "n2"),
        ("seed_nodes", "n1@k1:9093,n2@k2:9093,n3@k3:9093"),
        ("peer_port", "9093"),
        ("node_attributes", "rack=eu-1b"),
        ("kafka_port", "9094"),
        ("kafka_sasl_mechanisms", "SCRAM-SHA-512,PLAIN"),
        ("kafka_internal_port", "9092"),
        ("kafka_internal_sasl_mechanisms", "none"),
        ("mtls_policy", "subject"),
        ("mtls_principal_mapping_rules", r"RULE:^CN=(\w+).*$/$1/L,DEFAULT"),
        ("tls_versions", "tlsv1.3"),
        ("group_acl_strict", "true"),
    ]);
    for absent in ["require_tls", "peer_tls", "kafka_allow_anonymous", "kafka_internal_allow_anonymous"] {
        assert_eq!(it.value(absent), None);
    }
    assert_eq!(it.refused(), ["TLS_CERTFILE", "PEER_TLS_CERTFILE"]);
    assert_eq!(it.verdict("allow.everyone.if.no.acl.found"), Unsupported);
    assert_eq!(it.verdict("listener.name.client.sasl.enabled.mechanisms"), Translated);
    assert_eq!(it.verdict("ssl.keystore.password"), Unnecessary);
}

#[test]
fn no_secret_is_repeated() {
    let damaged = KRAFT.replace(" \\\n", "\n");
    let stray = "node.id=1\ns3cret\nmy.s3cret\nnum.partitions=1\\\nssl.key.password=s3cret\nx.y=s3cret";
    for text in [KRAFT, &damaged, stray] {
        let all = serde_json::to_string(&of(text)).unwrap();
        assert!(text.contains("s3cret") && !all.contains("s3cret"), "{all}");
    }
}

#[test]
fn plaintext_cluster_needs_a_secret() {
    let it = of("process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=C\n\
        listeners=PLAINTEXT://10.0.0.1:9092,C://:9093\ncontroller.quorum.bootstrap.servers=10.0.0.2:9093,10.0.0.1:9093");
    it.assert_values(&[
        ("node_name", "seed2"),
        ("bind_address", "10.0.0.1"),
        ("peer_bind_address", "0.0.0.0"),
    ]);
    assert_eq!(it.refused(), ["CLUSTER_SECRET"]);
    assert!(it.has_step("MALACHI_CLUSTER_SECRET"));
}

#[test]
fn only_a_listener_without_a_login_admits_anonymous_clients() {
    for (text, is_open) in [
        ("port=9000", true),
        ("listeners=SSL://:9093", true),
        ("listeners=SSL://:9093\nssl.client.auth=requested", true),
        ("listeners=SSL://:9093\nssl.client.auth=Required", false),
        ("listeners=SSL://:9093\nssl.client.auth=${env:AUTH}", false),
        ("listeners=SSL://:9093\nssl.client.auth=none\nlistener.name.ssl.ssl.client.auth=required", false),
        ("listeners=SASL_PLAINTEXT://:9092", false),
        ("listeners=${env:LISTENERS}", false),
        ("listeners=INSIDE://:9092", false),
        ("listeners=PLAINTEXT://:9092\nlistener.security.protocol.map=PLAINTEXT:SASL_SSL", false),
        ("listeners=PLAINTEXT://:9092\nlistener.security.protocol.map=${env:MAP}", false),
        ("listeners=SASL_SSL://:9093,PLAINTEXT://127.0.0.1:9092", false),
        ("listeners=SASL_SSL://:9093,PLAINTEXT://:9092\ncontroller.listener.names=PLAINTEXT", false),
    ] {
        let it = of(text);
        let opened = it.value("kafka_allow_anonymous").or(it.value("kafka_internal_allow_anonymous"));
        assert_eq!(opened.is_some(), is_open, "{text}");
    }
}

#[test]
fn anonymous_listener_of_one_host_is_not_opened_on_all_interfaces() {
    for listeners in ["PLAINTEXT://private:9092", "PLAINTEXT://private:9092,SASL_PLAINTEXT://:9093"] {
        let it = of(&format!("listeners={listeners}\nsecurity.inter.broker.protocol=SASL_PLAINTEXT"));
        assert_eq!(it.refused(), ["BIND_ADDRESS"], "{listeners}");
        assert!(it.has_step("does not start until you change bind_address"));
    }
    assert!(of("listeners=SASL_PLAINTEXT://private:9092").refused().is_empty());
}

#[test]
fn mapping_rules_may_have_line_breaks() {
    let it = of("listeners=SSL://:9093\nssl.client.auth=required\n\
        ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/,\\n DEFAULT");
    it.assert_values(&[("mtls_principal_mapping_rules", "RULE:^CN=(.*)$/$1/,DEFAULT")]);
}

#[test]
fn mechanism_that_is_missing_here_is_not_replaced_by_another() {
    let it = of("listeners=SASL_PLAINTEXT://:9092\nsasl.enabled.mechanisms=GSSAPI,OAUTHBEARER");
    assert_eq!(it.value("kafka_sasl_mechanisms").unwrap(), "none");
    assert_eq!(it.verdict("sasl.enabled.mechanisms"), Unsupported);
    let it = of("listeners=SASL_PLAINTEXT://:9092\nsasl.enabled.mechanisms=OAUTHBEARER\n\
        sasl.oauthbearer.expected.issuer=https://localhost\nsasl.oauthbearer.expected.audience=kafka");
    it.assert_values(&[("kafka_sasl_mechanisms", "OAUTHBEARER"), ("oidc_audience", "kafka")]);
    assert!(it.refused().is_empty());
}

#[test]
fn records_never_expire_sooner_than_in_kafka() {
    for (text, age) in [
        ("node.id=1", "7d"),
        ("log.retention.hours=1\nlog.retention.hours=48", "2d"),
        ("log.retention.minutes=90\nlog.retention.hours=1", "90m"),
        ("log.retention.ms=-1\nlog.retention.hours=1", ""),
        ("log.retention.ms=${env:MS}\nlog.retention.hours=1", ""),
        ("log.retention.hours=-1", ""),
        ("log.retention.hours=0", ""),
        ("log.cleanup.policy=compact\nlog.retention.hours=1", ""),
        ("log.cleanup.policy=compact", ""),
        ("log.cleanup.policy=compact, delete\nlog.retention.hours=1", "1h"),
    ] {
        assert_eq!(of(text).value("retention_max_age_ms").unwrap_or_default(), age, "{text}");
    }
}

#[test]
fn value_that_the_broker_would_refuse_is_left_out_or_announced() {
    let it = of(
        "node.id=x\nnum.partitions=5000\nbroker.rack=a\"b\nconnections.max.idle.ms=-1\nmessage.max.bytes=1 # one",
    );
    assert!(it.lines.iter().all(|line| line.verdict == Unsupported), "{:?}", it.lines);
    assert!(it.refused().is_empty());
    assert!(of("listeners=PLAINTEXT://:4041").has_step("does not start until you change kafka_port"));
}

#[test]
fn other_files_and_directories_of_kafka_are_refused() {
    for (text, problem) in [
        ("# nothing", "no settings of a Kafka broker"),
        ("bootstrap.servers=k:9092\nssl.keystore.type=PEM", "configures a client"),
        ("process.roles=controller", "configures a controller"),
        ("node.id=1\0", "not a text file"),
        ("log.dirs=/other,/d", "give another --data-dir"),
        ("metadata.log.dir=/d/raft/x", "give another --data-dir"),
        (&"#".repeat(2 << 20), "more than"),
    ] {
        assert!(attempt(text).unwrap_err().contains(problem), "{problem}");
    }
}

#[test]
fn refusals_name_our_equivalent_for_every_setting_at_once() {
    const DEV: (&str, &str) = ("MALACHI_CONFIG_ENV", "dev");
    let list =
        "log.dirs=/k socket.send.buffer.bytes=1 ssl.key.password=s3cret sasl.jaas.config=M user=\"s3cret\";";
    let toml = "log.dirs = '/k'\nsocket_send_buffer_bytes = 1\n'ssl.key.password' = 's3cret'";
    let properties = "log.dirs=/k\nsocket.send.buffer.bytes=1\nssl.key.password=s3cret";
    let variables = [
        DEV,
        ("MALACHI_LOG_DIRS", "/k"),
        ("KAFKA_SOCKET_SEND_BUFFER_BYTES", "1"),
        ("KAFKA_CFG_SSL_KEY_PASSWORD", "s3cret"),
    ];
    for lines in [
        check("", &[DEV, ("MALACHI_KAFKA_BROKER_CONFIG", list)]).unwrap_err(),
        check(toml, &[DEV]).unwrap_err(),
        check(properties, &[DEV]).unwrap_err(),
        check("", &variables).unwrap_err(),
    ] {
        let all = lines.join("\n").to_ascii_lowercase();
        for part in ["log_data_dir", "sized from the cpus", "pem files", "config from-kafka"] {
            assert!(all.contains(part) && !all.contains("s3cret"), "{part} in {all}");
        }
    }
    assert_eq!(
        check("", &[DEV, ("KAFKA_PORT", "tcp://10.0.0.1:9092"), ("KAFKA_HOME", "/k")]),
        Ok(Vec::new())
    );
}
