//! The cost of the web console at scale: `make bench NAME=console`.
//!
//! One broker gets 10,000 topics, a topic of 1,000 ranges and 100 consumer groups (`SCALE` divides these).
//! The benchmark times each page's API requests, and compares produce throughput with and without a page that
//! repeats them. It does not run a browser. The load test reads its records back.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use client::{Client, Error};
use load::Ratios;
use serde_json::Value;

use crate::broker::{Broker, http};
use crate::probe::print_line;
use crate::scale::{create_wide_topic, produce_keys, produce_to_each_topic};
use crate::{loadtest, setting};

/// The console's `POLL_MS`.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const PAGE_TARGET_MS: f64 = 1000.0;
const LOAD: &str = "--topic load --connections 4 --batch 100 --record-size 100 --warmup 1";
/// A list that is requested with this page size is read to its end.
const WHOLE_LIST: &str = "limit=1000";

/// Each page's name and requests, and whether its effect on producers is measured.
const PAGES: [(&str, &[&str], bool); 9] = [
    ("Overview", &["/cluster", "/cluster/nodes/bench", "/cluster/ring?limit=1000", "/metrics/history"], true),
    ("Topics", &["/topics?limit=50"], false),
    ("Topics, filtered", &["/topics?limit=50&prefix=topic-9"], false),
    (
        "Keyspace map",
        &["/topics/wide", "/topics/wide/policy", "/topics/wide/ranges?all=true&limit=1000"],
        true,
    ),
    ("Segments", &["/topics/wide", "/topics/wide/segments?limit=50"], false),
    ("Records", &["/topics/wide", "/topics/wide/records?order=newest&limit=50"], false),
    ("Consumer groups", &["/groups?limit=50"], true),
    ("Consumer group", &["/topics/wide/groups/reader", "/topics/wide/groups/reader/explain"], true),
    (
        "Cluster",
        &["/cluster", "/cluster/nodes/bench", "/cluster/ring", "/flags", "/settings?limit=1000"],
        false,
    ),
];

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut broker = Broker::new(program);
    broker.set(&[("MALACHI_NODE_NAME", "bench")]);
    let client = broker.start().await;
    let console = Console::log_in(broker.console_port());
    populate(&broker, &client, &console).await?;
    let mut table = Ratios::default();
    for round in 0..setting("ROUNDS", 5) {
        for (name, requests, _) in PAGES {
            let started = Instant::now();
            console.load(requests);
            table.add(
                &format!("{name}, ms"),
                started.elapsed().as_secs_f64() * 1e3,
                "target",
                PAGE_TARGET_MS,
            );
        }
        for (name, requests, _) in PAGES.into_iter().filter(|page| page.2) {
            let mut rates = [0.0; 2];
            // Alternate the order, so that drift favours neither side.
            for is_open in [round % 2 == 1, round % 2 == 0] {
                rates[usize::from(is_open)] =
                    produce_rate(program, &broker, &console, if is_open { requests } else { &[] });
                client.delete_topic("load").await?;
            }
            table.add(&format!("produce with {name} open, MB/s"), rates[1], "no console", rates[0]);
        }
    }
    print_line(&table);
    Ok(())
}

/// Creates the data, and checks that the API reports all of it.
async fn populate(broker: &Broker, client: &Client, console: &Console) -> Result<(), Error> {
    let [topics, ranges, keys] =
        [10_000, 1000, 20_000].map(|count| count / setting("SCALE", 1).max(1) as usize);
    create_wide_topic(client, ranges).await?;
    produce_keys(client, keys as u64, 1).await?;
    let names: Vec<String> = (0..topics).map(|topic| format!("topic-{topic}")).collect();
    for topic in &names {
        client.create_topic(topic, 0).await?;
    }
    produce_to_each_topic(broker, topics).await?;
    let read: Vec<&str> = names.iter().step_by(100).skip(1).map(String::as_str).chain(["wide"]).collect();
    for topic in &read {
        client.commit(topic, b"reader", client.seek_time(topic, 0).await?).await?;
    }

    let sum = |path, field: &str| {
        console.list(path).iter().filter_map(|item| item[field].as_u64()).sum::<u64>() as usize
    };
    assert_eq!(console.list("/topics?limit=1000").len(), topics + 1);
    assert_eq!(sum("/topics/wide/ranges?all=true&limit=1000", "end_offset"), keys);
    assert_eq!(sum("/groups?limit=1000", "lag"), keys + read.len() - 1);
    Ok(())
}

/// Runs the load test while `requests` are polled. Returns MB/s.
fn produce_rate(program: &str, broker: &Broker, console: &Console, requests: &[&str]) -> f64 {
    std::thread::scope(|scope| {
        let (_running, stopped) = sync_channel::<()>(0);
        scope.spawn(move || {
            loop {
                console.load(requests);
                if stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
        });
        loadtest::run(program, broker.port(), setting("SECONDS_EACH", 6), LOAD).number("/mb_per_s")
    })
}

/// A logged-in client of `/api/v1`. It panics on any status but 200.
struct Console {
    port: u16,
    token: String,
}

impl Console {
    fn log_in(port: u16) -> Self {
        let anonymous = Self { port, token: String::new() };
        let session = anonymous.request("POST", "/login", r#"{"username":"admin","password":"admin123"}"#);
        Self { port, token: session["token"].as_str().expect("the login returned no token").to_owned() }
    }

    /// Sends a page's requests one after another. A browser overlaps them.
    fn load(&self, requests: &[&str]) {
        for path in requests {
            if path.ends_with(WHOLE_LIST) {
                self.list(path);
            } else {
                self.request("GET", path, "");
            }
        }
    }

    fn list(&self, path: &str) -> Vec<Value> {
        let (mut items, mut after) = (Vec::new(), String::new());
        loop {
            let mut page = self.request("GET", &format!("{path}&after={after}"), "");
            items.append(page["items"].as_array_mut().expect("the page has no items"));
            let Some(next) = page["next"].as_str() else { return items };
            after = next.to_owned();
        }
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Value {
        let headers = format!("Authorization: Bearer {}\r\nContent-Length: {}", self.token, body.len());
        let request = format!("{method} /api/v1{path} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
        serde_json::from_str(&http(self.port, &request)).expect("the response is not JSON")
    }
}
