mod restore;

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{
    self, AttachRemote, Command, CompactionStep, CreateTopic, Export, RegisterSegment, Remote, RemoteChange,
    Replacement, SealSegment, UploadName, Vnode,
};
use proptest::prelude::*;
use storage::format::batch::{Batch, Flags, Header, Producer, Seed};
use types::collections::{SortedMap, SortedSet};
use types::{
    Codec as _, ControlPlaneId, Epoch, NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId,
    VnodeId, WallTime,
};

use crate::exports::{self, Content, Topic};
use crate::manifest::{self, Keep, Manifest, Origin, Outcome, Shard};
use crate::sweep::sweep;
use crate::upload::{self, Piece, Sizes, Writer};
use crate::{ErrorKind, LIST_PAGE_MAX, Memory, Reply, Request, Result, Store, StoreError, cut, probe};

const TOPIC: TopicId = TopicId(1);
const SIZES: Sizes = Sizes { block_bytes: 150, part_bytes: 300 };

struct Faulty<F>(F);

impl<F: Fn(Request) -> Result<Reply>> Store for Faulty<F> {
    async fn perform(&self, request: Request) -> Result<Reply> {
        self.0(request)
    }
}

#[track_caller]
fn ok<T>(procedure: impl Future<Output = Result<T>>) -> T {
    Memory::run(procedure).unwrap()
}

fn failure<T>(procedure: impl Future<Output = Result<T>>) -> Option<ErrorKind> {
    Memory::run(procedure).err().map(|error| error.kind)
}

fn refuse(kind: ErrorKind) -> Result<Reply> {
    Err(StoreError::new(kind, "refused"))
}

fn id(range: u64, seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TOPIC, seq: RangeSeq(range) }, seq: SegmentSeq(seq) }
}

fn name(random: u128, round: u64) -> UploadName {
    UploadName { random, round }
}

fn batch(segment: SegmentId, offset: u64, payload: &[u8]) -> Batch {
    let header = Header {
        payload_crc: Seed::of(segment).crc(payload),
        payload_len: payload.len() as u32,
        base_offset: Offset(offset),
        append_time: WallTime(offset),
        record_count: 1,
        flags: Flags::default(),
        epoch: Epoch(1),
        producer: Producer::default(),
    };
    Batch { header, payload: Bytes::copy_from_slice(payload) }
}

async fn write(store: &impl Store, name: UploadName, offsets: Range<u64>) -> Result<Piece> {
    let mut writer = Writer::new(store, name, SIZES);
    writer.begin(id(0, 0), WallTime(0), Offset(offsets.start));
    writer.push(offsets.map(|offset| batch(id(0, 0), offset, &[name.random as u8])).collect()).await?;
    let piece = writer.end().await?;
    writer.finish().await.map(|_| piece)
}

/// One topic, whose segments have two records each.
struct Log(Vnode);

impl Log {
    fn new() -> Self {
        let mut log = Self(Vnode::new(Version::BUILD));
        log.apply(&Command::CreateTopic(CreateTopic::new("t".into(), TOPIC, 4)));
        log
    }

    #[track_caller]
    fn apply(&mut self, command: &Command) {
        let reply = self.0.apply(self.0.applied().next(), &command.encode());
        assert!(!matches!(reply, vnode::Reply::Refused(_)), "{reply:?}");
    }

    fn open(&mut self, segment: SegmentId) {
        let start = Offset(segment.seq.0 * 2);
        let replicas = vec![NodeId(1)];
        self.apply(&Command::RegisterSegment(RegisterSegment {
            segment,
            start,
            replicas,
            opened_at: WallTime(0),
        }));
    }

    fn add(&mut self, segment: SegmentId, remote: Option<Remote>) {
        self.open(segment);
        self.apply(&Command::SealSegment(SealSegment {
            segment,
            length: 2,
            byte_size: 146,
            sealed_at: WallTime(1),
            activate_prepared: false,
            lost: 0,
        }));
        self.attach(segment, remote);
    }

    fn attach(&mut self, SegmentId { range, seq }: SegmentId, remote: Option<Remote>) {
        let rows = [(seq, RemoteChange { expected: None, remote })].into();
        self.apply(&Command::AttachRemote(AttachRemote { range, rows, round: 0 }));
    }

    fn export(&self) -> Export {
        self.0.export(TOPIC).unwrap()
    }
}

fn empty(round: u64) -> Manifest {
    let nonce = u128::from(round).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    Manifest::new(round, nonce, WallTime(round * 300_000), ControlPlaneId(1), Origin::Round)
}

fn back_up(store: &Memory, round: u64, topic: Topic, kept: &[u64]) -> Manifest {
    let exports = ok(exports::write(
        store,
        name(!u128::from(round), round),
        Sizes { part_bytes: 100, ..SIZES },
        vec![topic],
    ));
    let shards = vec![Shard { vnode: Some(VnodeId(0)), exports, behind_since: None }];
    let manifest =
        Manifest { shards, kept: kept.iter().map(|round| (*round, WallTime(0))).collect(), ..empty(round) };
    assert_eq!(ok(manifest::create(store, &manifest)), Outcome::Confirmed);
    manifest
}

fn ends(topic: &Topic) -> Vec<u64> {
    topic.segments().map(|(.., content)| content.end.0).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn upload_returns_what_was_pushed(runs in prop::collection::vec((0..2_u64, prop::collection::vec(1..90_usize, 0..6)), 0..6)) {
        let store = Memory::default();
        let mut writer = Writer::new(&store, name(1, 1), SIZES).with_timestamps(|it| Some(it.payload.len() as u64));
        let blob = ok(writer.blob("blob".into()));
        let mut next = 0;
        let mut expected = Vec::new();
        writer.begin(id(0, 0), WallTime(0), Offset(0));
        for (gap, lens) in runs {
            let run = |segment| (next + gap..).zip(&lens).map(|(at, len)| batch(segment, at, &vec![7; *len])).collect();
            writer.skip_to(Offset(next + gap));
            ok(writer.push(run(id(0, 0))));
            expected.append(&mut run(id(9, 9)));
            next += gap + lens.len() as u64;
        }
        let piece = ok(writer.end());
        ok(writer.finish());
        assert_eq!(ok(upload::read_blob(&store, name(1, 1), blob)), "blob");
        assert_eq!(piece.bytes, expected.iter().map(|it| it.header.frame_len()).sum::<u64>());
        assert_eq!(piece.remote.has_gaps, next > expected.len() as u64);
        let index = ok(upload::read_index(&store, &piece.remote));
        for offset in (0..=next).map(Offset) {
            let found = index.blocks.iter().find(|it| (it.start..it.end).contains(&offset)).map(|&block| {
let batches = ok(upload::read_block(&store, &piece.remote, &block, id(9, 9)));
                assert!(block.span.len <= 150 && upload::byte_range(block.span).end <= 300);
                assert_eq!(block.timestamp_max, batches.iter().map(|it| it.payload.len() as u64).max());
                assert_eq!((block.first_append.0, block.last_append.0), (block.start.0, block.end.0 - 1));
                batches[offset.since(block.start) as usize].clone()
            });
            assert_eq!(found.as_ref(), expected.iter().find(|it| it.header.base_offset == offset));
        }
        let parts = 0..=piece.remote.index.part;
        assert!(parts.flat_map(|part| ok(upload::salvage_part(&store, &piece, part, id(9, 9)))).eq(expected));
    }
}

#[test]
fn every_flipped_or_truncated_byte_is_detected() {
    let store = Memory::default();
    let piece = ok(write(&store, name(1, 1), 0..5));
    assert_eq!(ok(manifest::create(&store, &empty(1))), Outcome::Confirmed);
    let is_intact = || {
        failure(upload::verify(&store, &piece.remote)).or(failure(manifest::latest(&store))).is_none()
            && !ok(upload::discover(&store, |name| name.round == 1)).is_empty()
    };
    let objects = store.objects().clone();
    for (path, bytes) in objects {
        assert!(is_intact());
        for at in 0..bytes.len() {
            for damaged in
                [[&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat().into(), bytes.slice(..at)]
            {
                store.objects().insert(path.clone(), damaged);
                assert!(!is_intact(), "{path} at {at}");
            }
        }
        store.objects().insert(path, bytes);
    }
}

#[test]
fn parts_of_another_upload_are_detected_and_not_salvaged() {
    let store = Memory::default();
    let [remote, other] = [1, 2].map(|random| ok(write(&store, name(random, 1), 0..2)).remote);
    let block = ok(upload::read_index(&store, &remote)).blocks[0];
    let path = upload::path(remote.upload, 0);
    store.objects().get_mut(&path).unwrap().truncate(100);
    assert_eq!(ok(upload::salvage_block(&store, &remote, &block, remote.seed)).len(), 1);
    let foreign = store.objects()[&upload::path(other.upload, 0)].clone();
    store.objects().insert(path, foreign);
    assert_eq!(failure(upload::read_index(&store, &remote)), Some(ErrorKind::Corrupt));
    assert_eq!(ok(upload::salvage_block(&store, &remote, &block, remote.seed)), []);
}

#[test]
fn read_back_decides_whether_an_upload_succeeded() {
    let store = Memory::default();
    let retrying = Faulty(|request: Request| store.apply(request.clone()).and_then(|_| store.apply(request)));
    ok(write(&retrying, name(1, 1), 0..2));
    assert_eq!(failure(write(&store, name(1, 1), 2..4)), Some(ErrorKind::Corrupt));
    let mut writer = Writer::new(&store, name(2, 1), SIZES);
    writer.begin(id(0, 0), WallTime(0), Offset(0));
    for wrong in [batch(id(0, 0), 1, b"skips"), batch(id(0, 1), 0, b"foreign")] {
        assert_eq!(failure(writer.push(vec![wrong])), Some(ErrorKind::Corrupt));
    }
}

#[test]
fn manifest_number_has_one_owner() {
    let store = Memory::default();
    let outcomes = [empty(10), empty(10), Manifest { nonce: 1, ..empty(10) }, empty(9)]
        .map(|it| ok(manifest::create(&store, &it)));
    let lost = Outcome::Superseded { newest: 10 };
    assert_eq!(outcomes, [Outcome::Confirmed, Outcome::Confirmed, lost, lost]);
    assert_eq!(ok(manifest::latest(&store)), Some(empty(10)));
}

#[test]
fn the_last_three_the_hourly_and_the_pinned_manifests_are_kept() {
    let mut newest = empty(1).taken_over(ControlPlaneId(2), 7, &[0, 1]);
    for round in 3..=605 {
        let previous = std::mem::replace(&mut newest, empty(round));
        newest.keep_after(&previous, Keep::default());
    }
    assert_eq!(newest.retained(), (324..=600).step_by(12).chain([1, 603, 604]).collect());
}

#[test]
fn nothing_follows_a_cut() {
    let store = Memory::default();
    let mut log = Log::new();
    let piece = |at: u64| ok(write(&store, name(at.into(), 1), at..at + 1));
    log.add(id(0, 0), None);
    log.add(id(0, 1), Some(piece(2).remote));
    log.apply(&Command::SplitRange { range: id(0, 0).range });
    log.open(id(1, 0));
    for (packed, expected) in
        [(&[1][..], &[0][..]), (&[0], &[1]), (&[0, 1], &[2, 4, 1]), (&[0, 1, 2], &[2, 4, 1])]
    {
        let content = |offsets: &[u64]| Content::new(Offset(1), offsets.iter().copied().map(piece).collect());
        let topic =
            cut::topic(log.export(), [(id(0, 0), content(packed)), (id(1, 0), content(&[0]))].into(), None);
        assert_eq!((&ends(&topic)[..], topic.is_behind), (expected, expected.len() == 1));
    }
}

#[test]
fn compacted_topic_is_not_cut_after_a_rewritten_segment() {
    let store = Memory::default();
    let mut log = Log::new();
    let [old, new] = [1, 2].map(|random| ok(write(&store, name(random, 1), 0..2)).remote);
    log.add(id(0, 0), Some(old));
    let previous = cut::topic(log.export(), SortedMap::new(), None);
    log.add(id(0, 1), None);
    let range = id(0, 0).range;
    let seq = SegmentSeq(0).with_revision(1);
    let limits = log.export().topic().1.limits_digest();
    let replacement =
        Replacement { seq, expected: vec![SegmentSeq(0)], byte_size: 73, replicas: vec![NodeId(1)], limits };
    for step in [CompactionStep::Stage(seq), CompactionStep::Replace(replacement)] {
        log.apply(&Command::Compact { range, step });
    }
    log.attach(SegmentId { range, seq }, Some(new));
    assert_eq!(ends(&cut::topic(log.export(), SortedMap::new(), None)), [0]);
    let topic = cut::topic(log.export(), SortedMap::new(), Some(&previous));
    assert!(topic.is_behind && topic.export == previous.export);
    assert_eq!(ok(sweep(&store, &back_up(&store, 9, topic, &[]))).parts.deleted, 0);
}

#[test]
fn pieces_and_rewrites_stay_logarithmic() {
    let piece = ok(write(&Memory::default(), name(1, 1), 0..1));
    let mut pieces = Vec::new();
    let mut written = 0;
    for _ in 0..1024 {
        let absorbed = pieces.split_off(cut::pieces_to_keep(&pieces, 1));
        let bytes = 1 + absorbed.iter().map(|it| it.bytes).sum::<u64>();
        pieces.push(Piece { bytes, ..piece.clone() });
        written += bytes;
        assert!(pieces.len() <= 10 && written <= 6 * 1024);
    }
}

/// Round 10 keeps round 5, but not 4. Uploads 1 to 6 are needed, 7 only by round 4, and 8 by none.
fn history() -> (Memory, Manifest) {
    let store = Memory::default();
    let mut log = Log::new();
    let piece = |random, round| ok(write(&store, name(random, round), 0..5));
    let packed = |log: &Log, piece| {
        Topic::new(log.export(), [(id(0, 0), Content::new(Offset(2), vec![piece]))].into())
    };
    log.add(id(0, 0), None);
    back_up(&store, 4, packed(&log, piece(7, 1)), &[]);
    let mut row = log.0.segment(id(0, 0)).unwrap().clone();
    let listed = piece(1, 1);
    (row.replicas, row.remote) = (Vec::new(), Some(listed.remote.into()));
    let mut writer = Writer::new(&store, name(2, 1), SIZES);
    let index = ok(writer.blob(vec![(SegmentSeq(0), row)].to_bytes()));
    ok(writer.finish());
    let remote = Remote { upload: name(2, 1), index, depth: 1, ..listed.remote };
    back_up(&store, 5, packed(&log, Piece { remote, ..listed }), &[]);
    log.add(id(0, 1), Some(piece(3, 1).remote));
    for (random, round) in [(4, 9), (5, 10), (6, 99), (8, 8)] {
        piece(random, round);
    }
    let newest = back_up(&store, 10, cut::topic(log.export(), SortedMap::new(), None), &[5]);
    (store, newest)
}

fn uploads(store: &Memory) -> SortedSet<u128> {
    store
        .objects()
        .keys()
        .filter_map(|path| Some(upload::parse(path)?.0.random))
        // The names of exports count down from the maximum.
        .filter(|it| *it < u128::MAX / 2)
        .collect()
}

#[test]
fn sweep_deletes_only_what_is_old_and_unreachable() {
    let (store, newest) = history();
    let others = [manifest::path(11), "manifests/4".into(), "objects/9-1.0".into()];
    store.objects().extend(others.clone().map(|path| (path, Bytes::new())));
    store
        .objects()
        .extend((0..=LIST_PAGE_MAX as u32).map(|part| (upload::path(name(0, 1), part), Bytes::new())));
    store.objects().remove(&upload::path(name(3, 1), 0));
    ok(probe::begin(&store, name(9, 0)));
    let report = ok(sweep(&store, &newest));
    assert_eq!((uploads(&store), ok(manifest::list(&store))), ((1..=6).collect(), vec![5, 10, 11]));
    assert!(others.iter().all(|path| store.objects().contains_key(path)));
    let stored =
        store.objects().iter().filter_map(|(path, it)| upload::parse(path).map(|_| it.len() as u64)).sum();
    assert_eq!((report.missing, report.stored_bytes), (vec![(name(3, 1), 0)], stored));
    assert_eq!(ok(ok(manifest::read(&store, 5)).topics(&store)).len(), 1);
}

#[test]
fn sweep_stops_on_incomplete_knowledge() {
    for lost in
        [Some(manifest::path(5)), Some(upload::path(name(!5, 5), 1)), Some(upload::path(name(2, 1), 0)), None]
    {
        let (store, mut newest) = history();
        match lost {
            Some(path) => drop(store.objects().remove(&path)),
            None => newest.shards[0].behind_since = Some(WallTime(0)),
        }
        let before = store.objects().len();
        assert!(failure(sweep(&store, &newest)).is_some());
        assert_eq!(store.objects().len(), before);
    }
}

#[test]
fn locked_objects_cost_few_requests_and_shield_no_others() {
    let (store, newest) = history();
    let denied = Cell::new(0);
    let locking = Faulty(|request| match request {
        Request::Delete { path } if upload::parse(&path).is_none_or(|(name, _)| name.random == 0) => {
            denied.set(denied.get() + 1);
            refuse(ErrorKind::Denied)
        }
        request => store.apply(request),
    });
    store.objects().extend((0..200).map(|part| (upload::path(name(0, 1), part), "x".into())));
    assert!(ok(sweep(&locking, &newest)).garbage_bytes > 200 && denied.get() < 50);
    assert_eq!(ok(sweep(&locking, &Manifest { nonce: 1, ..newest })).garbage_bytes, 200);
    assert_eq!(uploads(&store), (0..=7).collect(), "the locked manifest keeps its upload");
}

#[test]
fn sweep_finds_the_few_manifests_whose_retention_lock_has_ended() {
    let (store, newest) = history();
    store.objects().extend((11..200).map(|round| (manifest::path(round), "x".into())));
    let locking = Faulty(|request| match request {
        Request::Delete { path } if upload::parse(&path).is_none() && path != manifest::path(4) => {
            refuse(ErrorKind::Denied)
        }
        request => store.apply(request),
    });
    assert_eq!(ok(sweep(&locking, &Manifest { round: 200, nonce: 100, ..newest })).manifests.deleted, 1);
    assert_eq!(uploads(&store), (1..=3).collect());
}

#[test]
fn probe_names_what_is_lacking() {
    for lack in
        ["create", "conditional", "read objects", "ranged", "list objects", "at once", "delete", "share"]
    {
        let memory = Memory::default();
        let marker = name(1, 0);
        let store = Faulty(|request| match (lack, request) {
            ("create", Request::Put { .. })
            | ("read objects", Request::Get { .. })
            | ("list objects", Request::List { .. })
            | ("delete", Request::Delete { .. }) => refuse(ErrorKind::Denied),
            ("conditional", Request::Put { .. }) => Ok(Reply::Done),
            ("ranged", Request::Get { path, .. }) => memory.apply(Request::Get { path, range: 0..99 }),
            ("at once", Request::List { .. }) => Ok(Reply::Listed(Vec::new())),
            (_, request) => memory.apply(request),
        });
        let result = Memory::run(probe::begin(&store, marker))
            .and(Memory::run(probe::end(&store, marker)))
            .and(Memory::run(probe::check_marker(&Memory::default(), marker)));
        assert!(result.unwrap_err().detail.contains(lack), "{lack}");
    }
}

#[test]
fn the_oldest_intact_manifest_tells_whether_a_location_is_too_old() {
    let older = |round| {
        let crc = crate::object::crc_of([manifest::path(round).as_bytes(), &[0; 4], &[1]]);
        Bytes::from_iter([1].into_iter().chain(crc.to_be_bytes()))
    };
    let damaged = || Bytes::from_static(&[1; 9]);
    for (manifests, expected) in [
        (vec![], false),
        (vec![older(1)], true),
        (vec![damaged(), older(2)], true),
        (vec![damaged(), empty(2).encode()], false),
        (vec![empty(1).encode(), older(2)], false),
    ] {
        let store = Memory::default();
        for (round, bytes) in (1..).zip(&manifests) {
            ok(crate::object::put(&store, &manifest::path(round), vec![bytes.clone()]));
        }
        assert_eq!(ok(manifest::is_too_old(&store)), expected, "{manifests:?}");
    }
}

#[test]
fn stray_objects_do_not_make_a_location_too_old() {
    let store = Memory::default();
    for (path, expected) in
        [("backups/notes", false), ("backups/20260131T120000.000Z", true), ("manifests/000000000001", false)]
    {
        ok(crate::object::put(&store, path, vec![empty(1).encode()]));
        assert_eq!(ok(manifest::is_too_old(&store)), expected, "{path}");
    }
}
