//! Quotas as Kafka's admin client sees them.

use kafka::messages::alter_client_quotas_request::{EntityData as Part, OpData};
use kafka::messages::create_topics_request::CreatableTopic;
use kafka::messages::{CreateTopicsRequest, DeleteTopicsRequest};

use super::*;
use crate::kafka::testing::Broker;

const BYTES: &str = "producer_byte_rate";

/// `entity` has words like `user=ann`, or `user` for the default.
fn alteration(entity: &str, key: &str, rate: Option<f64>) -> Alteration {
    let parts = entity.split_whitespace().map(|word| {
        let mut halves = word.splitn(2, '=').map(kafka::string);
        Part::default().with_entity_type(halves.next().unwrap()).with_entity_name(halves.next())
    });
    let op = OpData::default().with_key(kafka::string(key)).with_value(rate.unwrap_or(0.0));
    Alteration::default().with_entity(parts.collect()).with_ops(vec![op.with_remove(rate.is_none())])
}

fn send(broker: &mut Broker, user: &str, entries: Vec<Alteration>, dry_run: bool) -> Vec<i16> {
    let connection = broker.connect(user);
    let request = AlterClientQuotasRequest::default().with_entries(entries).with_validate_only(dry_run);
    broker.call(connection, 1, request).entries.iter().map(|entry| entry.error_code).collect()
}

/// The rates of the entries that match. The name `*` stands for any.
fn rates(broker: &mut Broker, user: &str, filter: &str, is_strict: bool) -> Result<Vec<f64>, i16> {
    let components = alteration(filter, "", None).entity.into_iter().map(|part| {
        let mut component = ComponentData::default().with_entity_type(part.entity_type);
        component.match_type = match part.entity_name.as_deref() {
            Some("*") => MATCH_ANY,
            Some(_) => MATCH_EXACT,
            None => MATCH_DEFAULT,
        };
        component._match = part.entity_name.filter(|name| name.as_str() != "*");
        component
    });
    let request = DescribeClientQuotasRequest::default().with_components(components.collect());
    let connection = broker.connect(user);
    let response = broker.call(connection, 1, request.with_strict(is_strict));
    Ok(response.entries.ok_or(response.error_code)?.iter().map(|entry| entry.values[0].value).collect())
}

#[test]
fn quotas_read_back_as_written() {
    let broker = &mut Broker::start();
    let most = i64::MAX as f64;
    let entries = vec![
        alteration("ip=::1", "connection_creation_rate", Some(1.0)),
        alteration("user client-id=c", "request_percentage", Some(12.3)),
        alteration("user=CN=a,O=b", BYTES, Some(most)),
    ];
    assert_eq!(send(broker, "admin", entries.clone(), true), [0; 3]);
    assert_eq!(rates(broker, "admin", "", false), Ok(vec![]));
    assert_eq!(send(broker, "admin", entries, false), [0; 3]);
    for (filter, is_strict, expected) in [
        ("", false, Ok(vec![1.0, 12.3, most])),
        ("", true, Ok(vec![])),
        ("user=*", false, Ok(vec![12.3, most])),
        ("user=*", true, Ok(vec![most])),
        ("client-id=c user", true, Ok(vec![12.3])),
        ("client-id", false, Ok(vec![])),
        ("ip user", false, Err(ErrorCode::InvalidRequest.code())),
        ("group", false, Err(ErrorCode::UnsupportedVersion.code())),
    ] {
        assert_eq!(rates(broker, "admin", filter, is_strict), expected, "{filter} {is_strict}");
    }
    let removals = vec![alteration("user=CN=a,O=b", BYTES, None), alteration("user=x", "typo", None)];
    assert_eq!(send(broker, "admin", removals, false), [0; 2]);
    assert_eq!(rates(broker, "admin", "", false), Ok(vec![1.0, 12.3]));
}

#[test]
fn invalid_or_unauthorized_quotas_change_nothing() {
    let broker = &mut Broker::start();
    let mut entries = vec![alteration("ip=host", "connection_creation_rate", Some(1.0))];
    for entity in ["", "user=", "group=g", "ip", "ip user", "user=twice", "user=twice"] {
        entries.push(alteration(entity, BYTES, Some(1.0)));
    }
    for rate in [0.0, -1.0, 1.5, 1e19, f64::NAN] {
        entries.push(alteration(&format!("user={rate}"), BYTES, Some(rate)));
    }
    assert_eq!(send(broker, "admin", entries, false), [ErrorCode::InvalidRequest.code(); 12]);
    let denied = ErrorCode::ClusterAuthorizationFailed.code();
    assert_eq!(send(broker, "producer", vec![alteration("user", BYTES, Some(1.0))], false), [denied]);
    assert_eq!(rates(broker, "producer", "", false), Err(denied));
    assert_eq!(rates(broker, "admin", "", false), Ok(vec![]));
}

#[test]
fn mutation_quota_refuses_new_clients_and_pauses_old_ones() {
    let broker = &mut Broker::start();
    send(broker, "admin", vec![alteration("client-id=test", "controller_mutation_rate", Some(0.1))], false);
    let topics = ["a", "b"].map(|name| {
        let topic = CreatableTopic::default().with_name(kafka::string(name).into());
        topic.with_num_partitions(2).with_replication_factor(1)
    });
    let create = CreateTopicsRequest::default().with_topics(topics.into());
    let admin = broker.connect("admin");
    let first = broker.call(admin, 7, create.clone());
    let codes = Vec::from_iter(first.topics.iter().map(|topic| topic.error_code));
    assert_eq!(codes, [0, ErrorCode::ThrottlingQuotaExceeded.code()]);
    assert!((8000..9100).contains(&first.throttle_time_ms), "{first:?}");
    assert_eq!(broker.call(admin, 7, create).topics[1].error_code, 0, "the retry waits for long enough");

    let delete = DeleteTopicsRequest::default().with_topic_names(vec![kafka::string("a").into()]);
    let deleted = broker.call(admin, 4, delete);
    assert!(deleted.responses[0].error_code == 0 && deleted.throttle_time_ms > 30_000, "{deleted:?}");
}
