//! What Kafka clients learn of brokers, leaders and topics in a cluster.

use types::TopicId;

use super::census::{TOPICS, cluster_with_outsider};
use super::*;
use crate::api::kafka::admin::{Replicas, Reply as Answer, Request as Ask, VisibleTopic};
use crate::api::kafka::{Exchange, Listener};

#[track_caller]
fn ask(cluster: &mut Cluster, node: usize, request: Ask) -> Answer {
    let reply = cluster.call(node, request);
    Ask::reply(reply.clone()).unwrap_or_else(|| panic!("{reply:?}"))
}

fn list(cluster: &mut Cluster, node: usize) -> Vec<VisibleTopic> {
    let Answer::AllTopics(topics) = ask(cluster, node, Ask::AllTopics) else { panic!("not a list") };
    topics
}

fn names(cluster: &mut Cluster, node: usize) -> String {
    list(cluster, node).iter().map(|it| it.topic.name.as_str()).collect()
}

fn topic_name(text: &str) -> TopicName {
    TopicName::new(text.as_bytes()).unwrap()
}

fn delete(topic: &'static str) -> wire::Request {
    wire::Request::DeleteTopic { topic: name(topic) }
}

#[test]
fn list_is_paged_and_cached_and_shows_changes_at_once() {
    let (mut cluster, outsider) = cluster_with_outsider(4);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.scan_batch_max = 1);
    assert_eq!(names(&mut cluster, outsider), TOPICS.concat());
    assert_eq!(cluster.nodes[outsider].node.ctx.meta.vnode_state(FIRST_VNODE).topic_count(), 0);
    let before = list(&mut cluster, outsider).remove(0).topic;
    assert!(std::sync::Arc::ptr_eq(&before, &list(&mut cluster, outsider)[0].topic));

    // No count changes.
    let other = (outsider + 1) % 5;
    assert_eq!([cluster.call(other, delete("a")), cluster.call(other, create("a"))], [Reply::DONE; 2]);
    assert_ne!(list(&mut cluster, outsider)[0].topic.id, before.id);
    assert_eq!(
        cluster.call(other, Ask::DeleteTopic(topic_name("a"), before.id)),
        failed(Reason::NoSuchTopic)
    );
    assert_eq!([cluster.call(other, delete("t")), cluster.call(other, delete("c"))], [Reply::DONE; 2]);
    assert_eq!(names(&mut cluster, outsider), "abdefghijk");
}

/// The topics that the node has fetched again for the second list.
fn refetched(before: &[VisibleTopic], after: &[VisibleTopic]) -> String {
    let is_kept =
        |new: &VisibleTopic| before.iter().any(|old| std::sync::Arc::ptr_eq(&old.topic, &new.topic));
    after.iter().filter(|new| !is_kept(new)).map(|new| new.topic.name.as_str()).collect()
}

#[test]
fn only_the_topics_that_have_changed_are_fetched_again() {
    let (mut cluster, outsider) = cluster_with_outsider(4);
    let other = (outsider + 1) % 5;
    let mut before = list(&mut cluster, outsider);
    let mut expect = |cluster: &mut Cluster, expected: &str| {
        let after = list(cluster, outsider);
        assert_eq!(refetched(&before, &after), expected);
        for listed in &after {
            let Answer::Topic(found) = ask(cluster, other, Ask::Topic(listed.topic.name.clone())) else {
                panic!("no topic")
            };
            assert_eq!(found.topic, listed.topic);
        }
        before = after;
    };
    cluster.advance(Duration::from_secs(6));
    expect(&mut cluster, "");
    assert_eq!(cluster.call(other, create("new")), Reply::DONE);
    expect(&mut cluster, "new");
    assert_eq!(cluster.call(other, produce("t", &["a"])), produced(1));
    cluster.advance(Duration::from_secs(6));
    expect(&mut cluster, "t");

    // No command of a vnode changes this.
    let settings = wire::request::SettingChanges(vec![(types::settings::REPLICAS.into(), Some("2".into()))]);
    let scope = wire::request::ConfigScope::Cluster;
    assert_eq!(
        cluster.call(other, wire::Request::Configure { scope, settings, dry_run: false }),
        Reply::DONE
    );
    cluster.advance(Duration::from_secs(6));
    assert!(list(&mut cluster, outsider).iter().all(|listed| listed.topic.replication_factor == 2));
}

#[test]
fn topics_of_a_silent_vnode_stay_listed_and_are_never_unknown() {
    let (mut cluster, outsider) = cluster_with_outsider(1);
    let known = list(&mut cluster, outsider)[0].topic.id;
    let (members, others): (Vec<usize>, Vec<usize>) =
        (0..5).partition(|node| !cluster.nodes[*node].node.ctx.meta.is_partial(FIRST_VNODE));
    ask(&mut cluster, others[1], Ask::Topic(topic_name("t")));
    members.into_iter().for_each(|node| cluster.isolate(node));
    cluster.advance(Duration::from_secs(6));
    assert_eq!(names(&mut cluster, outsider), TOPICS.concat());
    assert_eq!(names(&mut cluster, others[1]), "t");
    assert_eq!(
        ask(&mut cluster, outsider, Ask::TopicNames { ids: vec![known], has_batches: false }),
        Answer::TopicNames(vec![Err(Reason::Unavailable)])
    );
    assert_eq!(cluster.call(outsider, Ask::Topic(topic_name("a"))), failed(Reason::Unavailable));
}

#[test]
fn lookups_of_unknown_ids_are_spaced_per_user() {
    let (mut cluster, outsider) = cluster_with_outsider(1);
    let ids = vec![list(&mut cluster, outsider)[0].topic.id, TopicId(5)];
    let lookup = Ask::TopicNames { ids, has_batches: false };
    let found = |first| Reply::from(Answer::TopicNames(vec![first, Err(Reason::NoSuchTopic)]));
    assert_eq!(cluster.call(outsider, lookup.clone()), found(Ok("a".into())));
    let again = cluster.nodes[outsider].send(lookup.clone());
    let stranger = cluster.nodes[outsider].send_as(Permissions::default(), lookup.into());
    cluster.deliver_all();
    assert_eq!(cluster.nodes[outsider].reply(stranger), Some(found(Err(Reason::PermissionDenied))));
    assert_eq!(cluster.nodes[outsider].reply(again), None);
    assert_eq!(cluster.await_reply(outsider, again), found(Ok("a".into())));
}

fn replicas(cluster: &mut Cluster, node: usize) -> Replicas {
    let Answer::Topic(it) = ask(cluster, node, Ask::Topic(topic_name("t"))) else { panic!("no topic") };
    let Answer::Cluster(view) = ask(cluster, node, Ask::Cluster(Listener::Main)) else { panic!("no view") };
    let replicas = view.replicas(&it.topic, &it.topic.partitions[0]);
    let leader = replicas.leader.unwrap();
    assert_eq!(view.brokers[&leader].host, format!("n{}", leader - 1));
    assert_eq!(replicas.in_sync[0], leader);
    assert_eq!(replicas.all.len(), 3);
    replicas
}

#[test]
fn nodes_agree_on_the_leader_and_on_its_substitute() {
    agree_on_the_leader_and_on_its_substitute(Cluster::with_nodes(3));
}

#[test]
fn nodes_agree_on_the_leader_and_on_its_substitute_before_the_upgrade_is_finalized() {
    let mut cluster = Cluster::new_with(pin_to_release_0_5);
    cluster.join_with(pin_to_release_0_5);
    cluster.join_with(pin_to_release_0_5);
    cluster.wait_until("the Raft groups have their voters", |cluster| {
        [CLUSTER, FIRST_VNODE].iter().all(|group| cluster.voters(*group) == 3)
    });
    agree_on_the_leader_and_on_its_substitute(cluster);
}

fn agree_on_the_leader_and_on_its_substitute(mut cluster: Cluster) {
    for node in 0..3 {
        cluster.nodes[node].config.kafka.address = Some(format!("n{node}:9092").into());
        cluster.restart(node);
        cluster.advance(Duration::from_secs(5));
    }
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let leader = replicas(&mut cluster, 0).all[0];
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    for node in 0..3 {
        let replicas = replicas(&mut cluster, node);
        assert_eq!((replicas.all[0], replicas.in_sync.len()), (leader, 3));
    }
    let [dead, one, other] = [2, 0, 1].map(|step| (leader as usize + step) % 3);
    for (node, expected) in [(dead, 0), (one, 1)] {
        let question = Ask::LedElsewhere(Listener::Main, vec![(topic_name("t"), vec![0, 1])]);
        let Answer::LedElsewhere(found) = ask(&mut cluster, node, question) else { panic!("no leaders") };
        assert_eq!(found[&topic_name("t")].len(), expected);
    }
    cluster.isolate(dead);
    cluster.deliver_all();
    for (node, expected) in [(dead, (true, 2)), (one, (false, 1))] {
        let Answer::Cluster(view) = ask(&mut cluster, node, Ask::Cluster(Listener::Main)) else {
            panic!("no view")
        };
        assert_eq!((view.is_in_minority, view.recently_down.len()), expected);
    }
    let substitute = replicas(&mut cluster, one);
    assert_eq!((substitute.in_sync.len(), &substitute.offline[..]), (2, &[leader][..]));
    assert_eq!(replicas(&mut cluster, other), substitute);
    assert_eq!(cluster.call(one, produce("t", &["b"])), produced(1));
    assert_eq!(replicas(&mut cluster, other).in_sync, substitute.in_sync);
}

#[test]
fn growth_is_acknowledged_once_the_reachable_nodes_know_it() {
    use crate::tests::fixed_writes::grow;
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, crate::tests::topic_kinds::create_fixed(1)), Reply::DONE);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let stale = (leader + 1) % 3;
    cluster.hold(move |_, to, message| to == stale && super::races::carries_entries(message));
    let id = cluster.nodes[leader].send(grow(2));
    cluster.advance(Duration::from_millis(500));
    assert_eq!(cluster.nodes[leader].reply(id), None);
    cluster.release();
    assert_eq!(cluster.await_reply(leader, id), Reply::DONE);
    let (_, row) = cluster.nodes[stale].node.ctx.meta.topic_by_name(&topic_name("t")).unwrap();
    assert_eq!(row.partition_count(), 2);
    cluster.isolate(stale);
    assert_eq!(cluster.call(leader, grow(3)), Reply::DONE);
}

#[test]
fn partition_has_no_leader_while_its_only_replica_is_down() {
    let (mut cluster, primary, other) = super::forwarding::setup_with_replicas(InMemory, 1);
    let Answer::Topic(found) = ask(&mut cluster, other, Ask::Topic(topic_name("t"))) else {
        panic!("no topic")
    };
    let describe = |cluster: &mut Cluster| {
        cluster.deliver_all();
        let Answer::Cluster(view) = ask(cluster, other, Ask::Cluster(Listener::Main)) else {
            panic!("no view")
        };
        view.replicas(&found.topic, &found.topic.partitions[0])
    };
    let only = found.topic.partitions[0].replicas[0].cast_signed();
    cluster.isolate(primary);
    let expected = Replicas { leader: None, all: vec![only], in_sync: Vec::new(), offline: vec![only] };
    assert_eq!(describe(&mut cluster), expected);
    cluster.reconnect(primary);
    assert!(describe(&mut cluster).leader.is_some());
}

#[test]
fn node_that_missed_a_growth_hashes_no_key_over_the_old_count() {
    write_through_node_that_missed_a_growth(crate::tests::topic_kinds::create_fixed(1));
}

#[test]
fn node_that_missed_the_growth_of_a_compacted_elastic_topic_uses_the_new_count() {
    let create = crate::tests::policies::create_with("t", 1, "cleanup.policy", "compact");
    write_through_node_that_missed_a_growth(create);
}

fn write_through_node_that_missed_a_growth(create: crate::api::request::Request) {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create), Reply::DONE);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let stale = (leader + 1) % 3;
    // This key belongs to partition 1 of 3.
    let write = || produce_keyed("t", &[("a", "v")]);
    assert_eq!(cluster.call(stale, write()), produced(1));
    cluster.hold(move |_, to, message| to == stale && super::races::carries_entries(message));
    assert_eq!(cluster.call(leader, crate::tests::fixed_writes::grow(3)), Reply::DONE);
    let id = cluster.nodes[stale].send(write());
    cluster.advance(Duration::from_millis(100));
    cluster.release();
    assert_eq!(cluster.await_reply(stale, id), produced(1));
    let (topic, _) = cluster.nodes[leader].node.ctx.meta.topic_by_name(&topic_name("t")).unwrap();
    let written = cluster.nodes[leader].node.ctx.meta.state_for(topic).active_segments_of(topic);
    assert_eq!(written.map(|(segment, _)| segment.range.seq.0).collect::<Vec<_>>(), [0, 1]);
}
