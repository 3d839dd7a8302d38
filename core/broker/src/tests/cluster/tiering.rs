//! Uploads, eviction, recall, and repair between the tiers.

use ::metadata::cluster::Policy;
use ::metadata::vnode::{AttachRemote, RemoteChange, Segment};
use types::AcceptedLoss;
use types::SegmentId;
use types::settings::{CLEANUP_POLICY, LOCAL_RETENTION_MS, REMOTE_STORAGE};

use super::*;
use crate::api::event::VolumeSpace;
use crate::api::tier::TierLog;
use crate::tests::idempotence::Producer;
use crate::tests::kafka_fetch::{at, kafka_fetch, results};
use crate::tests::policies::{bind, define};
use crate::tier::status;

/// Several scans and backup rounds.
const A_WHILE: Duration = Duration::from_secs(4);
const FIRST_LOG: &str = "s0/00000000000000000000.log";

impl Cluster {
    /// A cluster with a location and the topic `t`. Two short batches fill a segment, which is uploaded at once.
    pub(super) fn tiered(backend: Backend, nodes: usize, configure: impl Fn(&mut Config)) -> Self {
        let mut cluster = Self::with_nodes_on(backend, nodes);
        for node in 0..nodes {
            let config = &mut cluster.nodes[node].config;
            (config.segment_bytes, config.store.tail_cache_bytes) = (180, 0);
            config.set_period("tier.backup.interval.ms", Duration::from_secs(1));
            let tier = &mut config.tier;
            tier.scan_interval = Duration::from_millis(200);
            (tier.small_bytes, tier.producer_state_bytes, tier.scrub_interval) = (0, 0, None);
            configure(config);
            cluster.restart(node);
        }
        cluster.wait_until("the nodes are ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
        let enable =
            wire::tier::Request::Enable { location: "s3://bucket/prefix".into(), without_delete: false };
        assert_eq!(
            cluster.call(0, wire::Request::Tier(enable)),
            Reply::Ok(Payload::Tier(wire::tier::Response::Done))
        );
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        cluster
    }

    /// Sets one of the settings of `t`.
    pub(super) fn configure_topic(&mut self, setting: &str, value: &str) {
        let changes = [(setting.to_owned(), Some(value.to_owned()))].into();
        let topic = self.nodes[0].root_range().topic;
        self.nodes[0].apply_command(&Command::Configure { topic, changes, basis: None });
        self.deliver_all();
    }

    fn accept_loss(&mut self, loss: AcceptedLoss) {
        let topic = self.nodes[0].root_range().topic;
        self.nodes[0].apply_command(&Command::AcceptLoss { topic, loss });
        self.deliver_all();
    }
}

fn write(cluster: &mut Cluster, values: &[&str]) {
    values.iter().for_each(|value| assert_eq!(cluster.call(0, produce("t", &[value])), produced(1)));
}

fn first(cluster: &Cluster) -> (SegmentId, Segment) {
    cluster.segments(0, "t").remove(0)
}

fn with_upload(backend: Backend, nodes: usize, configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::tiered(backend, nodes, configure);
    write(&mut cluster, &["a", "b", "c"]);
    cluster.wait_until("the segment is uploaded", |cluster| first(cluster).1.is_uploaded());
    cluster
}

fn evict(cluster: &mut Cluster) {
    cluster.configure_topic(LOCAL_RETENTION_MS, "0");
    cluster.wait_until("the segment is evicted", |cluster| first(cluster).1.is_evicted());
}

fn files(cluster: &Cluster) -> usize {
    (0..cluster.nodes.len()).filter_map(|node| cluster.extent(node, first(cluster).0)).count()
}

fn fill_volume(cluster: &mut Cluster, node: usize, percent: u64) {
    cluster.nodes[node].step(Event::VolumeMeasured(
        Volume::Log,
        VolumeSpace { total_bytes: 100, free_bytes: 100 - percent, headroom_bytes: 0 },
    ));
}

fn recall(cluster: &mut Cluster) {
    let reply = cluster.call(0, wire::Request::Tier(wire::tier::Request::Recall { topic: Some("t".into()) }));
    assert_eq!(reply, Reply::Ok(Payload::Tier(wire::tier::Response::Done)));
}

#[test]
fn late_registration_of_an_evicted_segment_creates_no_replica() {
    use crate::runtime::tags::write::WriteProposal;

    let mut cluster = with_upload(InMemory, 1, |_| {});
    evict(&mut cluster);
    let (segment, row) = first(&cluster);
    let Node { writer, ctx, .. } = &mut cluster.nodes[0].node;
    // Only a range without an open segment registers one.
    writer.forget_open_segment(ctx, segment.range);
    writer.claim_range(ctx, segment.range);
    assert!(writer.is_registering(segment.range));
    let late = WriteProposal::Register { segment, base: row.start };
    writer.on_proposal(ctx, late, Ok(::metadata::vnode::Reply::SegmentRegistered));
    assert_ne!(writer.range(segment.range).unwrap().segment(), Some(segment));
}

#[test]
fn evicted_segment_leaves_every_disk_and_a_recall_brings_it_back() {
    let mut cluster = with_upload(InMemory, 3, |_| {});
    cluster.isolate(2);
    cluster.advance(A_WHILE);
    assert_eq!(files(&cluster), 3, "within the local limits");
    evict(&mut cluster);
    cluster.restart(2);
    cluster.wait_until("the files are gone", |cluster| files(cluster) == 0);
    assert_eq!(cluster.read_all(2, "t"), ["a", "b", "c"]);

    fill_volume(&mut cluster, 1, 81);
    cluster.advance(2 * A_WHILE);
    assert!(cluster.nodes.iter().all(|it| it.node.maintenance.repair().under_replicated() == 0));
    recall(&mut cluster);
    cluster.advance(2 * A_WHILE);
    assert_eq!(files(&cluster), 0, "a recall must not fill the disks");
    let roomy = VolumeSpace { total_bytes: 100_000, free_bytes: 21_000, headroom_bytes: 0 };
    cluster.nodes[1].step(Event::VolumeMeasured(Volume::Log, roomy));
    cluster.restart(cluster.leader(FIRST_VNODE).unwrap());
    cluster.advance(A_WHILE);
    cluster.wait_until("no row has an upload", |cluster| {
        cluster.segments(0, "t").iter().all(|(_, row)| row.remote.is_none())
    });
    cluster.advance(A_WHILE);
    assert_eq!((files(&cluster), first(&cluster).1.remote), (3, None));
    location::store().objects().clear();
    assert_eq!(cluster.read_all(1, "t"), ["a", "b", "c"]);
}

#[test]
fn upload_of_a_large_batch_waits_for_memory() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    let other_upload = cluster.nodes[0].node.ctx.replicas.copy_budget.reserve_for_upload(usize::MAX);
    write(&mut cluster, &[&"x".repeat(3 << 20), "b"]);
    cluster.advance(A_WHILE);
    assert!(!first(&cluster).1.is_uploaded());
    drop(other_upload);
    cluster.wait_until("the segment is uploaded", |cluster| first(cluster).1.is_uploaded());
}

#[test]
fn recall_stops_below_the_node_byte_limit() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    write(&mut cluster, &["a"; 13]);
    evict(&mut cluster);
    cluster.advance(A_WHILE);
    let bytes = first(&cluster).1.sealed_bytes();
    cluster.nodes[0].node.ctx.rt.config.set("retention.node.bytes", bytes * 5 / 2);
    cluster.advance(A_WHILE);
    recall(&mut cluster);
    cluster.advance(4 * A_WHILE);
    let broker = &cluster.nodes[0];
    assert_eq!(status::of_node(&broker.node.ctx).local_bytes, 2 * bytes);
    assert!(broker.log_events.iter().any(|it| matches!(it, LogEvent::Tier(TierLog::RecallPaused))));
}

#[test]
fn list_that_is_damaged_in_transit_is_read_again() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| config.tier.fold_rows = 2);
    write(&mut cluster, &["a"; 13]);
    evict(&mut cluster);
    cluster.advance(A_WHILE);
    let folded = |it: &Cluster| it.segments(0, "t").into_iter().find(|(_, row)| row.is_folded());
    let list = archive::upload::path(folded(&cluster).unwrap().1.remote.unwrap().upload, 0);
    let is_first = std::cell::Cell::new(true);
    location::refuse_as(archive::ErrorKind::Corrupt, move |it| {
        matches!(it, archive::Request::Get { path, .. } if *path == list) && is_first.take()
    });
    recall(&mut cluster);
    cluster.wait_until("all rows are unfolded", |it| folded(it).is_none());
    let events = &cluster.nodes[0].log_events;
    assert!(!events.iter().any(|it| matches!(it, LogEvent::Tier(TierLog::FoldFailed { .. }))));
}

#[test]
fn undefined_policy_uploads_nothing_and_the_status_says_so() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    let untiered = |it: &Cluster| status::of_node(&it.nodes[0].node.ctx).untiered_topics;
    let policy = Policy::default().with(REMOTE_STORAGE, false);
    cluster.call(0, define("p", policy));
    cluster.call(0, bind("t", Some("p")));
    write(&mut cluster, &["a", "b", "c"]);
    cluster.succeed(0, wire::Request::DeletePolicy { name: name("p"), force: true });
    cluster.advance(A_WHILE);
    assert_eq!((first(&cluster).1.remote, untiered(&cluster)), (None, 1));
    let reply = cluster.call(0, wire::Request::GetPolicy { topic: name("t") });
    assert!(
        matches!(reply, Reply::Policy(it) if !it.is_defined && crate::tests::policies::effective(&it, REMOTE_STORAGE).0 == "false")
    );
    cluster.call(0, bind("t", None));
    cluster.wait_until("the topic is tiered", |it| first(it).1.is_uploaded() && untiered(it) == 0);
}

#[test]
fn cancelled_recall_lists_no_replicas() {
    let mut cluster = with_upload(InMemory, 3, |_| {});
    evict(&mut cluster);
    cluster.wait_until("the files are gone", |cluster| files(cluster) == 0);
    let created = std::cell::Cell::new(0);
    cluster.hold(move |_, _, message| {
        let peer::Message::Replica(it) = message else { return false };
        matches!(it.request, peer::message::replica::Request::Create { .. }) && created.replace(1) == 1
    });
    recall(&mut cluster);
    cluster.wait_until("some replicas are rebuilt", |cluster| !cluster.held.is_empty() && files(cluster) > 0);
    cluster.configure_topic(REMOTE_STORAGE, "true");
    cluster.configure_topic(LOCAL_RETENTION_MS, "3600000");
    cluster.wait_until("they are deleted", |cluster| files(cluster) == 0);
    cluster.release();
    cluster.advance(A_WHILE);
    assert!(first(&cluster).1.is_evicted());
}

#[test]
fn node_byte_limit_deletes_nothing_and_evicts_only_after_a_manifest() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| {
        config.set("retention.node.bytes", 1);
        config.retention.interval = Duration::from_secs(1);
        config.tier.small_bytes = 1 << 20;
        config.set_period("tier.backup.interval.ms", Duration::from_secs(3600));
    });
    cluster.advance(A_WHILE);
    location::refuse(|it| matches!(it, archive::Request::Put { path, .. } if path.starts_with("manifests")));
    write(&mut cluster, &["a", "b", "c"]);
    cluster.advance(A_WHILE);
    assert!(first(&cluster).1.is_uploaded() && files(&cluster) == 1);
    location::refuse(|_| false);
    cluster.wait_until("an early round allows the eviction", |cluster| files(cluster) == 0);
    assert_eq!(cluster.read_all(0, "t"), ["a", "b", "c"]);
}

#[test]
fn small_segments_share_an_upload_and_a_full_volume_evicts_the_oldest() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| {
        (config.tier.small_bytes, config.tier.producer_state_bytes) = (300, 1);
    });
    write(&mut cluster, &["a", "b", "c"]);
    cluster.advance(A_WHILE);
    assert_eq!(first(&cluster).1.remote, None);
    write(&mut cluster, &["d", "e"]);
    fill_volume(&mut cluster, 0, 81);
    cluster.advance(A_WHILE);
    let [older, newer] = [0, 1].map(|at| cluster.segments(0, "t").remove(at).1);
    assert_eq!([older.is_evicted(), newer.is_evicted()], [true, false], "producer state stays");
    assert_eq!(older.remote.unwrap().upload, newer.remote.unwrap().upload);
}

fn location_holds(value: &str) -> bool {
    let holds = |object: &Bytes| object.windows(value.len()).any(|bytes| bytes == value.as_bytes());
    location::store().objects().values().any(holds)
}

fn erase_quickly(config: &mut Config) {
    config.retention.interval = Duration::from_secs(1);
    config.set_period("erasure.rewrite.ms", A_WHILE);
    config.set_period("tier.kept.period.ms", Duration::ZERO);
}

#[test]
fn deleted_segment_leaves_the_upload_that_it_shared_with_evicted_and_folded_ones() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| {
        erase_quickly(config);
        config.tier.small_bytes = 1 << 20;
        config.tier.fold_rows = 2;
    });
    write(&mut cluster, &["secret", "secret"]);
    write(&mut cluster, &["public"; 11]);
    evict(&mut cluster);
    cluster.wait_until("rows are folded", |cluster| {
        cluster.segments(0, "t").iter().any(|(_, row)| row.is_folded())
    });
    let (segment, row) = first(&cluster);
    let shared = row.remote.unwrap();
    assert!(shared.sharing.with_next && location_holds("secret"));

    let original = archive::upload::path(shared.upload, 0);
    location::refuse(
        move |request| matches!(request, archive::Request::Get { path, .. } if *path == original),
    );
    let starts = vec![(segment.range.seq, types::Offset(2))];
    cluster.nodes[0].apply_command(&Command::TrimRanges { topic: segment.range.topic, starts });
    let unerased = |cluster: &Cluster| status::of_node(&cluster.nodes[0].node.ctx).unerased_ranges;
    cluster.wait_until("the status shows the exception", |cluster| unerased(cluster) == 1);
    location::refuse(|_| false);
    cluster.wait_until("the value has left the location", |_| !location_holds("secret"));
    assert_eq!(unerased(&cluster), 0);

    let rewritten = first(&cluster).1.remote.unwrap().upload;
    let kept_by_rival = [archive::upload::family(shared.upload)].into();
    assert!(archive::upload::is_kept(rewritten, &kept_by_rival));
    cluster.restart(0);
    cluster.advance(A_WHILE);
    assert_eq!(first(&cluster).1.remote.unwrap().upload, rewritten, "one rewrite is enough");
    assert_eq!(cluster.read_all(0, "t"), ["public"; 11]);
}

#[test]
fn purged_topic_leaves_the_pack_that_it_shared() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| {
        erase_quickly(config);
        config.set_period("tier.kept.period.ms", 2 * A_WHILE);
        config.set_period("tier.kept.spacing.ms", Duration::from_secs(1));
    });
    cluster.succeed(0, create("other"));
    write(&mut cluster, &["public"]);
    assert_eq!(cluster.call(0, produce("other", &["secret"])), produced(1));
    cluster.wait_until("the value is backed up", |_| location_holds("secret"));
    cluster.succeed(0, wire::Request::PurgeTopic { topic: name("other"), id: None, force: false });
    cluster.advance(Duration::from_millis(status::of_cluster(&cluster.nodes[0].node.ctx).erasure_ms));
    assert!(!location_holds("secret") && location_holds("public"));
}

#[test]
fn upload_that_outlasts_several_rounds_is_attached() {
    upload_slowly(false);
}

#[test]
fn upload_that_sweeps_overtake_is_attached_in_the_end() {
    upload_slowly(true);
}

fn upload_slowly(sweeps: bool) {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    write(&mut cluster, &["a"]);
    cluster.advance(A_WHILE);
    cluster.nodes[0].holds_objects = true;
    write(&mut cluster, &["b", "c"]);
    // Each request takes two rounds.
    for _ in 0..if sweeps { 16 } else { 8 } {
        cluster.advance(Duration::from_millis(400));
        let node = &mut cluster.nodes[0];
        let tier = node.node.ctx.meta.cluster().tier();
        let epoch = tier.epoch;
        let round = tier.round + 2;
        let skip = ::metadata::cluster::Command::ChangeTier {
            epoch,
            change: ::metadata::cluster::TierChange::Skip { round },
        };
        node.node.ctx.propose_bytes(CLUSTER, None, &skip.encode());
        node.apply_command(&Command::BeginRound { round });
        let is_stale =
            |path: &str| archive::upload::parse(path).is_some_and(|(name, _)| name.round < round - 1);
        if sweeps && node.node.ctx.meta.vnode_state(FIRST_VNODE).all_tier_totals().remote_rows == 0 {
            location::store().objects().retain(|path, _| !is_stale(path));
        }
        for (id, request) in std::mem::take(&mut node.objects) {
            node.step(Event::Object { id, result: location::perform(request) });
        }
    }
    assert!(first(&cluster).1.is_uploaded());
}

#[test]
fn missing_or_corrupt_upload_is_replaced_before_its_replicas_go() {
    let mut cluster = with_upload(InMemory, 1, |config| config.tier.part_bytes = 1);
    let part = |cluster: &Cluster| first(cluster).1.remote.map(|it| archive::upload::path(it.upload, 0));
    cluster.advance(A_WHILE);
    location::store().objects().remove(&part(&cluster).unwrap());
    evict(&mut cluster);
    assert_eq!(cluster.read_all(0, "t"), ["a", "b", "c"]);

    location::store().objects().clear();
    let mut cluster =
        with_upload(InMemory, 1, |config| config.tier.scrub_interval = Some(Duration::from_secs(1)));
    let path = part(&cluster).unwrap();
    location::store()
        .objects()
        .entry(path.clone())
        .and_modify(|it| *it = [&[!it[0]], &it[1..]].concat().into());
    cluster.wait_until("the scrub has it replaced", |cluster| part(cluster).is_some_and(|it| it != path));
}

#[test]
fn recall_keeps_the_upload_until_it_has_repaired_the_only_replica() {
    for loss in [AcceptedLoss::Nothing, AcceptedLoss::Objects { round: 1000 }] {
        location::store().objects().clear();
        let mut cluster = with_upload(OnDisk, 1, |_| {});
        cluster.accept_loss(loss);
        cluster.nodes[0].log.flip(FIRST_LOG, 170);
        recall(&mut cluster);
        cluster.wait_until("the recall ends", |cluster| first(cluster).1.remote.is_none());
        assert_eq!(cluster.read_all(0, "t"), ["a", "b", "c"]);
    }
}

/// Deletes a part of the row's upload, and returns the upload's round.
fn lose(row: &Segment, part: u32) -> u64 {
    let upload = row.remote.as_ref().unwrap().upload;
    location::store().objects().remove(&archive::upload::path(upload, part)).unwrap();
    upload.round
}

/// Unlike `read_all`, this goes on after a page that has only a gap.
fn read_survivors(cluster: &mut Cluster) -> String {
    let mut values = String::new();
    let mut cursor = None;
    for _ in 0..20 {
        let reply = cluster.call(0, Request::Fetch(Fetch { cursor, ..fetch("t") }));
        let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
        let page = Page::decode(fetched);
        values.extend(page.values);
        cursor = Some(page.cursor);
    }
    values
}

#[test]
fn loss_is_not_accepted_for_a_round_that_no_object_can_have() {
    let mut cluster = with_upload(InMemory, 1, |_| {});
    let refused = failed(Reason::NoSuchLoss);
    let accept =
        |round| wire::Request::AcceptLoss { topic: name("t"), loss: AcceptedLoss::Objects { round } };
    assert_eq!(cluster.call(0, accept(2016)), refused);
    assert_eq!(cluster.call(0, accept(1)), Reply::DONE);

    // A restore names its uploads with a future round.
    let (segment, row) = first(&cluster);
    let [old, mut new] = [*row.remote.unwrap(); 2];
    new.upload.round = 2016;
    let rows = [(segment.seq, RemoteChange { expected: Some(old), remote: Some(new) })].into();
    let attach = AttachRemote { round: 2016, range: segment.range, rows };
    cluster.nodes[0].apply_command(&Command::AttachRemote(attach));
    assert_eq!(cluster.call(0, accept(2016)), Reply::DONE);
    assert_eq!(cluster.call(0, accept(9_999_999_999)), refused);
}

#[test]
fn lost_objects_become_reported_gaps_once_their_round_is_accepted() {
    for is_recall_stuck in [false, true] {
        location::store().objects().clear();
        let mut cluster = Cluster::tiered(OnDisk, 3, |config| {
            (config.segment_bytes, config.tier.block_bytes, config.tier.part_bytes) = (540, 1, 1);
        });
        cluster.advance(A_WHILE);
        write(&mut cluster, &["a", "b", "c", "d", "e", "f", "g", "h"]);
        evict(&mut cluster);
        cluster.wait_until("the files are gone", |it| files(it) == 0);
        let [round, _] = [1, 3].map(|part| lose(&first(&cluster).1, part));
        cluster.accept_loss(AcceptedLoss::Objects { round: round - 1 });
        if is_recall_stuck {
            recall(&mut cluster);
            cluster.advance(4 * A_WHILE);
        }
        let fetch_lost = |cluster: &mut Cluster| {
            let request = kafka_fetch(&[at(&cluster.nodes[0], 1)], 500);
            results(cluster.call(0, request))[0]
        };
        assert!(fetch_lost(&mut cluster).is_err() && first(&cluster).1.is_evicted());

        cluster.accept_loss(AcceptedLoss::Objects { round });
        assert_eq!(read_survivors(&mut cluster), "acefgh");
        assert_eq!(cluster.nodes[0].skipped_offsets(), [(1, 2), (3, 4)]);
        assert!(fetch_lost(&mut cluster).is_ok_and(|(_, next, _)| next > 1));
        recall(&mut cluster);
        cluster.wait_until("the recall ends", |it| first(it).1.remote.is_none());
        cluster.wait_until("the survivors are replicated", |it| first(it).1.replicas.len() == 3);
        assert_eq!(read_survivors(&mut cluster), "acefgh");
    }
}

#[test]
fn lost_list_is_given_up_for_good_only_by_a_recall() {
    let mut cluster = Cluster::tiered(OnDisk, 1, |config| config.tier.fold_rows = 2);
    write(&mut cluster, &["a", "b", "c", "d", "e", "f", "g", "h", "i"]);
    evict(&mut cluster);
    cluster.advance(A_WHILE);
    let second = |it: &Cluster| it.segments(0, "t").remove(1).1;
    let round = lose(&second(&cluster), 0);
    recall(&mut cluster);
    cluster.advance(A_WHILE);
    assert!(second(&cluster).is_folded());
    cluster.configure_topic(REMOTE_STORAGE, "true");
    cluster.configure_topic(REMOTE_STORAGE, "false");
    cluster.accept_loss(AcceptedLoss::Objects { round });
    assert_eq!(read_survivors(&mut cluster), "abghi");
    // The oldest row is due to be unfolded.
    let segment = first(&cluster).0;
    cluster.nodes[0].apply_command(&Command::DeleteSegment { segment });
    cluster.advance(A_WHILE);
    assert!(first(&cluster).1.is_folded());
    recall(&mut cluster);
    cluster.wait_until("the recall ends", |it| it.segments(0, "t").iter().all(|it| it.1.remote.is_none()));
    assert_eq!(read_survivors(&mut cluster), "ghi");
}

#[test]
fn compaction_drops_a_lost_object_once_that_is_accepted() {
    let mut cluster = with_upload(OnDisk, 1, |_| {});
    evict(&mut cluster);
    let (segment, row) = first(&cluster);
    let round = lose(&row, 0);
    let token = crc32fast::hash(&types::Codec::to_bytes(&segment));
    cluster.accept_loss(AcceptedLoss::Batches { token });
    cluster.configure_topic(CLEANUP_POLICY, "compact");
    cluster.advance(2 * A_WHILE);
    assert_eq!(first(&cluster).0, segment);
    cluster.accept_loss(AcceptedLoss::Objects { round });
    cluster.advance(2 * A_WHILE);
    cluster.wait_until("the segment is replaced", |it| first(it).0 != segment);
    assert_eq!(read_survivors(&mut cluster), "c");
}

#[test]
fn batch_becomes_a_gap_only_if_no_replica_can_have_it() {
    for is_intact_somewhere in [true, false] {
        location::store().objects().clear();
        let mut cluster =
            Cluster::tiered(OnDisk, 3, |config| config.set_period("local.retention.ms", Duration::ZERO));
        cluster.configure_topic(REMOTE_STORAGE, "false");
        write(&mut cluster, &["a", "b", "c"]);
        cluster.advance(Duration::from_secs(1));
        (0..3 - usize::from(is_intact_somewhere))
            .for_each(|node| cluster.nodes[node].log.flip(FIRST_LOG, 80));
        cluster.isolate(2);
        cluster.advance(A_WHILE);
        cluster.configure_topic(REMOTE_STORAGE, "true");
        cluster.advance(A_WHILE);
        assert_eq!(first(&cluster).1.remote, None);
        cluster.reconnect(2);
        cluster.wait_until("the segment is uploaded", |cluster| first(cluster).1.remote.is_some());
        cluster.advance(2 * A_WHILE);
        assert_eq!(first(&cluster).1.is_evicted(), is_intact_somewhere);
        assert_eq!(cluster.read_all(0, "t"), ["a", "b", "c"][usize::from(!is_intact_somewhere)..]);
    }
}

#[test]
fn segment_whose_files_are_all_gone_does_not_end_the_backups() {
    let mut cluster =
        Cluster::tiered(InMemory, 1, |config| config.set_period("local.retention.ms", Duration::ZERO));
    cluster.configure_topic(REMOTE_STORAGE, "false");
    write(&mut cluster, &["a", "b", "c", "d"]);
    let delete = storage::store::Request::Delete { segment: first(&cluster).0 };
    cluster.nodes[0].node.ctx.submit_to_store(crate::runtime::tags::JobTag(u64::MAX), delete);
    cluster.configure_topic(REMOTE_STORAGE, "true");
    cluster
        .wait_until("the segment is a gap", |cluster| first(cluster).1.remote.is_some_and(|it| it.has_gaps));
    cluster.advance(A_WHILE);
    assert_eq!(cluster.nodes[0].node.ctx.meta.cluster().tier().last.unwrap().behind, 0);
    assert!(!first(&cluster).1.is_evicted());
}

#[test]
fn producers_do_not_wait_for_a_hung_location() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    let old = Producer::new(&mut cluster.nodes[0]);
    assert_eq!(cluster.call(0, old.send(0, &["a"])), produced(1));
    cluster.restart(0);
    evict(&mut cluster);
    cluster.nodes[0].holds_objects = true;
    let new = Producer::new(&mut cluster.nodes[0]);
    assert_eq!(cluster.call(0, new.send(0, &["b"])), produced(1));
    assert!(matches!(cluster.call(0, old.send(0, &["a"])), Reply::Failed(_)), "it cannot be proved new");
}

#[test]
fn resharding_carries_the_round_along() {
    let mut cluster = Cluster::tiered(InMemory, 1, |_| {});
    cluster.advance(A_WHILE);
    cluster.nodes[0].holds_objects = true;
    cluster.reshard(2);
    let rounds = Vec::from_iter(cluster.nodes[0].node.ctx.meta.vnodes().map(|state| state.round()));
    assert!(rounds[0] > 0 && rounds[0] == rounds[1], "{rounds:?}");
}

#[test]
fn fenced_cluster_neither_uploads_nor_evicts() {
    let mut cluster = with_upload(InMemory, 1, |_| {});
    cluster.advance(A_WHILE);
    let ctx = &mut cluster.nodes[0].node.ctx;
    let epoch = ctx.meta.cluster().tier().epoch;
    let change = ::metadata::cluster::TierChange::Fence;
    ctx.propose_bytes(CLUSTER, None, &::metadata::cluster::Command::ChangeTier { epoch, change }.encode());
    cluster.configure_topic(LOCAL_RETENTION_MS, "0");
    let objects = location::store().objects().len();
    write(&mut cluster, &["d", "e"]);
    cluster.advance(A_WHILE);
    assert_eq!((files(&cluster), location::store().objects().len()), (1, objects));
}

#[test]
fn active_segments_that_fill_the_volume_are_sealed_and_evicted() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| config.tier.block_bytes = 1);
    write(&mut cluster, &["a"]);
    let roomy = VolumeSpace { total_bytes: 1 << 20, free_bytes: 1 << 19, headroom_bytes: 0 };
    cluster.nodes[0].step(Event::VolumeMeasured(Volume::Log, roomy));
    cluster.advance(A_WHILE);
    assert!(first(&cluster).1.is_active());
    fill_volume(&mut cluster, 0, 81);
    cluster.wait_until("the segment is evicted", |cluster| first(cluster).1.is_evicted());
}

#[test]
fn node_byte_limit_evicts_the_trash_instead_of_purging_it() {
    let mut cluster = Cluster::tiered(InMemory, 1, |config| config.set("retention.node.bytes", 1));
    write(&mut cluster, &["a"]);
    location::refuse(|_| true);
    cluster.succeed(0, super::deletion::delete());
    cluster.advance(A_WHILE);
    location::refuse(|_| false);
    cluster.wait_until("the trash is evicted", |cluster| {
        cluster.nodes[0].node.ctx.meta.vnodes().all(|it| it.all_tier_totals().local_bytes == 0)
    });
    cluster.succeed(0, super::trash::undelete());
    assert_eq!(cluster.read_all(0, "t"), ["a"]);
}
