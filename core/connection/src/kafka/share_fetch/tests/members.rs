//! A member of an ordered group that fetches two topics through two connections.

use kafka::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka::messages::{ApiVersionsRequest, IncrementalAlterConfigsRequest};
use types::settings::KEY_ORDER;

use super::*;

const GROUP_RESOURCE: i8 = 32;

/// The topics `t` and `u` are empty. Returns a consumer of each.
fn with_two_topics() -> (Fixture, [Consumer; 2]) {
    let mut broker = Broker::start();
    let admin = broker.connect("admin");
    let mut it = Fixture { broker, topic: Uuid::nil(), admin };
    for name in ["t", "u"] {
        it.run(wire::Request::CreateFixedTopic {
            topic: text(name),
            partitions: 1,
            settings: SettingChanges(Vec::new()),
            dry_run: false,
            assignments: Vec::new(),
        });
    }
    let config = AlterableConfig::default().with_name(string(KEY_ORDER)).with_value(Some(string("true")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(string("g"))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(it.broker.call(admin, 1, request).responses[0].error_code, 0);
    it.assign_topics(&["t", "u"]);
    let mut topics = it.broker.call(admin, 12, MetadataRequest::default().with_topics(None)).topics;
    topics.sort_by_key(|topic| topic.name.clone());
    let consumers = [0, 1].map(|index| Consumer { topic: topics[index].topic_id, ..it.consumer("admin") });
    (it, consumers)
}

fn produce(it: &mut Fixture, topic: &str) {
    let records = [0, 1].map(|at| Record::new(at, None, Some(b"v")));
    it.produce_to(topic, 0, client::batch(&records, Codec::None, None));
}

#[test]
fn member_has_the_records_of_only_one_topic_at_a_time() {
    let (mut it, mut consumers) = with_two_topics();
    produce(&mut it, "t");
    produce(&mut it, "u");
    let tickets = consumers.each_mut().map(|consumer| {
        it.broker.write(consumer.connection, 2, consumer.fetch(1, &[]).with_max_wait_ms(500))
    });
    let got = tickets.each_ref().map(|ticket| acquired(&first(it.broker.receive(ticket))));
    assert_eq!(got.concat(), [(0, 0, 1)]);

    let [mut winner, mut loser] = consumers;
    if got[0].is_empty() {
        std::mem::swap(&mut winner, &mut loser);
    }
    assert_eq!(acquired(&it.fetch(&mut winner, 1, &[])), []);
    let waiting = it.broker.send(loser.connection, 2, loser.fetch(1, &[]));
    it.broker.advance(Duration::from_millis(300));
    assert!(it.broker.try_receive(&waiting).is_none());
    assert_eq!(it.acknowledge(&mut winner, &[(0, 0, &[ACCEPT])]), None);
    // What was given back counts as no delivery.
    assert_eq!(acquired(&first(it.broker.receive(&waiting))), [(0, 0, 1)]);
    assert_eq!(acquired(&it.fetch(&mut loser, 1, &[(0, 0, &[ACCEPT])])), [(1, 1, 1)]);
}

#[test]
fn librdkafka_leaves_an_empty_topic_when_another_has_a_record() {
    let (mut it, [mut at_empty, mut at_full]) = with_two_topics();
    let hello = ApiVersionsRequest::default()
        .with_client_software_name(string("librdkafka"))
        .with_client_software_version(string("2.16.0"));
    it.broker.call(at_empty.connection, 3, hello);
    let waiting = it.broker.send(at_empty.connection, 1, at_empty.fetch(1, &[]));
    it.broker.advance(Duration::from_secs(2));
    assert!(it.broker.try_receive(&waiting).is_none());
    produce(&mut it, "u");
    it.broker.advance(Duration::from_millis(100));
    assert_eq!(acquired(&first(it.broker.try_receive(&waiting).unwrap())), []);
    assert_eq!(acquired(&it.fetch(&mut at_full, 1, &[])), [(0, 0, 1)]);
}
