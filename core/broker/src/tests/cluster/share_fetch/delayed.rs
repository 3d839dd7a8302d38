//! Share groups whose records wait for their time, and the memory that the look-aheads of one user share.

use types::record::Header;
use types::settings::{DELIVERY_DELAY_MS, DELIVERY_TIME_HEADER, KEY_ORDER, RETRY_BACKOFF_MS};

use super::*;
use crate::cluster_clock::ClockStatus;
use crate::share_groups::ordered::calls::ReadKeys;

const HOUR_MS: u64 = 3_600_000;

/// A record's key, and the value of its header `at`.
type Job = (Option<&'static str>, Option<String>);

impl Fixture {
    /// Three nodes, and one empty partition.
    fn with_settings(settings: &[(&'static str, &'static str)]) -> Self {
        let mut it = Self::new(Cluster::with_nodes(3), create("t"));
        for (setting, value) in settings {
            it.change_setting(setting, value);
        }
        it
    }

    fn change_setting(&mut self, setting: &'static str, value: &'static str) {
        self.cluster.succeed(self.node, set(ConfigScope::Group(name("g")), setting, value));
        self.cluster.advance(SECOND / 10);
    }

    fn wall_ms(&self) -> u64 {
        self.cluster.nodes[0].wall.0
    }

    fn in_hours(&self, hours: u64) -> Option<String> {
        Some((self.wall_ms() + hours * HOUR_MS).to_string())
    }

    fn produce_jobs(&mut self, topic: &'static str, jobs: &[Job]) {
        for jobs in jobs.chunks(5000) {
            let mut records = BytesMut::new();
            for (key, at) in jobs {
                let headers =
                    at.iter().map(|at| Header { name: "at".into(), value: at.clone().into() }).collect();
                Record { key: key.map(Bytes::from), value: "v".into(), timestamp: 0, headers }
                    .encode(&mut records);
            }
            let count = jobs.len() as u32;
            let request = Request::Produce(Produce::new(name(topic), records.freeze(), count));
            assert_eq!(self.cluster.call(self.node, request), produced(count));
        }
    }

    fn set_wall_clocks(&mut self, ms: u64) {
        for node in &mut self.cluster.nodes {
            node.wall.0 = ms;
        }
    }

    /// What a waiting fetch gets shortly after `due_ms`. It must get nothing until then.
    #[track_caller]
    fn delivered_at(&mut self, due_ms: u64) -> Vec<Offsets> {
        self.set_wall_clocks(due_ms - 3000);
        let fetches = self.park(1);
        self.cluster.advance(Duration::from_millis(due_ms - 20 - self.wall_ms()));
        assert_eq!(self.take_replies(&fetches), []);
        self.cluster.advance(SECOND / 5);
        self.take_replies(&fetches)
    }

    fn fail_over(&mut self) {
        self.cluster.isolate(self.cluster.leader(FIRST_VNODE).unwrap());
        self.cluster.advance(10 * SECOND);
    }

    /// As the leader's next sweep counts them.
    fn delayed_count(&mut self) -> u64 {
        self.cluster.advance(SECOND);
        let leader = self.cluster.leader(FIRST_VNODE).unwrap();
        let groups = self.cluster.nodes[leader].node.ctx.positions.in_flight.values();
        groups.flat_map(|group| group.delayed.values()).sum()
    }

    fn take_key_read_count(&mut self) -> usize {
        let is_read =
            |message: &Message| matches!(message, Message::Job { kind, .. } if *kind == ReadKeys::KIND);
        self.cluster.rpc_log.drain(..).filter(is_read).count()
    }
}

#[test]
fn fixed_delay_holds_any_number_of_records_without_reading_them() {
    for order in ["false", "true"] {
        let mut it = Fixture::with_settings(&[(KEY_ORDER, order), (DELIVERY_DELAY_MS, "3600000")]);
        it.produce(1);
        let appended_ms = it.wall_ms();
        it.set_wall_clocks(appended_ms + HOUR_MS / 2);
        it.produce_jobs("t", &vec![(None, None); 20_000]);
        it.take_key_read_count();
        assert_eq!(it.deliver("x", 10), []);
        assert_eq!(it.take_key_read_count(), 1);
        assert_eq!(it.delayed_count(), 20_001);
        assert_eq!(it.delivered_at(appended_ms + HOUR_MS), [(0, 1, 1)]);
        assert_eq!(it.deliver("x", 10), []);
    }
}

#[test]
fn waiting_record_holds_its_key_only_in_an_ordered_group() {
    for (order, first_due) in [("false", 1), ("true", 2)] {
        let mut it = Fixture::with_settings(&[(KEY_ORDER, order), (DELIVERY_TIME_HEADER, "at")]);
        let due_ms = it.wall_ms() + HOUR_MS;
        let jobs = [
            (Some("a"), it.in_hours(1)),
            (Some("a"), None),
            (Some("b"), Some("5".to_owned())),
            (None, None),
            (None, it.in_hours(2)),
        ];
        it.produce_jobs("t", &jobs);
        assert_eq!(it.deliver("x", 10), [(first_due, 4, 1)]);
        assert_eq!(it.acknowledge("x", &[(first_due, 4, Ack::Accept)]), Ok(()));
        assert_eq!(it.delayed_count(), 1 + first_due);

        it.fail_over();
        assert_eq!(it.delivered_at(due_ms), [(0, 1, 1)]);
    }
}

#[test]
fn unordered_group_keeps_its_returns_backoffs_and_ends_of_sessions() {
    let mut it = Fixture::with_settings(&[(DELIVERY_TIME_HEADER, "at"), (RETRY_BACKOFF_MS, "5000")]);
    it.produce(3);
    assert_eq!(offsets(&it.lock("x", 0, 10)), [(0, 3, 1)]);
    it.conclude("x", &[(2, 3, Ack::Return)]);
    assert_eq!(it.deliver("x", 10), [(2, 3, 1)]);
    assert_eq!(it.acknowledge("x", &[(0, 1, Ack::Release), (1, 2, Ack::Accept)]), Ok(()));
    it.disconnect();
    assert_eq!(it.deliver("y", 10), []);
    it.cluster.advance(4 * SECOND + SECOND / 2);
    assert_eq!(it.deliver("y", 10), [(0, 1, 2), (2, 3, 2)]);
}

#[test]
fn change_of_the_delay_applies_to_the_records_that_wait() {
    let mut it = Fixture::with_settings(&[]);
    let jobs = [(None, None), (None, it.in_hours(1)), (None, None)];
    it.produce_jobs("t", &jobs);
    assert_eq!(it.deliver("x", 1), [(0, 1, 1)]);
    it.change_setting(DELIVERY_DELAY_MS, "7200000");
    assert_eq!(it.deliver("x", 10), []);
    it.change_setting(DELIVERY_TIME_HEADER, "at");
    it.change_setting(DELIVERY_DELAY_MS, "0");
    assert_eq!(it.deliver("x", 10), [(2, 3, 1)]);
    it.change_setting(DELIVERY_TIME_HEADER, "");
    assert_eq!(it.deliver("x", 10), [(1, 2, 1)]);
    assert_eq!(it.acknowledge("x", &[(0, 3, Ack::Accept)]), Ok(()));
}

#[test]
fn both_halves_of_a_split_keep_the_times() {
    let mut it = Fixture::with_settings(&[(DELIVERY_TIME_HEADER, "at")]);
    let due_ms = it.wall_ms() + HOUR_MS;
    let jobs = ["a", "b", "c", "d", "e", "f"].map(|key| (Some(key), it.in_hours(1)));
    it.produce_jobs("t", &jobs);
    assert_eq!(it.deliver("x", 10), []);
    it.cluster.call(it.node, split(0));
    it.cluster.advance(SECOND);
    for (now_ms, expected) in [(due_ms - 5000, 0), (due_ms, 6)] {
        it.set_wall_clocks(now_ms);
        let mut count = 0;
        for partition in [0, 1] {
            count +=
                offsets(&it.lock("x", partition, 10)).iter().map(|(start, end, _)| end - start).sum::<u64>();
            it.conclude("x", &[]);
        }
        assert_eq!(count, expected);
    }
}

#[test]
fn record_with_a_bad_time_is_dead_at_once_and_counted() {
    for order in ["false", "true"] {
        let mut it = Fixture::with_settings(&[(KEY_ORDER, order), (DELIVERY_TIME_HEADER, "at")]);
        let times =
            ["", "-1", "1.5", " 1", "2030-01-01", "1800000000000000", "999999999999999999999999", "0"];
        it.produce_jobs("t", &times.map(|at| (Some("a"), Some(at.to_owned()))));
        assert_eq!(it.deliver("x", 10), [(7, 8, 1)]);
        let topic = it.cluster.nodes[it.node].node.ctx.meta.resolve(it.topic).unwrap();
        assert_eq!(topic.share_dead_total(&member("").group), 7);
    }
}

#[test]
fn leader_whose_time_is_not_confirmed_grants_no_record_that_has_a_time() {
    let mut it = Fixture::with_settings(&[(DELIVERY_TIME_HEADER, "at")]);
    let jobs = [(None, it.in_hours(1)), (None, None)];
    it.produce_jobs("t", &jobs);
    let leader = it.cluster.leader(FIRST_VNODE).unwrap();
    it.cluster.nodes[leader].wall.0 += 2 * HOUR_MS;
    it.cluster.nodes[leader].step(Event::Clock(ClockStatus::default()));
    assert_eq!(it.deliver("x", 10), [(1, 2, 1)]);
    let confirmed = ClockStatus { is_confirmed: true, was_confirmed: true, ..ClockStatus::default() };
    it.cluster.nodes[leader].step(Event::Clock(confirmed));
    assert_eq!(it.deliver("x", 10), [(0, 1, 1)]);
}

#[test]
fn due_records_pass_100_000_that_wait_also_under_a_new_leader() {
    let mut it = Fixture::with_settings(&[(DELIVERY_TIME_HEADER, "at")]);
    let waiting = vec![(None, it.in_hours(1)); 100_000];
    it.produce_jobs("t", &waiting);
    for start in (100_000..110_000).step_by(2000) {
        it.produce(2000);
        assert_eq!(it.deliver("x", 2000), [(start, start + 2000, 1)]);
        assert_eq!(it.acknowledge("x", &[(start, start + 2000, Ack::Accept)]), Ok(()));
    }
    assert_eq!(it.delayed_count(), 100_000);
    it.fail_over();
    it.produce(1);
    assert_eq!(it.deliver("x", 2000), [(110_000, 110_001, 1)]);
    assert_eq!(it.acknowledge("x", &[(110_000, 110_001, Ack::Accept)]), Ok(()));
    it.set_wall_clocks(it.wall_ms() + HOUR_MS);
    assert_eq!(it.deliver("x", 2000), [(0, 2000, 1)]);
}

#[test]
fn queue_gets_all_its_records_although_stuck_keys_of_its_user_fill_the_memory() {
    let mut it = Fixture::with_settings(&[(KEY_ORDER, "true")]);
    for broker in &mut it.cluster.nodes {
        broker.node.ctx.rt.config.position_bytes_max = 1 << 20;
    }
    let own = it.topic;
    for topic in ["a", "b", "c", "d", "e", "f"] {
        it.cluster.succeed(0, create(topic));
        it.topic = add_group(&mut it.cluster, topic);
        it.produce_jobs(topic, &vec![(Some("slow"), None); 3000]);
        it.deliver("x", 500);
        it.deliver("x", 500);
    }
    it.topic = own;
    it.produce(1500);
    let mut next = 0;
    while next < 1500 {
        let [(start, end, 1)] = it.deliver("x", 500)[..] else { panic!("nothing from {next} on") };
        assert_eq!(start, next);
        assert_eq!(it.acknowledge("x", &[(start, end, Ack::Accept)]), Ok(()));
        next = end;
    }
}
