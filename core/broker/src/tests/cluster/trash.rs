//! A deleted topic waits in the trash, from which it is undeleted or purged.

use metadata::vnode::{Absent, Command, TrashStep};
use wire::Request as R;
use wire::trash::TrashedTopic;

use super::deletion::{delete, with_record};
use super::kafka_produce::{numbered, offset};
use super::members::fetch_page;
use super::partial_views::{read, with_non_member};
use super::regressions::SECOND;
use super::transactions::Client;
use super::*;
use crate::api::event::{Volume, VolumeSpace};

const PERIOD: Duration = Duration::from_secs(3600);

impl Cluster {
    /// Makes deletions final on the running nodes.
    pub(super) fn disable_trash(&mut self) {
        self.nodes.iter_mut().for_each(TestBroker::disable_trash);
    }

    fn shorten_trash(&mut self) {
        self.nodes.iter_mut().for_each(|it| it.node.ctx.rt.config.set_period("trash.retention.ms", PERIOD));
    }

    #[track_caller]
    pub(super) fn succeed(&mut self, node: usize, request: impl Into<Request>) {
        assert_eq!(self.call(node, request), Reply::DONE);
    }
}

pub(super) fn undelete() -> R {
    R::UndeleteTopic { topic: name("t"), id: None, force: false }
}

fn list() -> R {
    R::ListTrash { topic: None, after: None, max: 0 }
}

fn listed(reply: Reply) -> Vec<TrashedTopic> {
    let Reply::Ok(Payload::Trash(page)) = reply else { panic!("{reply:?}") };
    page.topics
}

fn names(broker: &mut TestBroker) -> Vec<Bytes> {
    listed(broker.call(list())).into_iter().map(|it| it.name).collect()
}

/// A sealed topic `t`, and then a trash of `empty`, `old` and `young`. All but `empty` have the same record.
fn with_trash() -> TestBroker {
    let mut broker = TestBroker::with(|config| {
        config.set_period("trash.retention.ms", PERIOD);
        config.retention.interval = SECOND / 10;
    });
    for topic in ["t", "empty", "old", "young"] {
        broker.call(create(topic));
        if topic != "empty" {
            broker.call(produce(topic, &["a"]));
        }
        let close = if topic == "t" {
            R::SealTopic { topic: name(topic) }
        } else {
            R::DeleteTopic { topic: name(topic) }
        };
        assert_eq!(broker.call(close), Reply::DONE);
        broker.wall.0 += 5000;
    }
    broker
}

#[test]
fn undeleted_topic_continues_on_every_node_after_a_namesake_and_a_reshard() {
    let (mut cluster, leader, outsider) = with_non_member();
    cluster.shorten_trash();
    cluster.succeed(leader, create("t"));
    assert_eq!(offset(cluster.call(leader, numbered(0, &["a"]))), Ok(0));
    let cursor = fetch_page(&mut cluster, outsider, &fetch("t")).cursor;
    cluster.succeed(outsider, commit("t", "g", &cursor));
    cluster.succeed(outsider, delete());
    let id = Some(listed(cluster.call(outsider, list()))[0].id);
    cluster.succeed(outsider, create("t"));
    assert_eq!(cluster.call(outsider, undelete()), failed(Reason::AlreadyExists));
    let resume = Request::Fetch(Fetch { cursor: Some(cursor), ..fetch("t") });
    assert_eq!(cluster.call(outsider, resume), failed(Reason::InvalidCursor));
    cluster.reshard(3);
    cluster.succeed(leader, delete());
    cluster.restart(outsider);
    cluster.advance(10 * SECOND);
    for node in [outsider, leader] {
        cluster.succeed(node, R::UndeleteTopic { topic: name("t"), id, force: false });
    }
    assert_eq!(offset(cluster.call(outsider, numbered(0, &["a"]))), Ok(0), "a retry is recognized");
    for node in 0..4_u8 {
        assert_eq!(
            offset(cluster.call(node.into(), numbered(i32::from(node) + 1, &["b"]))),
            Ok(u64::from(node) + 1)
        );
    }
    assert_eq!(read(&mut cluster, outsider), ["a", "b", "b", "b", "b"]);
    assert_eq!(
        fetch_page(&mut cluster, outsider, &Fetch { group: name("g"), ..fetch("t") }).values,
        ["b"; 4]
    );
}

#[test]
fn view_that_loads_a_name_gets_its_trash() {
    let (mut cluster, leader, outsider) = with_non_member();
    cluster.shorten_trash();
    cluster.succeed(leader, create("t"));
    cluster.succeed(leader, delete());
    cluster.succeed(outsider, undelete());
    cluster.succeed(leader, delete());
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.nodes[outsider].node.ctx.meta.vnode_state(FIRST_VNODE).trash_counts().0, 0);
}

#[test]
fn transactions_keep_the_outcome_that_they_got_in_the_trash() {
    let (mut cluster, leader, _) = with_record(3, 3);
    cluster.shorten_trash();
    let [commits, aborts, outlasts] = ["commits", "aborts", "outlasts"].map(|id| {
        let client = Client::new(&mut cluster, id);
        client.write(&mut cluster, "t", 0, id);
        client
    });
    cluster.succeed(leader, delete());
    commits.end(&mut cluster, true).unwrap();
    aborts.end(&mut cluster, false).unwrap();
    // The coordinator finishes the transaction, and forgets it.
    Client::new(&mut cluster, "commits");
    for request in [undelete(), delete(), undelete()] {
        cluster.succeed(leader, request);
    }
    outlasts.write(&mut cluster, "t", 1, "more");
    outlasts.end(&mut cluster, true).unwrap();
    cluster.advance(3 * SECOND);
    assert_eq!(read(&mut cluster, leader), ["old", "commits", "outlasts", "more"]);
}

#[test]
fn primary_that_missed_the_deletion_aborts_no_committed_transaction() {
    let (mut cluster, leader, set) = with_record(3, 1);
    cluster.shorten_trash();
    let client = Client::new(&mut cluster, "x");
    let primary = set[0];
    client.write(&mut cluster, "t", 0, "new");
    cluster.hold(move |_, to, it| {
        to == primary && (admin_order::is_update(it) || matches!(it, peer::Message::Replica(_)))
    });
    cluster.nodes[leader].send(delete());
    cluster.deliver_all();
    client.end(&mut cluster, true).unwrap();
    cluster.advance(8 * SECOND);
    cluster.release();
    cluster.wait_until("the name is free", |it| !it.has_topic(leader, "t"));
    cluster.succeed(leader, undelete());
    cluster.advance(3 * SECOND);
    assert_eq!(read(&mut cluster, leader), ["old", "new"]);
}

#[test]
fn forced_deletion_is_undone_once_its_segments_can_be_sealed() {
    let (mut cluster, leader, set) = with_record(3, 1);
    cluster.shorten_trash();
    cluster.isolate(set[0]);
    cluster.succeed(leader, R::ForceDeleteTopic { topic: name("t") });
    assert_eq!(cluster.call(leader, undelete()), failed(Reason::TopicDeleting));
    cluster.reconnect(set[0]);
    cluster.succeed(leader, undelete());
    assert_eq!(cluster.call(set[0], produce("t", &["new"])), produced(1));
    assert_eq!(read(&mut cluster, leader), ["old", "new"]);
}

#[test]
fn each_shortage_purges_only_the_oldest_trash_that_helps() {
    for (case, left) in ["empty", "empty", "old"].into_iter().enumerate() {
        let mut broker = with_trash();
        let bytes = broker.node.gauges().trash_bytes;
        let config = &mut broker.node.ctx.rt.config;
        match case {
            0 => broker.step(Event::VolumeMeasured(
                Volume::Log,
                VolumeSpace { total_bytes: 2000, free_bytes: 99, headroom_bytes: 0 },
            )),
            1 => config.set("retention.node.bytes", bytes),
            _ => config.set_period("trash.retention.ms", 15 * SECOND),
        }
        broker.advance(4 * SECOND);
        assert_eq!(names(&mut broker), [left, "young"], "case {case}");
        assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
    }
}

#[test]
fn any_node_names_those_that_would_purge_a_topic_at_once() {
    let (mut cluster, _, set) = with_record(3, 1);
    cluster.shorten_trash();
    let holder = set[0];
    let other = (holder + 1) % 3;
    let full_nodes = |cluster: &mut Cluster| {
        let reply = cluster.call(other, R::ListTrash { topic: name("t"), after: None, max: 0 });
        let Reply::Ok(Payload::Trash(page)) = reply else { panic!("{reply:?}") };
        page.full_nodes
    };
    assert!(full_nodes(&mut cluster).is_empty());
    for node in [holder, other] {
        let space = VolumeSpace { total_bytes: 2000, free_bytes: 99, headroom_bytes: 0 };
        cluster.nodes[node].step(Event::VolumeMeasured(Volume::Log, space));
    }
    assert_eq!(full_nodes(&mut cluster), [format!("n{holder}")]);

    cluster.succeed(other, R::DeleteTopic { topic: name("t") });
    cluster.advance(4 * SECOND);
    assert!(listed(cluster.call(other, list())).is_empty());
}

#[test]
fn late_purge_spares_an_undeleted_topic() {
    let mut broker = with_trash();
    let topic = listed(broker.call(list()))[1].id;
    assert_eq!(broker.call(R::UndeleteTopic { topic: name("old"), id: None, force: false }), Reply::DONE);
    assert_eq!(
        broker.call(R::PurgeTopic { topic: name("old"), id: Some(topic), force: false }),
        failed(Reason::NoSuchTopic)
    );
    assert_eq!(broker.call(R::DeleteTopic { topic: name("old") }), Reply::DONE);
    let late = Command::Trash { topic, step: TrashStep::Purge { undone: 0 } };
    broker.node.ctx.propose(&late, crate::runtime::tags::Proposal::Ignore);
    assert_eq!(broker.call(create("next")), Reply::DONE);
    assert_eq!(names(&mut broker).len(), 3);
}

#[test]
fn trash_needs_permission_on_the_name_that_the_topic_had() {
    let mut broker = with_trash();
    let id = Some(listed(broker.call(list()))[1].id);
    let user = Permissions { admin: false, produce: true, consume: true };
    let grant = wire::request::Acl {
        username: Some(user_with(user).into()),
        operation: name("manage"),
        pattern: name("young"),
    };
    assert_eq!(broker.call(R::GrantAcl(grant)), Reply::DONE);
    assert_eq!(listed(broker.call_as(user, list().into())).len(), 1);
    for (topic, reason) in [("old", Reason::PermissionDenied), ("young", Reason::NoSuchTopic)] {
        for request in [
            R::UndeleteTopic { topic: name(topic), id, force: false },
            R::PurgeTopic { topic: name(topic), id, force: false },
        ] {
            assert_eq!(broker.call_as(user, request.into()), failed(reason));
        }
    }
    assert_eq!(
        broker.call_as(user, R::UndeleteTopic { topic: name("young"), id: None, force: false }.into()),
        Reply::DONE
    );
}

#[test]
fn deleted_policy_stays_defined_while_a_trashed_topic_has_it() {
    let mut broker = TestBroker::with(|config| config.set_period("trash.retention.ms", PERIOD));
    let define = Request::DefinePolicy { name: "p".into(), policy: Default::default() };
    let bind = R::BindTopicPolicy { topic: name("t"), name: name("p") };
    let remove = R::DeletePolicy { name: name("p"), force: false };
    for request in [define, create("t"), bind.into(), delete().into(), remove.into()] {
        assert_eq!(broker.call(request), Reply::DONE);
    }
    for is_defined in [true, false] {
        broker.advance(430 * SECOND);
        assert_eq!(broker.node.ctx.meta.cluster().policy("p").is_some(), is_defined);
        broker.wall.0 += 3_600_000;
    }
}

#[test]
fn preview_of_a_policy_counts_what_the_trash_would_lose() {
    let (mut cluster, leader, outsider) = with_non_member();
    cluster.shorten_trash();
    cluster.succeed(leader, Request::DefinePolicy { name: "p".into(), policy: Default::default() });
    cluster.succeed(leader, create("t"));
    cluster.succeed(leader, R::BindTopicPolicy { topic: name("t"), name: name("p") });
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    cluster.succeed(leader, delete());
    cluster.advance(SECOND);
    let reply = cluster.call(
        outsider,
        R::PreviewPolicy { name: name("p"), json: r#"{"retention.max_age_ms":1000}"#.into() },
    );
    let Reply::Ok(Payload::Policies(json)) = reply else { panic!("{reply:?}") };
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(json["trash"].as_object().unwrap().values().next().unwrap()["records"], 1);
}

#[test]
fn purge_outlasts_its_request_but_not_a_restore() {
    let (mut cluster, leader, set) = with_record(3, 1);
    cluster.shorten_trash();
    let topic = cluster.nodes[leader].root_range().topic;
    cluster.isolate(set[0]);
    let purge = R::PurgeTopic { topic: name("t"), id: None, force: false };
    assert_eq!(cluster.call(leader, purge), failed(Reason::TopicDeleting));
    let export = cluster.nodes[leader].node.ctx.meta.state_for(topic).export(topic).unwrap();
    let restored =
        ::metadata::vnode::Export::decode(export.encode_restored(topic, None, &[].into())).unwrap();
    assert!(!restored.topic().1.deletions.purges);
    cluster.reconnect(set[0]);
    cluster.wait_until("the topic is purged", |it| it.nodes[leader].node.ctx.meta.life(topic).is_none());
}

/// Deletes a topic with one unread record while `request` waits for the only replica. Returns the request's node.
fn delete_under(request: Request, has_trash: bool) -> (Cluster, usize, RequestId) {
    let (mut cluster, leader, _) = with_record(3, 1);
    if !has_trash {
        cluster.disable_trash();
    }
    let start = cluster.call(leader, R::SeekTime { topic: name("t"), at_ms: 0 });
    let Reply::Ok(Payload::Cursor(start)) = start else { panic!("{start:?}") };
    cluster.hold(|_, _, message| matches!(message, peer::Message::Replica(_)));
    cluster.succeed(leader, commit("t", "g", &start));
    let held_before = cluster.held.len();
    let racing = cluster.nodes[leader].send(request);
    cluster.wait_until("the read starts", |cluster| cluster.held.len() > held_before);
    cluster.succeed(leader, delete());
    cluster.release();
    (cluster, leader, racing)
}

#[test]
fn query_fails_if_its_topic_is_deleted_under_it() {
    let scan = Some(crate::Scan { span: None, until: None });
    let requests = || {
        [
            Request::Fetch(Fetch { scan, format: FetchFormat::Compressed, ..fetch("t") }),
            R::GroupLag { topic: name("t"), group: name("g"), from_range: 0, max: 0 }.into(),
            R::GroupProgress { topic: name("t"), group: name("g") }.into(),
            R::SeekTime { topic: name("t"), at_ms: 1 }.into(),
        ]
    };
    for has_trash in [true, false] {
        for (request, retry) in requests().into_iter().zip(requests()) {
            let (mut cluster, node, racing) = delete_under(request, has_trash);
            assert_eq!(cluster.await_reply(node, racing), failed(Reason::Unavailable), "{retry:?}");
            assert_eq!(cluster.call(node, retry), failed(Reason::NoSuchTopic));
        }
    }
}

#[test]
fn explanation_shows_no_lag_of_a_topic_that_is_deleted_under_it() {
    for has_trash in [true, false] {
        let (mut cluster, node, racing) = delete_under(explain::explain_group("g"), has_trash);
        assert_eq!(cluster.await_reply(node, racing), failed(Reason::NoSuchTopic));
    }
}

#[test]
fn stream_is_not_told_of_an_end_if_its_topic_is_deleted_under_it() {
    for has_trash in [true, false] {
        let (mut cluster, node, stream) =
            delete_under(Request::Subscribe(hand_over::stream_of("m")), has_trash);
        cluster.advance(SECOND);
        let broker = &cluster.nodes[node];
        assert_eq!(broker.ended_streams, [(stream, Reason::NoSuchTopic)]);
        assert!(broker.pushes.iter().all(|(_, push)| push.count == 0 && !push.notices.at_end));
    }
}

#[test]
fn stored_kafka_batch_is_acknowledged_even_if_its_topic_is_trashed_by_then() {
    let (mut cluster, leader, _) = with_record(3, 3);
    cluster.shorten_trash();
    cluster.hold(|_, _, message| matches!(message, peer::Message::AppendReply(_)));
    let racing = cluster.nodes[leader].send(numbered(0, &["a"]));
    cluster.wait_until("the batch is stored", |cluster| !cluster.held.is_empty());
    cluster.succeed(leader, delete());
    cluster.release();
    assert_eq!(offset(cluster.await_reply(leader, racing)), Ok(1));
}

#[test]
fn only_the_metadata_that_would_have_a_topic_says_that_it_is_gone() {
    let (mut cluster, leader, outsider) = with_non_member();
    cluster.shorten_trash();
    cluster.succeed(leader, create("t"));
    let topic = cluster.nodes[leader].root_range().topic;
    let absence = |cluster: &Cluster, node: usize| {
        let meta = &cluster.nodes[node].node.ctx.meta;
        [meta.resolve(topic).err(), meta.resolve(&Bytes::from_static(b"t")).err()]
    };
    assert_eq!(absence(&cluster, leader), [None; 2]);
    assert_eq!(absence(&cluster, outsider), [Some(Absent::NotLoaded); 2]);
    cluster.succeed(leader, delete());
    assert_eq!(absence(&cluster, leader), [Some(Absent::Gone); 2]);
    assert!(cluster.nodes[leader].node.ctx.meta.stored(topic).is_some());
    cluster.succeed(leader, create("t"));
    assert_eq!(absence(&cluster, leader), [Some(Absent::Gone), None]);
}

#[test]
fn long_poll_stops_reading_a_topic_that_is_deleted_under_it() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.shorten_trash();
    compaction::configure(&mut cluster, |config| config.set("replication.factor", 1));
    cluster.succeed(0, create("t"));
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    // With a local replica, the repeated reads would hang this test instead of failing it.
    let primary = forwarding::primary(&mut cluster, "t");
    let reader = (primary + 1) % 3;
    cluster.hold(|_, _, message| {
        use peer::message::replica::Request::Read;
        matches!(message, peer::Message::Replica(it) if matches!(it.request, Read { .. }))
    });
    let poll = cluster.nodes[reader].send(Request::Fetch(Fetch {
        wait_ms: 2000,
        format: FetchFormat::Compressed,
        ..fetch("t")
    }));
    cluster.wait_until("the read starts", |it| !it.held.is_empty());
    cluster.succeed(reader, delete());
    let hold = cluster.hold.take();
    cluster.release();
    cluster.hold = hold;
    cluster.deliver_all();
    assert!(cluster.held.is_empty(), "the read is repeated");
    assert_eq!(cluster.await_reply(reader, poll), failed(Reason::Unavailable));
}

#[test]
fn undelete_is_refused_once_a_kafka_group_was_told_of_no_offset() {
    use crate::api::kafka::{Exchange, offsets};
    let (mut cluster, leader, outsider) = with_non_member();
    let cluster = &mut cluster;
    let fetch_offset = |cluster: &mut Cluster, group: &[u8]| {
        let topics = Some([(TopicName::new(b"t").unwrap(), [0].into())].into());
        let request = offsets::Request::Fetch { group: types::GroupName::new(group).unwrap(), topics };
        let offsets::Reply::Fetched(it) = offsets::Request::reply(cluster.call(outsider, request))? else {
            panic!("wrong reply")
        };
        Some(it.topics["t"].get(&0).map(|it| it.offset))
    };
    cluster.shorten_trash();
    cluster.succeed(leader, create("t"));
    assert_eq!(offset(cluster.call(leader, numbered(0, &["a"]))), Ok(0));
    let cursor = fetch_page(cluster, leader, &fetch("t")).cursor;
    cluster.succeed(leader, commit("t", "g", &cursor));
    cluster.succeed(leader, delete());
    assert_eq!(fetch_offset(cluster, b"other"), Some(None));
    cluster.succeed(leader, undelete());

    cluster.succeed(leader, delete());
    assert_eq!(fetch_offset(cluster, b"g"), None, "an undelete could still overtake the proposal");
    cluster.advance(SECOND);
    assert_eq!(fetch_offset(cluster, b"g"), Some(None));
    assert_eq!(cluster.call(outsider, undelete()), failed(Reason::ConsumersMaySkip));
    cluster.succeed(outsider, R::UndeleteTopic { topic: name("t"), id: None, force: true });
    assert_eq!(fetch_offset(cluster, b"g"), Some(Some(1)));
}

#[test]
fn undelete_is_refused_once_a_kafka_group_may_have_read_a_successor() {
    let (mut cluster, leader, _) = super::kafka_offsets::cluster_with_remote_coordinator();
    cluster.shorten_trash();
    cluster.succeed(leader, delete());
    cluster.succeed(leader, create("t"));
    cluster.succeed(leader, R::PurgeTopic { topic: name("t"), id: None, force: false });
    assert_eq!(cluster.call(leader, undelete()), failed(Reason::ConsumersMaySkip));
}

#[test]
fn undelete_is_refused_while_another_node_serves_a_kafka_reader_of_a_successor() {
    let mut cluster = Cluster::with_nodes(3);
    let begin_reading = |cluster: &mut Cluster, node: usize| {
        let topic = TopicName::new(b"t").unwrap();
        let id = cluster.nodes[node].send(crate::api::kafka::fetch::Request::Resolve { topic, partition: 0 });
        cluster.await_reply(node, id);
        id.connection
    };
    cluster.shorten_trash();
    cluster.succeed(0, create("t"));
    begin_reading(&mut cluster, 1);
    cluster.succeed(0, delete());
    cluster.succeed(0, create("t"));
    let reader_of_successor = begin_reading(&mut cluster, 2);
    cluster.succeed(0, R::PurgeTopic { topic: name("t"), id: None, force: false });
    assert_eq!(cluster.call(0, undelete()), failed(Reason::ConsumersMaySkip));
    cluster.nodes[2].step(Event::Disconnected(reader_of_successor));
    cluster.succeed(0, undelete());
}

#[test]
fn partial_view_learns_the_epoch_of_a_reused_name() {
    let (mut cluster, leader, outsider) = with_non_member();
    let topic = TopicName::new(b"reused").unwrap();
    for epoch in 0..3 {
        cluster.succeed(leader, create("reused"));
        cluster.advance(SECOND);
        cluster.call(outsider, Request::Fetch(fetch("reused")));
        let meta = &cluster.nodes[outsider].node.ctx.meta;
        let (id, row) = meta.topic_by_name(&topic).unwrap();
        assert!(meta.state_for(id).is_partial());
        assert_eq!(row.name_epoch, epoch);
        cluster.succeed(leader, R::PurgeTopic { topic: name("reused"), id: None, force: false });
    }
}
