//! Measures what ACLs and quotas cost a producer: `make bench NAME=acls`.
//!
//! Each round starts one broker with 2,000 rules and 500 quotas for 500 principals, and one with none. On the first,
//! only its rules permit the producer, and its quota is too high to slow it. Each request has one record, which makes
//! the checks as frequent as they can be. The rules, the quotas and the records are all read back.

use std::time::Instant;

use client::{Client, Error};
use futures_util::future::try_join_all;
use load::Ratios;
use types::acl::{Filter, Operation, PatternType, Resource, Rule};
use types::quota::{Entity, Kind, Name};
use types::settings::Changes;

use crate::broker::Broker;
use crate::probe::print_line;
use crate::producers::{TOPIC, Workload, read_back};
use crate::{loadtest, setting};

const PRINCIPALS: usize = 500;
/// The development user that `malachi loadtest` logs in as. An administrator would skip the rules.
const USER: &str = "app";
const LABELS: [&str; 3] = ["Kafka batches/s", "core thread per Kafka batch, µs", "native requests/s"];

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let workload = Workload::new(256, 100_000 / setting("SCALE", 1));
    let mut ratios = Ratios::default();
    let mut order = [true, false];
    for _ in 0..setting("ROUNDS", 7) {
        let mut figures = [[0.0; LABELS.len()]; 2];
        for is_loaded in order {
            figures[usize::from(is_loaded)] = measure(program, &workload, is_loaded).await?;
        }
        order.reverse();
        let [empty, loaded] = figures;
        for (index, label) in LABELS.into_iter().enumerate() {
            ratios.add(label, loaded[index], "no ACLs or quotas", empty[index]);
        }
    }
    print_line(&format!(
        "{ratios}\nEverything was read back. The target for both rates is a ratio above 0.95"
    ));
    Ok(())
}

/// Returns a figure for each of [`LABELS`].
async fn measure(program: &str, workload: &Workload, is_loaded: bool) -> Result<[f64; 3], Error> {
    let [port, metrics_port, kafka_port] = load::free_ports().expect("no port is free");
    let mut broker = Broker::on_ports(program, [port, metrics_port]);
    broker.set(&[
        ("MALACHI_KAFKA_PORT", &kafka_port.to_string()),
        ("MALACHI_KAFKA_ANONYMOUS_USER", USER),
        ("MALACHI_ACL_STRICT", &is_loaded.to_string()),
    ]);
    let client = broker.start().await;
    client.create_topic(TOPIC, 0).await?;
    if is_loaded {
        fill_tables(&client).await?;
    }
    let core_before = broker.core_seconds();
    let started = Instant::now();
    let offsets = workload.send_all(kafka_port);
    let seconds = started.elapsed().as_secs_f64();
    let core_seconds = broker.core_seconds() - core_before;
    read_back(&client, &offsets).await?;
    let arguments = format!("--topic {TOPIC}-native --connections 64 --batch 1 --record-size 100 --warmup 1");
    let native = loadtest::run(program, port, 3, &arguments);
    let batches = offsets.len() as f64;
    Ok([batches / seconds, core_seconds * 1e6 / batches, native.number("/ops_per_s")])
}

async fn fill_tables(client: &Client) -> Result<(), Error> {
    let mut users = Vec::from_iter((1..PRINCIPALS).map(|number| format!("service-{number}")));
    users.push(USER.to_owned());
    let mut rules = Vec::from_iter(users.iter().flat_map(|user| rules_of(user)));
    client.add_rules(&rules).await?;
    rules.sort();
    assert!(client.rules(&Filter::default()).await? == rules, "the rules read back differently");

    let set_quota = |user: &String| {
        let entity = Entity { user: Some(Name::new(Some(user.as_str()))), ..Entity::default() };
        client.set_quota(
            entity,
            Changes::from([(Kind::ProducedBytes.name().to_owned(), Some("100000000000".to_owned()))]).into(),
        )
    };
    for users in users.chunks(16) {
        try_join_all(users.iter().map(set_quota)).await?;
    }
    assert_eq!(client.list_quotas().await?.iter().count(), PRINCIPALS, "quotas are missing");
    Ok(())
}

/// Three of the four match the topic that is written.
fn rules_of(user: &str) -> [Rule; 4] {
    let topic = Resource::Topic(TOPIC.as_bytes());
    [
        Rule { pattern: PatternType::Prefixed, ..Rule::allow(user, Operation::All, topic) },
        Rule::deny(user, Operation::Delete, topic),
        Rule { host: "10.0.0.0/8".into(), ..Rule::deny(user, Operation::Write, Resource::Topic(b"*")) },
        Rule::allow(user, Operation::Read, Resource::Group(user.as_bytes())),
    ]
}
