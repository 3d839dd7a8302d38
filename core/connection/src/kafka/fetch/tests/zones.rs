//! Fetches with a rack.

use broker::api::kafka::Exchange;
use broker::api::kafka::admin::{self, ReadReplica};

use super::*;
use crate::kafka::testing::led_elsewhere;

const OTHER: i32 = 7;

/// Edits a reply, so that partition 0 of `t` has `replica` in every rack.
fn with_replica(reply: Reply, replica: ReadReplica) -> Reply {
    let Some(admin::Reply::ReadReplicas(_)) = admin::Request::reply(reply.clone()) else { return reply };
    let topic = types::TopicName::new(b"t").unwrap();
    admin::Reply::ReadReplicas([((topic, 0), replica)].into()).into()
}

/// Both partitions of `t` have two records.
fn outside_the_rack() -> Fixture {
    let mut it = Fixture::new(2);
    it.produce("t", 0, Codec::None, &[1, 2]);
    it.produce("t", 1, Codec::None, &[1, 2]);
    it.broker.edit = |reply| with_replica(reply, ReadReplica::Other(OTHER));
    it
}

fn in_rack(partitions: &[(&str, i32, i64)]) -> FetchRequest {
    fetch(partitions).with_rack_id(kafka::string("a"))
}

fn fetch_first(it: &mut Fixture, offset: i64) -> PartitionData {
    it.broker.call(it.admin, 12, in_rack(&[("t", 0, offset)])).responses.remove(0).partitions.remove(0)
}

#[test]
fn first_fetch_is_referred_at_once_and_without_records() {
    for version in [11, 12] {
        let mut it = outside_the_rack();
        let request = in_rack(&[("t", 0, 0), ("t", 1, 0)]).with_min_bytes(1 << 20);
        let ticket = it.broker.send(it.admin, version, request);
        let response = it.broker.try_receive(&ticket).expect("a referral does not wait");
        assert_eq!(each(&response, |data| data.error_code), [0, 0]);
        assert_eq!(each(&response, |data| data.preferred_read_replica.0), [OTHER, -1]);
        assert_eq!(each(&response, |data| offsets(data).len()), [0, 2]);
        let without_rack = it.broker.call(it.admin, version, fetch(&[("t", 0, 1)]));
        assert_eq!(each(&without_rack, |data| data.preferred_read_replica.0), [-1]);
    }
}

#[test]
fn client_that_returns_without_progress_is_served_for_longer_each_time() {
    let mut it = outside_the_rack();
    for millis in [250, 1000, 4000, 16_000, 60_000, 60_000] {
        assert_eq!(fetch_first(&mut it, 0).preferred_read_replica.0, OTHER);
        // The time that the client spends on the replica does not count.
        it.broker.advance(Duration::from_secs(30));
        for pause in [millis - 50, 50] {
            assert_eq!(offsets(&fetch_first(&mut it, 0)), [0, 1]);
            it.broker.advance(Duration::from_millis(pause));
        }
    }
    for offset in 0..3 {
        assert_eq!(fetch_first(&mut it, offset).preferred_read_replica.0, OTHER);
    }
}

#[test]
fn idle_partition_of_a_session_is_referred_once_its_rack_has_a_replica() {
    let mut it = Fixture::new(1);
    let opened = it.broker.call(it.admin, 12, in_rack(&[("t", 0, 0)]).with_session_epoch(0));
    assert_eq!(each(&opened, |data| data.preferred_read_replica.0), [-1]);
    it.broker.edit = |reply| with_replica(reply, ReadReplica::Other(OTHER));
    it.broker.advance(Duration::from_secs(2));
    let request = in_rack(&[]).with_session_id(opened.session_id).with_session_epoch(1);
    let response = it.broker.call(it.admin, 12, request);
    assert_eq!(each(&response, |data| data.preferred_read_replica.0), [OTHER]);
}

#[test]
fn follower_keeps_the_consumers_of_its_rack_until_it_loses_the_partition() {
    let mut it = Fixture::new(1);
    let redirects = |it: &mut Fixture| -> Vec<(i16, i32)> {
        let results = (0..40).map(|_| fetch_first(it, 0));
        let results = results.map(|data| (data.error_code, data.preferred_read_replica.0));
        results.filter(|result| *result != (0, -1)).collect()
    };
    it.broker.edit = |reply| with_replica(led_elsewhere(reply), ReadReplica::Local);
    assert!(redirects(&mut it).is_empty());
    it.broker.edit = |reply| with_replica(led_elsewhere(reply), ReadReplica::AskLeader { leader: OTHER });
    assert_eq!(redirects(&mut it), [(E::NotLeaderOrFollower.code(), OTHER)]);
}
