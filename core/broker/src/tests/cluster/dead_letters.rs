//! A dead record of a share group waits until its dead letter is durable, whatever its target and its leader do.

mod certificates;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use ::kafka::batch::{Codec, Header, Records};
use metadata::vnode::{DeadCause, PartitionOutcomes, Run, RunState, SetShareStarts, StoreOutcomes};
use peer::Message;
use types::acl::{Effect, Operation, PatternType, ResourceType, Rule};
use types::settings::{CLEANUP_POLICY, DIRTY_RATIO_MIN, MESSAGE_BYTES, SHARE_ISOLATION};
use types::{GroupName, TopicId};
use wire::request::ConfigScope;

use super::deletion::delete;
use super::kafka_produce::{batch_of, offset, to};
use super::regressions::SECOND;
use super::trash::undelete;
use super::*;
use crate::api::kafka::fetch::{self as reads, PartitionFetch};
use crate::api::kafka::share;
use crate::api::kafka::share_stats::ShareStats;
use crate::api::share_log::ShareEvent;
use crate::payload::{Incomplete, KafkaBatch, Omission};
use crate::runtime::tags::Proposal;
use crate::tests::kafka_fetch::{as_fetched, kafka_fetch};
use crate::tests::policies::{alter, changes};
use crate::tests::ranges::low_and_high_keys;
use crate::tests::settings::{set, unset};

const TARGET: &str = "errors.deadletterqueue.topic.name";
const COPY: &str = "errors.deadletterqueue.copy.record.enable";
const ENABLE: &str = "errors.deadletterqueue.group.enable";
const REJECTED: RunState = RunState::Dead { deliveries: 1, cause: DeadCause::Rejected };

/// A record of a dead-letter topic.
#[derive(Debug)]
struct Letter {
    value: Option<String>,
    /// Without the prefix of their names.
    headers: SortedMap<String, String>,
    codec: Codec,
    /// The value of `malachi-dlq-omitted`, if that is the last header.
    omitted: Option<String>,
}

fn topic_name(topic: &str) -> TopicName {
    TopicName::new(topic.as_bytes()).unwrap()
}

fn group_name(group: &str) -> GroupName {
    GroupName::new(group.as_bytes()).unwrap()
}

fn of_group(group: &'static str) -> ConfigScope {
    ConfigScope::Group(name(group))
}

fn create_fixed(topic: &'static str, partitions: u32) -> Request {
    let settings = changes(&[]);
    wire::Request::CreateFixedTopic {
        topic: name(topic),
        partitions,
        settings,
        dry_run: false,
        assignments: Vec::new(),
    }
    .into()
}

fn as_text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// The share group `g` on the topic `t`, which copies its dead records to `dlq`. That topic does not exist yet.
struct Fixture {
    cluster: Cluster,
    /// The node that gets the requests of clients.
    client: usize,
}

impl Fixture {
    fn new(nodes: usize, create_source: Request) -> Self {
        Self::on(Cluster::with_nodes(nodes), create_source)
    }

    fn on(mut cluster: Cluster, create_source: Request) -> Self {
        // The leadership first moves to its preferred node.
        cluster.advance(4 * SECOND);
        cluster.succeed(0, create_source);
        let mut it = Self { cluster, client: 0 };
        it.add_group("g", "dlq");
        it
    }

    /// The only partition has the records `a`, `b` and `c`.
    fn with_records(nodes: usize) -> Self {
        let mut it = Self::new(nodes, create("t"));
        assert_eq!(it.call(produce("t", &["a", "b", "c"])), produced(3));
        it
    }

    fn call(&mut self, request: impl Into<Request>) -> Reply {
        self.cluster.call(self.client, request)
    }

    #[track_caller]
    fn succeed(&mut self, request: impl Into<Request>) {
        self.cluster.succeed(self.client, request);
    }

    fn add_group(&mut self, group: &'static str, target: &'static str) {
        self.succeed(set(of_group(group), COPY, "true"));
        self.succeed(set(of_group(group), TARGET, target));
        let starts = [(0, 0)].into();
        let at = self.cluster.nodes[0].wall;
        let topic = self.id("t");
        self.propose(&Command::SetShareStarts(SetShareStarts {
            topic,
            group: group_name(group),
            at,
            starts,
            is_reset: false,
        }));
    }

    fn add_target(&mut self, create_target: Request) {
        self.succeed(create_target);
        self.succeed(alter("dlq", ENABLE, "true"));
    }

    fn allow(&mut self, user: &str, operation: Operation, resource: ResourceType, name: &str) {
        let rule = Rule {
            principal: format!("User:{user}").into(),
            resource,
            name: name.into(),
            pattern: PatternType::Literal,
            operation,
            effect: Effect::Allow,
            host: "*".into(),
            grant: None,
        };
        self.succeed(wire::Request::AddRules { rules: vec![rule] });
    }

    fn id(&self, topic: &str) -> TopicId {
        self.cluster.nodes[self.client].node.ctx.meta.topic_by_name(&topic_name(topic)).unwrap().0
    }

    fn leader(&self) -> usize {
        let vnode = self.cluster.nodes[self.client].node.ctx.meta.owner_of(self.id("t")).unwrap();
        self.cluster.leader(vnode).unwrap()
    }

    fn propose(&mut self, command: &Command) {
        self.cluster.with_context(self.leader(), |ctx| ctx.propose_as_leader(command, Proposal::Ignore));
        self.cluster.advance(SECOND / 10);
    }

    fn store(&mut self, group: &str, partition: u32, offsets: Range<u64>, state: RunState) {
        let broker = &self.cluster.nodes[self.leader()];
        let topic = broker.node.ctx.meta.resolve(self.id("t")).unwrap();
        let span = topic.chain(partition).unwrap().span();
        let runs = vec![Run { start: offsets.start, end: offsets.end, state }];
        let command = Command::StoreOutcomes(StoreOutcomes {
            topic: topic.id(),
            group: group_name(group),
            reset_epoch: topic.reset_epoch(),
            at: broker.wall,
            partitions: vec![PartitionOutcomes { partition, span, runs }],
        });
        self.propose(&command);
        assert!(self.state(group, partition, offsets.start).is_some(), "the outcome was refused");
    }

    /// Damages the record with this value on the only node.
    fn lose(&mut self, value: &[u8]) {
        self.cluster.advance(2 * SECOND);
        self.cluster.restart(0);
        self.cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
        let log = self.cluster.nodes[0].log.content_mut("s0/00000000000000000000.log");
        let value_at = log.windows(value.len()).position(|bytes| bytes == value).unwrap();
        log[value_at] ^= 1;
    }

    fn reject(&mut self, offsets: Range<u64>) {
        self.store("g", 0, offsets, REJECTED);
    }

    /// As the client's node knows it.
    fn state(&self, group: &str, partition: u32, offset: u64) -> Option<RunState> {
        let topic = self.cluster.nodes[self.client].node.ctx.meta.resolve(self.id("t")).unwrap();
        let stored = topic.share_partition(&group_name(group), partition).unwrap();
        let run = stored.runs.iter().find(|run| (run.start..run.end).contains(&offset));
        if offset < stored.start { Some(RunState::Finished) } else { run.map(|run| run.state) }
    }

    /// The letter of a lost record waits for the operator.
    #[track_caller]
    fn accept_loss_of(&mut self, offset: u64) {
        self.cluster.advance(30 * SECOND);
        assert_ne!(self.state("g", 0, offset), Some(RunState::Finished));
        assert_eq!(crate::tests::kafka_fetch::accept_gaps(|request| self.call(request)), 1);
    }

    #[track_caller]
    fn await_finished(&mut self, partition: u32, offsets: Range<u64>) {
        for _ in 0..600 {
            if offsets.clone().all(|offset| self.state("g", partition, offset) == Some(RunState::Finished)) {
                return;
            }
            self.cluster.advance(SECOND / 10);
        }
        panic!("the records still wait: {:?}", self.events());
    }

    /// Checks that the first record outlasts a retry, for the reason that the last log line gives.
    #[track_caller]
    fn assert_waits(&mut self, because: &str) {
        self.cluster.advance(12 * SECOND);
        assert_eq!(self.state("g", 0, 0), Some(REJECTED));
        let events = self.events();
        let Some(ShareEvent::DeadLettersFailing { reason, .. }) = events.last() else { panic!("{events:?}") };
        assert!(reason.contains(because), "{reason}");
    }

    fn stats(&self) -> ShareStats {
        self.cluster.nodes[self.leader()].node.share_groups.stats()
    }

    fn events(&self) -> Vec<ShareEvent> {
        let logged = self.cluster.nodes.iter().flat_map(|node| &node.log_events);
        let of_share_groups = logged.filter_map(|event| match event {
            LogEvent::ShareGroup { event, .. } => Some(event.clone()),
            _ => None,
        });
        of_share_groups.collect()
    }

    /// The dead letters in one partition of `dlq`, as a Kafka consumer sees them.
    fn letters(&mut self, partition: u32) -> Vec<Letter> {
        let mut letters = Vec::new();
        let topic = self.id("dlq");
        let mut asked = PartitionFetch {
            topic,
            partition,
            offset: 0,
            until: u64::MAX,
            bytes_max: 1 << 24,
            span: None,
            continues: false,
            turn: 0,
        };
        loop {
            let data = as_fetched(self.call(kafka_fetch(&[asked], 0))).partitions.remove(0).unwrap();
            if data.next == asked.offset {
                letters.retain(|letter: &Letter| !letter.headers.is_empty());
                return letters;
            }
            asked.offset = data.next;
            letters.extend(decode(&data.frames.serve(true).unwrap().parts.concat()));
        }
    }

    /// The source offset of each dead letter in the first partition.
    fn offsets(&mut self) -> Vec<u64> {
        self.letters(0).iter().map(|letter| letter.headers["offset"].parse().unwrap()).collect()
    }
}

fn decode(mut batches: &[u8]) -> Vec<Letter> {
    let mut letters = Vec::new();
    while let Some((prefix, rest)) = batches.split_first_chunk::<12>() {
        let (body, later) = rest.split_at(u32::from_be_bytes(*prefix.last_chunk().unwrap()) as usize);
        batches = later;
        for record in Records::of(body).unwrap().iter().map(Result::unwrap) {
            let ours = record.headers().filter_map(|(name, value)| {
                Some((as_text(name.strip_prefix(b"__dlq.errors.")?), as_text(value?)))
            });
            let codec = Header::of(body).unwrap().codec;
            let mark = record.headers().last().filter(|(name, _)| *name == b"malachi-dlq-omitted");
            let omitted = mark.and_then(|(_, parts)| parts.map(as_text));
            letters.push(Letter {
                value: record.value.map(as_text),
                headers: ours.collect(),
                codec,
                omitted,
            });
        }
    }
    letters
}

fn values(letters: &[Letter]) -> Vec<Option<&str>> {
    letters.iter().map(|letter| letter.value.as_deref()).collect()
}

#[test]
fn fixed_target_gets_kafkas_headers_in_kafkas_partition_with_its_codec() {
    let mut it = Fixture::new(3, create_fixed("t", 4));
    it.add_target(create_fixed("dlq", 2));
    it.succeed(alter("dlq", "compression.type", "gzip"));
    assert_eq!(offset(it.call(to(3, batch_of(None, &["a", "b", "c"])))), Ok(0));
    it.store("g", 3, 1..2, RunState::Dead { deliveries: 5, cause: DeadCause::DeliveryLimit });
    it.await_finished(3, 1..2);
    assert_eq!((it.state("g", 3, 0), it.state("g", 3, 2)), (None, None));
    let letters = it.letters(1);
    assert_eq!((values(&letters), letters[0].codec), (vec![Some("b")], Codec::Gzip));
    let names = ["topic", "partition", "offset", "group", "delivery.count", "message"];
    let expected = ["t", "3", "1", "g", "5", "Offset delivery count exceeded the threshold."];
    assert_eq!(names.map(|name| letters[0].headers[name].clone()), expected);
    assert!(it.letters(0).is_empty() && it.events().is_empty());
    assert!(
        it.cluster.nodes.iter().all(|node| node.replies.is_empty()),
        "a job's reply has reached a driver"
    );
}

#[test]
fn elastic_target_stays_elastic_and_gets_contents_only_on_request() {
    let mut it = Fixture::with_records(1);
    it.add_target(create("dlq"));
    it.reject(0..2);
    it.await_finished(0, 0..2);
    it.succeed(unset(of_group("g"), COPY));
    it.reject(2..3);
    it.await_finished(0, 2..3);
    assert_eq!(values(&it.letters(0)), [Some("a"), Some("b"), None]);
    assert!(!it.cluster.nodes[0].node.ctx.meta.resolve(it.id("dlq")).unwrap().is_fixed());
}

#[test]
fn batches_obey_the_limit_and_a_record_above_it_goes_without_contents() {
    for create_target in [create("dlq"), create_fixed("dlq", 1)] {
        let mut it = Fixture::new(1, create("t"));
        it.add_target(create_target);
        it.succeed(alter("dlq", MESSAGE_BYTES, "3000000"));
        it.succeed(alter("dlq", "compression.type", "uncompressed"));
        let lengths = [1_600_000, 1_600_000, 3_000_000, 1];
        for length in lengths {
            assert_eq!(it.call(produce("t", &[&"x".repeat(length)])), produced(1));
        }
        it.reject(0..4);
        it.await_finished(0, 0..4);
        let copied =
            Vec::from_iter(it.letters(0).iter().map(|letter| letter.value.as_ref().map(String::len)));
        assert_eq!(copied, [Some(1_600_000), Some(1_600_000), None, Some(1)]);
        assert_eq!(it.letters(0)[2].omitted.as_deref(), Some("key,value,headers"));
        let letters = Incomplete { offset: 2, cause: Omission::TooLarge, count: 1 };
        assert_eq!(it.events(), [ShareEvent::DeadLettersIncomplete { partition: 0, letters }]);
        assert_eq!(it.stats().incomplete_letters, 1);
    }
}

#[test]
fn record_that_its_topic_accepted_compressed_is_in_its_dead_letter() {
    let large = "x".repeat(2_000_000);
    let record = ::kafka::batch::Record::new(5, Some(b"k"), Some(large.as_bytes()));
    for create_target in [create("dlq"), create_fixed("dlq", 1)] {
        let mut it = Fixture::new(1, create_fixed("t", 1));
        it.add_target(create_target);
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let sent = ::kafka::client::batch(&[record], codec, None);
            let batch = KafkaBatch::new(::kafka::batch::validate(&sent, 7, usize::MAX).unwrap());
            offset(it.call(to(0, batch))).unwrap();
        }
        it.reject(0..4);
        it.await_finished(0, 0..4);
        assert!(values(&it.letters(0)) == [Some(large.as_str()); 4]);
        assert_eq!((it.events(), it.stats().incomplete_letters), (vec![], 0));
    }
}

#[test]
fn record_that_has_expired_gets_a_dead_letter_that_says_so() {
    let mut it = Fixture::with_records(1);
    it.add_target(create("dlq"));
    it.cluster.nodes[0].holds_tasks = true;
    it.reject(0..1);
    it.reject(1..3);
    it.call(reads::Request::DeleteRecords { topic: topic_name("t"), partitions: vec![(0, Some(2))] });
    // A worker's fetch finishes the expired offsets, but not these.
    let member = share::Member { group: group_name("g"), id: "worker".into() };
    it.call(share::Request::Begin { member: member.clone(), opens: true });
    let topics = vec![share::Wanted { topic: it.id("t"), partitions: [0].into() }];
    it.call(share::Request::Acquire(share::Acquire {
        member,
        topics,
        records_max: 1,
        wait: Duration::ZERO,
        sharing: share::Sharing::default(),
    }));
    it.cluster.advance(SECOND);
    it.cluster.nodes[0].holds_tasks = false;
    it.cluster.nodes[0].step(Event::Timer);
    it.await_finished(0, 0..3);
    let letters = it.letters(0);
    assert_eq!(values(&letters)[1..], [None, Some("c")]);
    assert_eq!(letters[1].omitted.as_deref(), Some("key,value,headers"));
}

#[test]
fn records_wait_for_a_usable_target_and_each_cause_is_logged_once() {
    let mut it = Fixture::with_records(1);
    it.reject(0..2);
    it.assert_waits("does not exist");
    it.succeed(create_fixed("dlq", 1));
    it.assert_waits(ENABLE);
    it.succeed(alter("dlq", MESSAGE_BYTES, "100"));
    it.succeed(alter("dlq", ENABLE, "true"));
    it.assert_waits(MESSAGE_BYTES);
    it.succeed(alter("t", ENABLE, "true"));
    it.succeed(set(of_group("g"), TARGET, "t"));
    it.assert_waits("that the records come from");
    it.succeed(alter("dlq", MESSAGE_BYTES, "1000"));
    it.succeed(set(of_group("g"), TARGET, "dlq"));
    it.await_finished(0, 0..2);
    assert_eq!(it.offsets(), [0, 1]);
    assert_eq!(it.events()[4..], [ShareEvent::DeadLettersRecovered]);
}

#[test]
fn user_who_configured_the_target_needs_both_permissions_at_each_append() {
    let mut it = Fixture::with_records(1);
    it.add_target(create("dlq"));
    let admin = Permissions { admin: true, produce: true, consume: true };
    let username = Some(Bytes::from(user_with(admin)));
    let grant = |names: &[&'static str]| wire::Request::SetPermissions {
        username: username.clone(),
        permissions: names.iter().copied().map(name).collect(),
    };
    it.succeed(unset(of_group("g"), TARGET));
    assert_eq!(it.cluster.call_as(0, admin, set(of_group("g"), TARGET, "dlq")), Reply::DONE);
    it.succeed(grant(&["consume"]));
    it.reject(0..1);
    it.assert_waits("may not produce");
    it.succeed(grant(&["produce"]));
    it.assert_waits("may not consume");
    it.succeed(grant(&["produce", "consume"]));
    it.await_finished(0, 0..1);

    it.succeed(wire::Request::DeleteUser { username: username.clone() });
    it.reject(1..2);
    it.cluster.advance(5 * SECOND);
    assert_eq!((it.state("g", 0, 1), it.offsets()), (Some(REJECTED), vec![0]));
}

#[test]
fn principal_without_an_account_has_its_rules_and_cannot_borrow_an_account() {
    let mut it = Fixture::with_records(1);
    it.add_target(create("dlq"));
    let account = user_with(Permissions { produce: true, consume: true, ..NO_PERMISSIONS });
    for (user, expected) in [(&*account, failed(Reason::PermissionDenied)), ("ANONYMOUS", Reply::DONE)] {
        it.allow(user, Operation::All, ResourceType::Group, "g");
        let session = Session::new(user.into(), Session::NO_ACCOUNT);
        assert_eq!(
            it.cluster.nodes[0].call_in_session(&session, set(of_group("g"), TARGET, "dlq")),
            expected
        );
    }
    it.allow("ANONYMOUS", Operation::Read, ResourceType::Topic, "t");
    it.reject(0..1);
    it.assert_waits("may not produce");
    it.allow("ANONYMOUS", Operation::Write, ResourceType::Topic, "dlq");
    it.await_finished(0, 0..1);
}

#[test]
fn failing_partition_or_group_holds_up_no_other() {
    let mut it = Fixture::new(1, create_fixed("t", 2));
    it.add_target(create("dlq"));
    it.add_group("other", "missing");
    assert_eq!(offset(it.call(to(1, batch_of(None, &["a"])))), Ok(0));
    it.store("other", 1, 0..1, REJECTED);
    // No read can show that this offset has no record.
    it.reject(0..1);
    it.cluster.advance(30 * SECOND);
    it.store("g", 1, 0..1, REJECTED);
    let states = [it.state("g", 1, 0), it.state("g", 0, 0), it.state("other", 1, 0)];
    assert_eq!(states, [RunState::Finished, REJECTED, REJECTED].map(Some));
    assert_eq!(values(&it.letters(0)), [Some("a")]);
    assert!(format!("{:?}", it.events()).contains("offset 0 of partition 0 cannot be read"));
}

#[test]
fn records_of_a_group_without_a_target_are_discarded_and_share_their_log_lines() {
    let mut it = Fixture::with_records(1);
    it.reject(0..1);
    it.succeed(unset(of_group("g"), TARGET));
    it.await_finished(0, 0..1);
    it.reject(1..2);
    it.reject(2..3);
    it.await_finished(0, 0..3);
    let discarded =
        |offset, count| ShareEvent::Discarded { partition: 0, offset, count, cause: DeadCause::Rejected };
    assert_eq!(it.events(), [discarded(0, 1)]);
    it.cluster.advance(10 * SECOND);
    assert_eq!(it.events(), [discarded(0, 1), discarded(1, 2)]);
}

#[test]
fn record_that_retention_has_removed_is_finished_although_the_target_is_missing() {
    let mut it = Fixture::with_records(1);
    it.reject(0..3);
    it.call(reads::Request::DeleteRecords { topic: topic_name("t"), partitions: vec![(0, Some(2))] });
    it.await_finished(0, 0..2);
    assert!(it.events().contains(&ShareEvent::DeadRecordsExpired { partition: 0, offset: 0, count: 2 }));
    assert_eq!(it.stats().discarded, 2);
    it.add_target(create("dlq"));
    it.await_finished(0, 2..3);
    assert_eq!(it.offsets(), [2]);
}

#[test]
fn record_that_compaction_has_removed_gets_a_dead_letter_that_says_so() {
    let mut it = Fixture::new(1, create("t"));
    super::compaction::configure(&mut it.cluster, |config| {
        config.segment_bytes = 1;
        config.compaction.interval = SECOND / 5;
    });
    it.cluster.restart(0);
    it.cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
    assert_eq!(it.call(produce_keyed("t", &[("k", "old"), ("j", "kept")])), produced(2));
    assert_eq!(it.call(produce_keyed("t", &[("k", "new")])), produced(1));
    it.succeed(alter("t", DIRTY_RATIO_MIN, "0"));
    it.succeed(alter("t", CLEANUP_POLICY, "compact"));
    it.cluster.advance(5 * SECOND);
    assert_eq!(it.cluster.read_all(0, "t"), ["kept", "new"]);
    it.add_target(create("dlq"));
    it.reject(0..3);
    it.await_finished(0, 0..3);
    let letters = it.letters(0);
    assert_eq!(values(&letters), [None, Some("kept"), Some("new")]);
    assert_eq!(letters[0].omitted.as_deref(), Some("key,value,headers"));
}

#[test]
fn aborted_record_gets_a_dead_letter_only_if_its_group_reads_such_records() {
    for (isolation, expected) in [("read_committed", [2].as_slice()), ("read_uncommitted", &[0, 2])] {
        let mut it = Fixture::new(1, create_fixed("t", 1));
        it.succeed(set(of_group("g"), SHARE_ISOLATION, isolation));
        it.add_target(create("dlq"));
        for (id, is_commit) in [("aborts", false), ("commits", true)] {
            let client = transactions::Client::new(&mut it.cluster, id);
            client.write(&mut it.cluster, "t", 0, id);
            client.end(&mut it.cluster, is_commit).unwrap();
            it.cluster.advance(SECOND);
        }
        it.store("g", 0, 0..4, RunState::Dead { deliveries: 5, cause: DeadCause::DeliveryLimit });
        it.await_finished(0, 0..4);
        assert_eq!(it.offsets(), expected);
    }
}

#[test]
fn halves_of_a_split_write_only_their_own_dead_letters() {
    let mut it = Fixture::new(1, create("t"));
    let (low, high) = low_and_high_keys();
    assert_eq!(it.call(produce_keyed("t", &[(&low, "low"), (&high, "high")])), produced(2));
    it.reject(0..2);
    assert!(matches!(it.call(split(0)), Reply::Ok(_)));
    it.add_target(create("dlq"));
    it.await_finished(0, 0..2);
    it.await_finished(1, 0..2);
    let mut offsets = it.offsets();
    offsets.sort_unstable();
    assert_eq!(offsets, [0, 1]);
}

#[test]
fn lost_record_of_a_split_topic_gets_a_dead_letter_that_says_so() {
    let mut it = Fixture::on(Cluster::with_nodes_on(OnDisk, 1), create("t"));
    let (low, high) = low_and_high_keys();
    for (key, value) in [(&low, "low"), (&low, "lost"), (&high, "high")] {
        assert_eq!(it.call(produce_keyed("t", &[(key, value)])), produced(1));
    }
    it.reject(0..3);
    assert!(matches!(it.call(split(0)), Reply::Ok(_)));
    it.lose(b"lost");

    it.add_target(create("dlq"));
    it.accept_loss_of(1);
    it.await_finished(0, 0..3);
    it.await_finished(1, 0..3);
    let mut letters = it.letters(0);
    letters.sort_by_key(|letter| letter.headers["offset"].clone());
    // Neither half can tell whose key the lost record had.
    assert_eq!(values(&letters), [Some("low"), None, None, Some("high")]);
    for letter in &letters[1..3] {
        assert_eq!(letter.headers["offset"], "1");
        assert_eq!(letter.omitted.as_deref(), Some("key,value,headers"));
    }
    assert_eq!(it.stats().incomplete_letters, 2);
}

#[test]
fn lost_record_is_not_taken_for_an_aborted_one() {
    let mut it = Fixture::on(Cluster::with_nodes_on(OnDisk, 1), create("t"));
    it.succeed(set(of_group("g"), SHARE_ISOLATION, "read_committed"));
    for value in ["before", "lost", "after"] {
        assert_eq!(it.call(produce("t", &[value])), produced(1));
    }
    it.store("g", 0, 0..3, RunState::Dead { deliveries: 5, cause: DeadCause::DeliveryLimit });
    it.lose(b"lost");

    it.add_target(create("dlq"));
    it.accept_loss_of(1);
    it.await_finished(0, 0..3);
    assert_eq!(values(&it.letters(0)), [Some("before"), None, Some("after")]);
    assert_eq!(it.stats().incomplete_letters, 1);
}

/// Three nodes, whose leader has read the first record. Its dead letter goes out once `messages` are held.
fn with_append_while_holding(messages: fn(&Message) -> bool) -> (Fixture, usize) {
    let mut it = Fixture::with_records(3);
    it.add_target(create_fixed("dlq", 1));
    assert_eq!(it.call(produce("dlq", &["opens the segment"])), produced(1));
    let leader = it.leader();
    it.client = (leader + 1) % 3;
    it.cluster.nodes[leader].holds_tasks = true;
    it.reject(0..1);
    it.cluster.advance(SECOND / 2);
    it.cluster.hold(move |_, _, message| messages(message));
    it.cluster.nodes[leader].holds_tasks = false;
    it.cluster.nodes[leader].step(Event::Timer);
    it.cluster.advance(SECOND / 5);
    assert_eq!(it.state("g", 0, 0), Some(REJECTED));
    (it, leader)
}

#[test]
fn record_is_finished_only_once_its_dead_letter_is_durable() {
    let (mut it, _) = with_append_while_holding(|message| matches!(message, Message::Replica(_)));
    it.cluster.release();
    it.await_finished(0, 0..1);
    assert_eq!(it.offsets(), [0]);
}

#[test]
fn next_leader_repeats_a_dead_letter_whose_record_was_not_finished() {
    let (mut it, leader) =
        with_append_while_holding(|message| matches!(message, Message::Raft(_) | Message::RaftBulk(_)));
    it.cluster.isolate(leader);
    it.cluster.release();
    it.await_finished(0, 0..1);
    assert_eq!(it.offsets(), [0, 0]);
}

#[test]
fn waiting_records_are_found_after_a_restart_an_undelete_and_a_reshard() {
    let interruptions: [fn(&mut Fixture); 3] = [
        |it| {
            it.cluster.restart(0);
            it.cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
        },
        |it| {
            it.succeed(delete());
            it.cluster.advance(12 * SECOND);
            it.succeed(undelete());
        },
        |it| it.cluster.reshard(4),
    ];
    for interrupt in interruptions {
        let mut it = Fixture::with_records(1);
        it.reject(0..2);
        interrupt(&mut it);
        it.add_target(create("dlq"));
        it.await_finished(0, 0..2);
        assert_eq!(it.offsets(), [0, 1]);
    }
}

#[test]
fn request_of_a_job_passes_the_intake_and_leaves_nothing_behind() {
    let (mut cluster, leader, outsider) = super::partial_views::with_non_member();
    cluster.succeed(leader, create("t"));
    assert!(!cluster.has_topic(outsider, "t"));
    let consumer = Permissions { consume: true, ..NO_PERMISSIONS };
    for (permissions, expected) in [(NO_PERMISSIONS, Err(Reason::PermissionDenied)), (consumer, Ok(true))] {
        let broker = &mut cluster.nodes[outsider];
        let session = broker.session(&user_with(permissions));
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        broker.node.share_groups.jobs.spawn(move |job| async move {
            let reply =
                job.request(session, reads::Request::Resolve { topic: topic_name("t"), partition: 0 }).await;
            slot.replace(Some(reply.map(|reply| matches!(reply, reads::Reply::Resolved { .. }))));
        });
        broker.step(Event::Timer);
        cluster.wait_until("the job has its reply", |_| result.borrow().is_some());
        assert_eq!(result.take(), Some(expected));
    }
    let broker = &cluster.nodes[outsider];
    assert!(broker.replies.is_empty());
    assert_eq!(broker.node.ctx.rt.kafka_readers.find(&topic_name("t"), None), None);
}
