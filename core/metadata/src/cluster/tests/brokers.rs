//! Broker ids, Kafka addresses and the `manage` grant.

use types::{Incarnation, NodeId};

use super::settings::{add, three_nodes};
use super::*;

fn ids(cluster: &Cluster) -> Vec<Option<i32>> {
    assert_eq!(Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(cluster));
    (1..=4).map(|node| cluster.broker_id(NodeId(node))).collect()
}

fn advertise(incarnation: u64) -> Command {
    let addresses = [(0, NodeAddress::new(b"h:9092").unwrap())].into();
    Command::SetKafkaAddresses { node: NodeId(1), incarnation: Incarnation(incarnation), addresses }
}

fn add_with_id(cluster: &Cluster, node: u128, id: u32) -> Command {
    Command::AddNode(AddNode {
        node: NodeId(node),
        name: bytes(&format!("n{node}")),
        peer: bytes("h:1"),
        expected: cluster.nodes_revision(),
        broker_id: Some(id),
    })
}

#[test]
fn node_gets_the_id_that_it_asks_for_unless_a_current_node_has_it() {
    let mut cluster = three_nodes(Version::FIRST);
    for (id, refusal) in [(3, Refusal::BrokerIdTaken), (1 << 31, Refusal::InvalidNode)] {
        let command = add_with_id(&cluster, 4, id);
        assert_refused(&mut cluster, &command, refusal);
    }
    let change = ChangeNode { node: NodeId(3), expected: cluster.nodes_revision() };
    run(&mut cluster, &Command::RemoveNode { change, force: true });
    for (node, id) in [(4, 3), (5, 0), (6, i32::MAX), (7, 4)] {
        let command = add_with_id(&cluster, node, id.cast_unsigned());
        run(&mut cluster, &command);
        assert_eq!(cluster.node_of_broker(id), Some(NodeId(node)));
    }
    add(&mut cluster, 8);
    assert_eq!(cluster.broker_id(NodeId(8)), Some(5));
    assert_eq!(ids(&cluster), [Some(1), Some(2), None, Some(3)]);
}

#[test]
fn assigned_broker_ids_are_never_reused() {
    let mut cluster = three_nodes(Version::FIRST);
    assert_eq!(ids(&cluster), [Some(1), Some(2), Some(3), None]);
    let change = ChangeNode { node: NodeId(3), expected: cluster.nodes_revision() };
    run(&mut cluster, &Command::RemoveNode { change, force: true });
    add(&mut cluster, 4);
    assert_eq!(ids(&cluster), [Some(1), Some(2), None, Some(4)]);
    assert_eq!(ids(&cluster.forced(&[NodeId(1)].into(), cluster.applied())), [None, Some(2), None, Some(4)]);
}

#[test]
fn recovery_skips_the_ids_that_lost_entries_may_have_assigned() {
    let stale = three_nodes(Version::FIRST);
    let recovered = stale.recovered(NodeId(1), std::iter::empty(), Version::FIRST, stale.applied());
    for mut cluster in [recovered, stale.forced(&[NodeId(2), NodeId(3)].into(), stale.applied())] {
        add(&mut cluster, 4);
        assert_eq!(cluster.broker_id(NodeId(4)), Some(1004));
    }
}

#[test]
fn former_process_cannot_change_the_kafka_address() {
    let mut cluster = three_nodes(Version::FIRST);
    assert_refused(&mut cluster, &advertise(1), Refusal::StaleIncarnation);
    run(&mut cluster, &advertise(2));
    let cluster = Cluster::decode_snapshot(cluster.encode_snapshot()).unwrap();
    assert_eq!(cluster.kafka_address(NodeId(1), 0).map(NodeAddress::as_str), Some("h:9092"));
    assert_eq!(cluster.kafka_address(NodeId(1), 1), None);
}

#[test]
fn manage_grant_gives_no_access_to_records() {
    let mut cluster = three_nodes(Version::FIRST);
    let manage = grant("ann", GrantKind::Manage, "a*");
    run(&mut cluster, &manage);
    let cluster = Cluster::decode_snapshot(cluster.encode_snapshot()).unwrap();
    let kinds = [GrantKind::Manage, GrantKind::Produce, GrantKind::Consume, GrantKind::Group];
    assert_eq!(kinds.map(|kind| is_granted(&cluster, "ann", kind, "ab")), [true, false, false, false]);
}

#[test]
fn group_grants_take_any_printable_name() {
    let mut cluster = three_nodes(Version::FIRST);
    let of = |pattern| grant("ann", GrantKind::Group, pattern);
    for bad in ["", "a\n", "a*b"] {
        assert_refused(&mut cluster, &of(bad), Refusal::InvalidPattern);
    }
    for good in ["a b", "ä*"] {
        run(&mut cluster, &of(good));
    }
    let cluster = Cluster::decode_snapshot(cluster.encode_snapshot()).unwrap();
    // The last name shares half a character with the prefix.
    assert_eq!(
        ["a b", "äx", "ö"].map(|it| is_granted(&cluster, "ann", GrantKind::Group, it)),
        [true, true, false]
    );
}
