//! Kills real brokers under an idempotent producer and checks that every record is stored exactly once.

use std::collections::BTreeMap;

use client::{Batch, Client, Options};

use crate::process::consume::read_all;
use crate::process::node::{
    create_topic, runtime, start_cluster, three_nodes, wait_converged, wait_for_topic,
};
use crate::process::wait_for;

const BATCHES: usize = 240;
const RECORDS: usize = 3;

#[test]
fn records_are_stored_exactly_once_across_node_crashes() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    create_topic(a, "t", &runtime);
    [a, b, c].into_iter().for_each(|node| wait_for_topic(node, "t", &runtime));

    let fallback_addresses = vec![b.fixture.address(), c.fixture.address()];
    let options = Options { fallback_addresses, ..Options::new(a.fixture.address(), "admin", "admin123") };
    let client = runtime.block_on(Client::connect_with(options)).unwrap();
    let mut producer = client.producer("t", 4);
    for n in 0..BATCHES {
        // Kill each node in turn with requests in flight. This covers both the primary and the bootstrap
        // broker.
        let step = n % (BATCHES / 4);
        let index = n / (BATCHES / 4);
        if step == 20 && index < 3 {
            brokers[index].take().unwrap().kill();
        }
        if step == 50 && index < 3 {
            brokers[index] = Some(nodes[index].start());
            wait_converged(&[a, b, c]);
        }
        if n == BATCHES / 3 {
            // The node that was just killed may have led the vnode.
            let admin = runtime.block_on(c.admin());
            wait_for("the split", || match runtime.block_on(admin.split_range("t", 0)) {
                Ok(_) => true,
                Err(error) => error.reason() == Some(wire::Reason::Sealed),
            });
        }
        let mut batch = Batch::default();
        for record in 0..RECORDS {
            let value = format!("{n}/{record}");
            let key = format!("k{}", (n + record) % 17);
            batch.push_parts((record > 0).then_some(key.as_bytes()), value.as_bytes(), 1);
        }
        runtime.block_on(producer.send(batch)).unwrap();
    }
    runtime.block_on(producer.flush()).unwrap();
    assert_eq!(producer.progress().stored, (BATCHES * RECORDS) as u64);

    for node in [a, b, c] {
        let mut seen: BTreeMap<String, usize> = BTreeMap::new();
        let client = runtime.block_on(node.admin());
        for record in runtime.block_on(read_all(&client, "t")) {
            *seen.entry(String::from_utf8(record.value.to_vec()).unwrap()).or_default() += 1;
        }
        assert_eq!(seen.len(), BATCHES * RECORDS, "on {}", node.name);
        let duplicates: Vec<_> = seen.iter().filter(|(_, times)| **times > 1).collect();
        assert!(duplicates.is_empty(), "{duplicates:?} on {}", node.name);
    }
}
