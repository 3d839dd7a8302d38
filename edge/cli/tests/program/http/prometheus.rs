//! Checks the alert rules and the Grafana dashboard in `deploy` with Prometheus's own tools.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use serde_json::{Value, json};

use super::client::Http;
use super::metrics::{call, fill};
use crate::policies::malachi;
use crate::process::{Fixture, ports, raw, wait_for, wait_until, write};

const ALERTS: &str = "deploy/prometheus/alerts.yml";
const ALERT_TESTS: &str = "deploy/prometheus/alerts.test.yml";
const TOKEN: &str = "the-scrape-token-of-this-test";
/// Series that exist only after an error, or once a consumer loses records or is about to, or with TLS or mirrors.
const ABSENT_WHILE_HEALTHY: [&str; 10] = [
    "malachi_group_blocked_seconds",
    "malachi_mirror_age_seconds",
    "malachi_mirror_stopped",
    "malachi_group_lost_records",
    "malachi_kafka_errors_total",
    "malachi_tls_certificate_expiry_timestamp_seconds",
    "malachi_tls_reload_failing",
    "malachi_retention_skips_total",
    "malachi_group_retention_headroom_seconds",
    "malachi_group_offsets_expiry_seconds",
];

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path).canonicalize().unwrap()
}

fn read(path: &str) -> String {
    fs::read_to_string(repository(path)).unwrap()
}

struct Prometheus {
    process: Child,
    api: Http,
}

impl Prometheus {
    fn scraping(fixture: &Fixture) -> Self {
        // JSON is valid YAML.
        let config = json!({
            "global": { "scrape_interval": "2s" },
            "rule_files": [repository(ALERTS)],
            "scrape_configs": [{
                "job_name": "malachi",
                "authorization": { "credentials": TOKEN },
                "static_configs": [{ "targets": [format!("127.0.0.1:{}", fixture.http_port)] }],
            }],
        });
        let dir = fixture.dir.path();
        let mut api = Http::dashboard(fixture);
        [api.port] = ports::allocate();
        write(&dir.join("prometheus.yml"), &config.to_string());
        let process = Command::new("prometheus")
            .current_dir(dir)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"])
            .arg(format!("--web.listen-address=127.0.0.1:{}", api.port))
            .stderr(File::create(dir.join("prometheus.log")).unwrap())
            .spawn()
            .unwrap();
        let prometheus = Self { process, api };
        wait_for("Prometheus to start", || prometheus.api.get("/-/ready").status == 200);
        prometheus
    }

    fn data(&self, path: &str) -> Value {
        let response = self.api.get(path);
        assert_eq!(response.status, 200, "{response:?}");
        serde_json::from_str::<Value>(&response.body).unwrap()["data"].take()
    }

    /// The labels of each series for which `query` yields a number.
    fn query(&self, query: &str) -> Vec<Value> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.data(&format!("/api/v1/query?query={escaped}"));
        items(&data["result"])
            .filter(|series| series["value"][1] != "NaN")
            .map(|series| series["metric"].clone())
            .collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Each metric name in `query`, with its label matchers.
fn selectors(query: &str) -> impl Iterator<Item = &str> {
    query.match_indices("malachi_").map(|(at, _)| {
        let rest = &query[at..];
        let end = rest.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(rest.len());
        if rest[end..].starts_with('{') { &rest[..=rest.find('}').unwrap()] } else { &rest[..end] }
    })
}

/// Gives the Kafka port a response with an error, and a connection to close.
fn misuse_kafka(port: u16) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    // Metadata 0 for the invalid topic name "/".
    stream.write_all(b"\0\0\0\x11\0\x03\0\0\0\0\0\x01\0\0\0\0\0\x01\0\x01/").unwrap();
    stream.read_exact(&mut [0; 4]).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n").unwrap();
    drop(stream.read_to_end(&mut Vec::new()));
}

#[test]
fn every_alert_has_a_test() {
    let alerts = read(ALERTS);
    let tests = read(ALERT_TESTS);
    let names: Vec<_> = alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(names.len() > 20);
    for name in names {
        assert!(tests.contains(&format!("alertname: {name}\n")), "{name} has no test");
    }
}

#[test]
#[ignore = "needs prometheus"]
fn alerts_fire_as_their_test_cases_expect() {
    let output =
        Command::new("promtool").args(["test", "rules"]).arg(repository(ALERT_TESTS)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
#[ignore = "needs prometheus"]
fn every_panel_and_alert_finds_its_series_in_a_real_scrape() {
    let fixture = Fixture::new().with("MALACHI_METRICS_TOKEN", TOKEN).with("MALACHI_LAG_INTERVAL_MS", "200");
    let [kafka_port] = ports::allocate();
    let fixture = fixture
        .with("MALACHI_KAFKA_PORT", &kafka_port.to_string())
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "admin");
    let _broker = fixture.start();
    let prometheus = Prometheus::scraping(&fixture);
    let mut client = fill(&fixture, "orders", &["first"]);
    malachi(&fixture, "admin", &["consume", "orders", "--group", "billing"]).unwrap();

    let dashboard: Value = serde_json::from_str(&read("deploy/grafana/malachi.json")).unwrap();
    let targets: Vec<_> = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"])).collect();
    assert!(targets.len() > 20);
    for target in targets {
        let variables =
            [("$job", "malachi"), ("$instance", ".*"), ("$topic", ".*"), ("$__rate_interval", "5m")];
        let query = target["expr"].as_str().unwrap().to_owned();
        let query = variables.iter().fold(query, |query, (name, value)| query.replace(name, value));
        let legend = target["legendFormat"].as_str().unwrap();
        let labels: Vec<_> = legend.split("{{").skip(1).filter_map(|rest| rest.split('}').next()).collect();
        let has_data = wait_until(|| {
            // Latencies exist only while there is traffic between scrapes.
            call(&mut client, &raw::produce("orders", &["more"]));
            if query.contains("malachi_kafka_") {
                misuse_kafka(kafka_port);
            }
            prometheus.query(&query).iter().any(|series| labels.iter().all(|label| series[label].is_string()))
        });
        assert!(has_data, "no data for {query} with {labels:?}: {}", prometheus.data("/api/v1/targets"));
    }

    let rules = prometheus.data("/api/v1/rules");
    let reference = read("docs/reference/metrics.md");
    let rules: Vec<_> = items(&rules["groups"]).flat_map(|group| items(&group["rules"])).collect();
    assert!(rules.len() > 20);
    for selector in rules.iter().flat_map(|rule| selectors(rule["query"].as_str().unwrap())) {
        match ABSENT_WHILE_HEALTHY.iter().find(|name| selector.split('{').next() == Some(name)) {
            Some(name) => assert!(reference.contains(&format!("`{name}`")), "{name} is not exported"),
            None => wait_for(selector, || !prometheus.query(selector).is_empty()),
        }
    }
}
