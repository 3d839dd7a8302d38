//! Imports from Kafka: offsets through retries and failovers, the mark, and groups' offsets.

use std::ops::Range;

use ::kafka::batch::{self, Builder};
use peer::Message;
use types::Offset;
use types::acl::{Operation, Resource, Rule};
use types::mirror::{BEHIND_AFTER_MS, Report as MirrorReport, Stop as MirrorStop, StopCause};
use wire::import::{Append, Guard, ImportedOffset, Response, Step, Target};
use wire::request::SettingChanges;

use super::explain::{as_explanation, explain_range};
use super::kafka_groups::{ask, group_name, request, start_group};
use super::kafka_offsets::commit_offset;
use super::kafka_produce::{numbered, offset};
use super::*;
use crate::api::kafka::groups::{GroupOp, GroupReply};
use crate::api::kafka::{fetch as reads, produce as writes, transactions};
use crate::tests::kafka_fetch::list;

/// The partition's start. The helpers take and return offsets relative to it.
const START: u64 = 3_000_000_000_000;
const WIDE: u64 = 1 << 33;

fn target() -> Target {
    Target { topic: "t".into(), source: "source".into() }
}

fn dispatch(request: wire::Request) -> Request {
    let Ok(crate::Dispatch::Core(request)) = crate::Dispatch::from_wire(request) else { panic!("refused") };
    request
}

fn step(step: Step) -> Request {
    dispatch(wire::Request::Import { target: target(), step })
}

/// Each record has its offset as its value and timestamp, and all have the same key.
fn batch_of(offsets: &[u64], append_time: Option<i64>) -> Bytes {
    let mut builder = Builder::new((START + offsets[0]).cast_signed(), 0);
    for at in offsets {
        let value = at.to_string();
        let record = batch::Record::new(at.cast_signed(), Some(b"k"), Some(value.as_bytes()));
        builder.push((START + at).cast_signed(), &record);
    }
    builder.finish(append_time)
}

fn raw_append(offsets: Range<u64>, batches: &[Bytes]) -> wire::Request {
    let offsets = Offset(START + offsets.start)..Offset(START + offsets.end);
    wire::Request::ImportAppend(Append {
        target: target(),
        partition: 0,
        offsets,
        batches: batches.concat().into(),
    })
}

fn append(offsets: Range<u64>, batches: &[&[u64]]) -> Request {
    dispatch(raw_append(offsets, &Vec::from_iter(batches.iter().map(|it| batch_of(it, None)))))
}

fn begin(mut cluster: Cluster, settings: &[(&'static str, &'static str)]) -> Cluster {
    let settings = SettingChanges(settings.iter().map(|it| (it.0.into(), name(it.1))).collect());
    assert_eq!(
        cluster.call(
            0,
            step(Step::Create { starts: vec![Offset(START)], settings, dry_run: false, guard: None })
        ),
        Reply::DONE
    );
    cluster
}

#[track_caller]
fn response(cluster: &mut Cluster, node: usize, request: Step) -> Response {
    match cluster.call(node, step(request)).into_response(FetchFormat::Records) {
        Some(wire::Response::Ok(Payload::Import(response))) => response,
        other => panic!("{other:?}"),
    }
}

fn end(cluster: &mut Cluster, node: usize) -> u64 {
    let Response::Offsets(ends) = response(cluster, node, Step::Ends) else { panic!() };
    ends[0] - START
}

/// The offsets and the timestamps that a Kafka consumer gets.
fn read(cluster: &mut Cluster, node: usize) -> (Vec<u64>, Vec<i64>) {
    let request = Step::Read { partition: 0, from: Offset(START) };
    let Response::Batches { next, batches } = response(cluster, node, request) else { panic!() };
    assert_eq!(next - START, end(cluster, node));
    let records = ::kafka::client::fetched(&batches).unwrap().records;
    records.iter().map(|it| (it.offset.cast_unsigned() - START, it.timestamp)).unzip()
}

fn values(cluster: &mut Cluster) -> Vec<String> {
    // The only format whose response reports expired records.
    let request = Fetch { format: FetchFormat::Compressed, ..fetch("t") };
    let Reply::Fetched(fetched) = cluster.call(0, Request::Fetch(request)) else { panic!("no page") };
    assert_eq!((fetched.lost, fetched.notices.expired), (0, 0));
    Page::decode(fetched).values
}

#[test]
fn holes_and_timestamps_reach_all_readers_and_survive_a_restart() {
    let mut cluster =
        begin(Cluster::with_nodes_on(OnDisk, 1), &[("message.timestamp.type", "LogAppendTime")]);
    let marker = batch::gap_marker((START + 5).cast_signed());
    let batches = [batch_of(&[1, 4], None), marker, batch_of(&[6], Some(90)), batch_of(&[WIDE], Some(99))];
    assert!(matches!(cluster.call(0, dispatch(raw_append(0..WIDE + 9, &batches))), Reply::Ok(_)));
    let found = |at, time| reads::Reply::Offsets {
        results: vec![Ok(Some(reads::Listed { offset: START + at, timestamp: Some(time) }))],
        leader_epoch: 0,
    };
    for _ in 0..2 {
        assert_eq!(read(&mut cluster, 0), (vec![1, 4, 6, WIDE], vec![1, 4, 90, 99]));
        assert_eq!(values(&mut cluster), [1, 4, 6, WIDE].map(|at| at.to_string()));
        assert_eq!(cluster.call(0, list(reads::Target::Time(7))), found(6, 90).into());
        assert_eq!(cluster.call(0, list(reads::Target::MaxTimestamp)), found(WIDE, 99).into());
        cluster.restart(0);
    }
    let trimmed = response(&mut cluster, 0, Step::Trim { starts: vec![Offset(START + 6)] });
    assert_eq!((trimmed, values(&mut cluster).len()), (Response::Offsets(vec![START + 6]), 2));
    assert_eq!(cluster.call(0, step(Step::Finish)), Reply::DONE);
    assert_eq!(offset(cluster.call(0, numbered(0, &["new"]))), Ok(START + WIDE + 9));
    let now = cluster.nodes[0].node.ctx.rt.wall.0;
    assert_eq!(cluster.call(0, list(reads::Target::Time(100))), found(WIDE + 9, now).into());
}

#[test]
fn batches_that_do_not_fit_their_offsets_are_refused() {
    let [a, b] = [[0, 2], [2, 3]].map(|it| batch_of(&it, None));
    for request in [raw_append(0..4, &[a.clone(), b]), raw_append(0..2, &[a]), raw_append(0..1 << 60, &[])] {
        let dispatched = crate::Dispatch::from_wire(request);
        assert!(matches!(dispatched, Ok(crate::Dispatch::Refuse(Reason::InvalidBatch))));
    }
}

#[test]
fn retries_and_a_failover_store_each_record_once() {
    for is_replicated in [false, true] {
        let mut cluster = begin(Cluster::with_nodes(3), &[]);
        assert_eq!(cluster.call(0, append(0..3, &[&[0, 2]])), produced(2));
        let primary = forwarding::primary(&mut cluster, "t");
        let node = (primary + 1) % 3;
        for stray in [append(0..3, &[&[0, 2]]), append(4..5, &[&[4]])] {
            assert_eq!(cluster.call(node, stray), failed(Reason::OutOfOrder));
        }
        cluster.hold(move |_, _, message| match message {
            Message::Replica(_) => !is_replicated,
            _ => matches!(message, Message::AppendReply(_)),
        });
        let lost = cluster.nodes[node].send(append(3..9, &[&[4], &[6, 7]]));
        cluster.deliver_all();
        cluster.isolate(primary);
        cluster.release();
        assert!(matches!(cluster.await_reply(node, lost), Reply::Failed(it) if it.is_retriable()));
        cluster.advance(Duration::from_secs(10));
        let from = end(&mut cluster, node);
        assert_eq!(from, if is_replicated { 9 } else { 3 });
        assert!(matches!(cluster.call(node, append(from..11, &[&[4], &[6, 7], &[10]])), Reply::Ok(_)));
        assert_eq!(read(&mut cluster, node).0, [0, 2, 4, 6, 7, 10]);
    }
}

#[test]
fn offsets_that_a_seal_has_skipped_are_no_checkpoint() {
    let mut cluster = begin(Cluster::with_nodes(1), &[]);
    assert_eq!(cluster.call(0, append(0..1, &[&[0]])), produced(1));
    let broker = &mut cluster.nodes[0];
    let segment = types::SegmentId { range: broker.root_range(), seq: types::SegmentSeq(0) };
    let sealed_at = broker.wall;
    let seal = metadata::vnode::SealSegment {
        segment,
        length: 1,
        byte_size: 1,
        sealed_at,
        activate_prepared: false,
        lost: 5,
    };
    broker.apply_command(&Command::SealSegment(seal));
    assert_eq!(cluster.call(0, step(Step::Ends)), failed(Reason::DataLoss));
}

#[test]
fn only_its_importer_changes_a_topic_until_it_finishes() {
    let mut cluster = begin(Cluster::with_nodes(1), &[]);
    let user = Permissions { admin: false, produce: true, consume: true };
    for request in [append(0..1, &[]), step(Step::Ends), step(Step::Finish)] {
        assert_eq!(cluster.call_as(0, user, request), failed(Reason::PermissionDenied));
    }
    let foreign =
        wire::Request::Import { target: Target { source: "other".into(), ..target() }, step: Step::Finish };
    assert_eq!(cluster.call(0, dispatch(foreign)), failed(Reason::NotImporting));
    let grow =
        wire::Request::AddPartitions { topic: name("t"), total: 2, dry_run: false, assignments: Vec::new() };
    for request in [produce("t", &["a"]), grow.into(), wire::Request::SealTopic { topic: name("t") }.into()] {
        assert_eq!(cluster.call(0, request), failed(Reason::TopicImporting));
    }
    assert!(matches!(offset(cluster.call(0, numbered(0, &["a"]))), Err(writes::Error::NotWritable(_))));
    let topic = TopicName::new(b"t").unwrap();
    let refusal =
        cluster.call(0, transactions::Request::Prepare { topic, highest_partition: 0, group: None });
    assert_eq!(refusal, transactions::Reply::Failed(transactions::Error::NotWritable).into());
    assert_eq!(as_explanation(cluster.call(0, explain_range(0))).cause, "topic_importing");
    (0..2).for_each(|_| assert_eq!(cluster.call(0, step(Step::Finish)), Reply::DONE));
    assert_eq!(cluster.call(0, append(0..1, &[])), failed(Reason::NotImporting));
    assert_eq!((cluster.call(0, produce("t", &["a"])), end(&mut cluster, 0)), (produced(1), 1));
}

#[test]
fn node_that_has_missed_the_finish_refuses_no_producer_for_good() {
    let mut cluster = begin(Cluster::with_nodes(3), &[]);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let stale = (leader + 1) % 3;
    assert_eq!(end(&mut cluster, stale), 0);
    cluster.isolate(stale);
    assert_eq!(cluster.call(leader, step(Step::Finish)), Reply::DONE);
    for request in [produce("t", &["a"]), numbered(0, &["a"])] {
        assert_eq!(cluster.call(stale, request), failed(Reason::Unavailable));
    }
}

#[test]
fn retention_waits_for_the_finish_and_compaction_does_not() {
    for (setting, kept) in [(("retention.bytes", "1"), 4), (("cleanup.policy", "compact"), 1)] {
        let interval = Duration::from_millis(200);
        let configure = |config: &mut Config| {
            (config.segment_bytes, config.compaction.interval, config.retention.interval) =
                (1, interval, interval);
        };
        let mut cluster = begin(Cluster::new_with(configure), &[setting]);
        assert!(matches!(cluster.call(0, append(0..6, &[&[0, 2], &[4], &[5]])), Reply::Ok(_)));
        cluster.advance(interval * 10);
        assert_eq!(values(&mut cluster).len(), kept, "{setting:?}");
        assert_eq!(end(&mut cluster, 0), 6);
        assert_eq!(cluster.call(0, step(Step::Finish)), Reply::DONE);
        cluster.advance(interval * 10);
        assert!(values(&mut cluster).len() <= 1, "{setting:?}");
    }
}

/// A mirror with one record. Returns its primary, the vnode's leader and the third node.
fn with_three_roles() -> (Cluster, [usize; 3]) {
    let mut cluster = begin(Cluster::with_nodes(3), &[]);
    assert_eq!(cluster.call(0, append(0..1, &[&[0]])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    let leader = (primary + 1) % 3;
    for group in [CLUSTER, FIRST_VNODE] {
        super::races::make_leader(&mut cluster, group, leader);
    }
    (cluster, [primary, leader, (primary + 2) % 3])
}

#[test]
fn append_that_reaches_its_primary_after_the_finish_is_refused() {
    let (mut cluster, [_, leader, other]) = with_three_roles();
    cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
    let late = cluster.nodes[other].send(append(1..2, &[&[1]]));
    cluster.deliver_all();
    assert_eq!(cluster.call(leader, step(Step::Finish)), Reply::DONE);
    cluster.release();
    assert_eq!(cluster.await_reply(other, late), failed(Reason::OutOfOrder));
    assert_eq!(end(&mut cluster, leader), 1);
}

/// The producer table then expects the batch to end earlier than it does.
#[test]
fn repeated_batch_to_which_a_peer_gives_a_sequence_and_a_wider_span_stops_no_node() {
    let (mut cluster, [_, _, other]) = with_three_roles();
    cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
    let request = cluster.nodes[other].send(append(1..2, &[&[1]]));
    cluster.deliver_all();
    let [(_, Action::SendRequest { message: Message::Append(forwarded), .. })] = &mut cluster.held[..] else {
        panic!("{:?}", cluster.held)
    };
    let mut sub_batch = forwarded.sub_batches[0].clone();
    sub_batch.sequence =
        Some(types::ProducerSequence::kafka(types::ProducerId(0), types::ProducerEpoch(0), 0));
    sub_batch.import.as_mut().unwrap().span += 1;
    forwarded.sub_batches = vec![sub_batch; 2];
    cluster.release();
    assert_eq!(cluster.await_reply(other, request), produced(1));
}

#[test]
fn finish_waits_for_an_append_that_is_being_replicated() {
    let (mut cluster, [primary, leader, _]) = with_three_roles();
    cluster.hold(|_, _, message| matches!(message, Message::Replica(_)));
    cluster.nodes[primary].send(append(1..2, &[&[1]]));
    cluster.deliver_all();
    let finish = cluster.nodes[leader].send(step(Step::Finish));
    cluster.advance(Duration::from_millis(500));
    assert!(cluster.nodes[leader].reply(finish).is_none());
    cluster.release();
    assert_eq!(cluster.await_reply(leader, finish), Reply::DONE);
    assert_eq!(end(&mut cluster, leader), 2);
}

#[test]
fn primary_that_misses_the_finish_loses_its_segment() {
    let (mut cluster, [primary, leader, _]) = with_three_roles();
    cluster.hold(move |_, to, message| {
        to == primary && matches!(message, Message::Raft(_) | Message::RaftBulk(_))
    });
    assert_eq!(cluster.call(leader, step(Step::Finish)), Reply::DONE);
    let late = cluster.nodes[primary].send(append(1..2, &[&[1]]));
    cluster.advance(Duration::from_millis(500));
    cluster.release();
    assert!(matches!(cluster.await_reply(primary, late), Reply::Failed(_)));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(end(&mut cluster, leader), 1);
}

#[test]
fn primary_that_misses_a_forced_finish_gives_no_producer_an_offset_of_the_source() {
    let (mut cluster, [primary, leader, _]) = with_three_roles();
    cluster.hold(move |_, to, message| {
        to == primary && matches!(message, Message::Raft(_) | Message::RaftBulk(_))
    });
    let finish = cluster.nodes[leader].send(step(Step::ForceFinish));
    cluster.deliver_all();
    let early = cluster.nodes[leader].send(produce("t", &["a"]));
    cluster.deliver_all();
    cluster.release();
    assert_eq!(cluster.await_reply(leader, early), produced(1));
    assert_eq!(cluster.await_reply(leader, finish), Reply::DONE);
    let (offsets, _) = read(&mut cluster, leader);
    assert!(offsets.len() == 2 && offsets[1] > WIDE, "{offsets:?}");
}

#[test]
fn jump_of_an_importer_follows_only_the_records_before_it() {
    let (mut cluster, [_, _, other]) = with_three_roles();
    let jump = |from| step(Step::Jump { partition: 0, offsets: Offset(START + from)..Offset(START + WIDE) });
    assert_eq!(cluster.call(other, jump(2)), failed(Reason::OutOfOrder));
    assert_eq!(cluster.call(other, append(1..2, &[&[1]])), produced(1));
    for _ in 0..2 {
        assert_eq!(cluster.call(other, jump(2)), Reply::DONE);
    }
    assert_eq!(cluster.call(other, append(WIDE..WIDE + 1, &[&[WIDE]])), produced(1));
    assert_eq!(read(&mut cluster, other).0, [0, 1, WIDE]);
}

#[test]
fn finish_asks_again_if_its_call_to_the_leader_fails() {
    let (mut cluster, [.., other]) = with_three_roles();
    cluster.hold(move |from, _, message| from == other && matches!(message, Message::Job { .. }));
    let finish = cluster.nodes[other].send(step(Step::Finish));
    cluster.time_out_held();
    cluster.hold = None;
    assert_eq!(cluster.await_reply(other, finish), Reply::DONE);
}

#[test]
fn repeated_finish_fences_the_topic_that_an_earlier_one_has_only_opened() {
    let (mut cluster, [_, leader, other]) = with_three_roles();
    cluster.hold(move |from, _, message| from == other && matches!(message, Message::Job { .. }));
    let first = cluster.nodes[other].send(step(Step::Finish));
    cluster.advance(Duration::from_secs(11));
    cluster.time_out_held();
    assert_eq!(cluster.await_reply(other, first), failed(Reason::Timeout));
    assert_eq!(cluster.call(leader, append(1..2, &[&[1]])), failed(Reason::NotImporting));

    let second = cluster.nodes[other].send(step(Step::Finish));
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.nodes[other].reply(second).is_none());
    cluster.release();
    assert_eq!(cluster.await_reply(other, second), Reply::DONE);
}

#[test]
fn guarded_steps_change_nothing_after_the_promotion_of_another_topic() {
    let mut cluster = begin(Cluster::with_nodes(3), &[]);
    let select = |source_prefix: &str, include: &str, exclude: &str| {
        Some(Box::new(Guard {
            source_prefix: source_prefix.into(),
            include: include.into(),
            exclude: exclude.into(),
        }))
    };
    let guard = || select("sou", ".*", "");
    let on = |topic: &'static str, step: Step| {
        dispatch(wire::Request::Import { target: Target { topic: topic.into(), ..target() }, step })
    };
    let create_mirror = |topic: &'static str| {
        let settings = SettingChanges(Vec::new());
        on(topic, Step::Create { starts: vec![Offset(0)], settings, dry_run: false, guard: guard() })
    };
    let rule = |user: &str| Rule::deny(user, Operation::Read, Resource::Topic(b"t"));
    let add = |user: &str| on("u", Step::AddRules { rules: vec![rule(user)], guard: guard() });
    let remove = |user: &str| on("u", Step::RemoveRules { rules: vec![rule(user)], guard: guard() });
    for request in [create_mirror("u"), add("ann"), add("bob"), remove("bob"), step(Step::Finish)] {
        assert_eq!(cluster.call(0, request), Reply::DONE);
    }
    for request in [create_mirror("v"), add("bob"), remove("ann")] {
        assert_eq!(cluster.call(1, request), failed(Reason::NotImporting));
    }
    let rules = cluster.nodes[0].node.ctx.meta.cluster().rules().all();
    assert!(rules.contains(&rule("ann")) && !rules.contains(&rule("bob")));
    for (guard, expected) in [
        (select("other", ".*", ""), Reply::DONE),
        (select("sou", "u|v", ""), Reply::DONE),
        (select("sou", ".*", "t"), Reply::DONE),
        (select("sou", "[", ""), failed(Reason::NotImporting)),
    ] {
        assert_eq!(cluster.call(1, on("u", Step::AddRules { rules: vec![rule("cy")], guard })), expected);
    }
}

#[test]
fn trim_that_is_proposed_after_the_finish_deletes_nothing() {
    let (mut cluster, [_, leader, other]) = with_three_roles();
    cluster.hold(move |from, _, message| from == other && matches!(message, Message::Propose(_)));
    let late = cluster.nodes[other].send(step(Step::Trim { starts: vec![Offset(START + 1)] }));
    cluster.wait_until("the trim is proposed", |it| !it.held.is_empty());
    assert_eq!(cluster.call(leader, step(Step::Finish)), Reply::DONE);
    cluster.release();
    cluster.await_reply(other, late);
    assert_eq!(values(&mut cluster), ["0"]);
}

#[test]
fn explain_shows_a_mirror_that_is_behind_or_stopped() {
    let mut cluster = begin(Cluster::with_nodes(1), &[]);
    let now = cluster.nodes[0].node.ctx.rt.wall;
    let request =
        |report| step(Step::Report { report: Box::new(report), settings: SettingChanges::default() });
    let as_of = |at| MirrorReport { caught_up_at: Some(at), checkpoint_at: Some(at), stop: None };
    let stopped = |detail: &str| MirrorReport {
        stop: Some(MirrorStop { cause: StopCause::Diverged, at: now, detail: detail.to_owned() }),
        ..MirrorReport::default()
    };
    assert_eq!(cluster.call(0, request(stopped("two\nlines"))), failed(Reason::MalformedRequest));
    for (report, cause) in [
        (as_of(types::WallTime(now.0 - BEHIND_AFTER_MS - 1)), "mirror_behind"),
        (as_of(now), "topic_importing"),
        (stopped("offset 7"), "mirror_stopped"),
    ] {
        assert_eq!(cluster.call(0, request(report)), Reply::DONE);
        assert_eq!(as_explanation(cluster.call(0, explain_range(0))).cause, cause);
    }
}

#[test]
fn share_group_follows_its_source_until_the_import_is_finished() {
    let cluster = &mut begin(Cluster::with_nodes(1), &[]);
    let set = |cluster: &mut Cluster, group: &'static str, offsets: &[u64]| {
        let starts = offsets.iter().map(|offset| Offset(START + offset)).collect();
        cluster.call(0, step(Step::SetShareStarts { group: group.into(), starts }))
    };
    let start = |cluster: &Cluster| {
        let topic = cluster.nodes[0].node.ctx.meta.resolve(cluster.nodes[0].root_range().topic).unwrap();
        topic.share_partition(&group_name("g"), 0).unwrap().start - START
    };
    let configure = || {
        let settings = SettingChanges(vec![(types::settings::SHARE_DELIVERY_LIMIT.into(), name("3"))]);
        step(Step::ConfigureGroup { group: "g".into(), settings })
    };
    for offset in [7, 5] {
        assert_eq!(set(cluster, "g", &[offset]), Reply::DONE);
        assert_eq!(start(cluster), offset);
    }
    assert_eq!(cluster.call(0, configure()), Reply::DONE);
    assert_eq!(cluster.nodes[0].node.ctx.meta.share_config(&group_name("g")).delivery_limit, 3);
    assert_eq!(set(cluster, "g", &[1, 1]), failed(Reason::NoSuchRange));
    assert_eq!(commit_offset(cluster, "ordinary", 9), GroupReply::OffsetsChanged { partitions: 1 });
    assert_eq!(set(cluster, "ordinary", &[1]), failed(Reason::WrongGroupKind));
    start_group(cluster, "running");
    assert_eq!(set(cluster, "running", &[1]), failed(Reason::GroupActive));

    assert_eq!(cluster.call(0, step(Step::Finish)), Reply::DONE);
    assert_eq!(set(cluster, "g", &[9]), failed(Reason::NotImporting));
    assert_eq!(cluster.call(0, configure()), failed(Reason::NotImporting));
    assert_eq!(start(cluster), 5);
}

#[test]
fn imported_offsets_replace_only_earlier_imported_ones() {
    let cluster = &mut begin(Cluster::with_nodes(1), &[]);
    // Returns the reply, and the group's offset after it.
    let set = |cluster: &mut Cluster, group: &'static str, offset: u64, clock_step_ms: i64| {
        cluster.nodes[0].wall.0 = cluster.nodes[0].wall.0.saturating_add_signed(clock_step_ms);
        let offsets = vec![ImportedOffset { partition: 0, offset, metadata: "m".into() }];
        let reply = cluster.call(0, step(Step::SetOffsets { group: group.into(), offsets }));
        let topic = cluster.nodes[0].root_range().topic;
        let stored =
            cluster.nodes[0].node.ctx.meta.state_for(topic).committed_offset(topic, &group_name(group), 0);
        (reply, stored.map(|it| format!("{}{}", it.offset, it.metadata)).unwrap_or_default())
    };
    assert_eq!(set(cluster, "g", 7, 1), (Reply::DONE, "7m".into()));
    assert_eq!(set(cluster, "g", 5, 1), (Reply::DONE, "5m".into()));
    assert_eq!(set(cluster, "g", 6, -1000), (failed(Reason::Unavailable), "5m".into()));
    assert_eq!(commit_offset(cluster, "g", 9), GroupReply::OffsetsChanged { partitions: 1 });
    assert_eq!(set(cluster, "g", 8, 2000), (failed(Reason::GroupActive), "9".into()));
    let delete = GroupOp::DeleteOffsets { topic: TopicName::new(b"t").unwrap(), partitions: [0].into() };
    ask(cluster, 0, request("g", delete));
    assert_eq!(set(cluster, "g", 8, 1), (Reply::DONE, "8m".into()));
    start_group(cluster, "running");
    assert_eq!(set(cluster, "running", 8, 1), (failed(Reason::GroupActive), String::new()));
}
