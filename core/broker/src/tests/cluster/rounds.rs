//! Backup rounds, the sweep, and the ownership of a location.

use std::cell::RefCell;
use std::rc::Rc;

use ::metadata::cluster::{ChangeRing, Command, RingAction, Tier, TierChange, TierState};
use archive::exports::Topic;
use archive::manifest::{self, Manifest, Origin};
use archive::{Memory, upload};
use types::settings::{LOCAL_RETENTION_MS, REMOTE_STORAGE};
use wire::tier::{Request as Step, Response};

use super::races::make_leader;
use super::*;

const A_WHILE: Duration = Duration::from_secs(3);
/// Kinds of [`peer::Message::Job`].
const CUT: u8 = 21;
const ENDS: u8 = 23;

/// Rounds run only on request, and each one sweeps. Node 0 coordinates, and the last node leads the vnode.
fn tiered(nodes: usize, configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::tiered(InMemory, nodes, |config| {
        config.segment_bytes = 1 << 20;
        config.set_period("tier.backup.interval.ms", Duration::from_secs(3600));
        config.tier.sweep_interval = Duration::ZERO;
        config.set_period("tier.kept.period.ms", Duration::ZERO);
        configure(config);
    });
    cluster.wait_until("the first round is over", |cluster| state(cluster).last.is_some());
    if nodes > 1 {
        make_leader(&mut cluster, CLUSTER, 0);
        make_leader(&mut cluster, FIRST_VNODE, nodes - 1);
    }
    cluster
}

pub(super) fn with_upload() -> Cluster {
    let mut cluster = tiered(1, |config| config.segment_bytes = 180);
    write(&mut cluster, "t", 3);
    cluster.wait_until("a segment is uploaded", |cluster| cluster.segments(0, "t")[0].1.is_uploaded());
    back_up(&mut cluster);
    cluster
}

fn state(cluster: &Cluster) -> &Tier {
    cluster.nodes[0].node.ctx.meta.cluster().tier()
}

fn write(cluster: &mut Cluster, topic: &'static str, count: usize) {
    (0..count).for_each(|_| assert_eq!(cluster.call(0, produce(topic, &["v"])), produced(1)));
}

fn step(cluster: &mut Cluster, step: Step) -> Response {
    match cluster.call(0, wire::Request::Tier(step)) {
        Reply::Ok(Payload::Tier(response)) => response,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, request: Step, words: &str) {
    let response = step(cluster, request);
    assert!(matches!(&response, Response::Refused(it) if it[0].detail.contains(words)), "{response:?}");
}

fn enable() -> Step {
    Step::Enable { location: "s3://bucket/prefix".into(), without_delete: false }
}

fn take_over(cluster: &mut Cluster) -> Response {
    step(cluster, Step::TakeOver { location: None, without_delete: false })
}

fn latest() -> Manifest {
    Memory::run(manifest::latest(&*location::store())).unwrap().unwrap()
}

fn finish_round(cluster: &mut Cluster) -> Manifest {
    cluster.wait_until("the round is over", |cluster| !state(cluster).is_round_wanted());
    latest()
}

fn back_up(cluster: &mut Cluster) -> Manifest {
    assert!(matches!(step(cluster, Step::BackUpNow), Response::Round(_)));
    finish_round(cluster)
}

/// Starts a round, and stops it at a request of this kind.
fn pause_round(cluster: &mut Cluster, at: u8) {
    cluster.hold(move |_, _, message| matches!(message, peer::Message::Job { kind, .. } if *kind == at));
    step(cluster, Step::BackUpNow);
    cluster.wait_until("the round is paused", |cluster| !cluster.held.is_empty());
}

fn topics(manifest: &Manifest) -> Vec<Topic> {
    Memory::run(manifest.topics(&*location::store())).unwrap().into_values().collect()
}

fn pieces(manifest: &Manifest) -> Vec<upload::Piece> {
    topics(manifest).iter().flat_map(Topic::segments).flat_map(|(.., content)| content.pieces).collect()
}

/// Verifies every object. Returns the number of records, and of topics that are behind.
fn verified(manifest: &Manifest) -> (u64, u64) {
    pieces(manifest)
        .iter()
        .for_each(|it| Memory::run(upload::verify(&*location::store(), &it.remote)).unwrap());
    (manifest.totals().records, manifest.totals().behind)
}

fn put(manifest: &Manifest) {
    location::store().objects().insert(manifest::path(manifest.round), manifest.encode());
}

fn foreign_successor() -> Manifest {
    latest().taken_over(types::ControlPlaneId(9), 9, &[])
}

/// Records the PUTs whose paths start with `prefix`.
fn record_puts(prefix: &'static str, refuses: bool) -> Rc<RefCell<Vec<archive::Request>>> {
    let puts = Rc::<RefCell<Vec<_>>>::default();
    let seen = puts.clone();
    location::refuse(move |request| {
        let is_put = matches!(request, archive::Request::Put { path, .. } if path.starts_with(prefix));
        seen.borrow_mut().extend(is_put.then(|| request.clone()));
        is_put && refuses
    });
    puts
}

fn add_topics(cluster: &mut Cluster) {
    for topic in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        write(cluster, topic, 1);
    }
}

#[test]
fn round_backs_up_the_live_settings() {
    let mut cluster = tiered(1, |_| {});
    let change = crate::tests::settings::set(wire::request::ConfigScope::Cluster, "retention.ms", "-1");
    assert_eq!(cluster.call(0, change), Reply::DONE);
    assert_eq!(back_up(&mut cluster).settings.get("retention.ms"), Some("-1"));
}

#[test]
fn round_writes_one_pack_and_only_changed_exports() {
    let mut cluster = tiered(1, |_| {});
    cluster.reshard(4);
    add_topics(&mut cluster);
    let puts = record_puts("", false);
    assert_eq!((verified(&back_up(&mut cluster)), puts.take().len()), ((8, 0), 3));
    cluster.restart(0);
    cluster.advance(A_WHILE);
    assert_eq!(verified(&back_up(&mut cluster)), (8, 0));
    puts.take();
    assert_eq!((verified(&back_up(&mut cluster)), puts.take().len()), ((8, 0), 1));
    assert!(
        latest().users.values().any(|it| it.permissions.contains("admin") && !it.password_hash.is_empty())
    );
}

#[test]
fn pieces_are_absorbed_and_old_packs_are_replaced_and_swept() {
    let mut cluster = tiered(1, |_| {});
    for records in 1..=8 {
        write(&mut cluster, "t", 1);
        assert_eq!(verified(&back_up(&mut cluster)), (records, 0));
        assert!(pieces(&latest()).len() <= 3);
    }
    let old = location::store().objects().clone();
    (0..12).for_each(|_| assert_eq!(verified(&back_up(&mut cluster)), (8, 0)));
    assert!(location::store().objects().keys().all(|path| !old.contains_key(path)));
    cluster.disable_trash();
    cluster.succeed(0, deletion::delete());
    (0..3).for_each(|_| drop(back_up(&mut cluster)));
    assert_eq!(location::store().objects().len(), 4, "three manifests and their empty exports");
}

#[test]
fn sealed_segments_are_packed_until_their_upload() {
    let mut cluster = tiered(1, |config| (config.segment_bytes, config.tier.small_bytes) = (180, 1 << 20));
    write(&mut cluster, "t", 5);
    assert_eq!(verified(&back_up(&mut cluster)), (5, 0));
}

#[test]
fn sweep_keeps_the_uploads_of_trashed_and_untiered_topics() {
    let mut cluster = with_upload();
    cluster.configure_topic(REMOTE_STORAGE, "false");
    write(&mut cluster, "t", 2);
    cluster.succeed(0, deletion::delete());
    (0..5).for_each(|_| assert_eq!(verified(&back_up(&mut cluster)), (3, 0)));
    assert_refused(&mut cluster, Step::Disable, "trash");
}

#[test]
fn next_round_heals_damaged_objects() {
    let mut cluster = with_upload();
    let paths: [fn(&Manifest) -> String; 3] = [
        |it| manifest::path(it.round),
        |it| upload::path(it.shards[0].exports.upload, 0),
        |it| upload::path(pieces(it).pop().unwrap().remote.upload, 0),
    ];
    for (path, is_missing) in paths.into_iter().flat_map(|path| [(path, false), (path, true)]) {
        let path = path(&latest());
        location::store().objects().remove(&path).unwrap();
        location::store().objects().extend((!is_missing).then(|| (path, Bytes::from("damaged"))));
        assert_eq!(verified(&back_up(&mut cluster)), (3, 0));
    }
    location::store().objects().clear();
    assert_eq!(verified(&back_up(&mut cluster)), (0, 1));
    cluster.advance(A_WHILE);
    assert_eq!(verified(&back_up(&mut cluster)), (3, 0));

    let path = upload::path(pieces(&latest())[0].remote.upload, 0);
    location::store().objects().remove(&path);
    (0..2).for_each(|_| drop(back_up(&mut cluster)));
    assert!(state(&cluster).last_sweep.unwrap().missing > 0);
    cluster.advance(A_WHILE);
    assert_eq!(verified(&back_up(&mut cluster)), (3, 0));
}

#[test]
fn manifest_of_an_earlier_attempt_does_not_fence() {
    let mut cluster = with_upload();
    let puts = record_puts("manifests", true);
    step(&mut cluster, Step::BackUpNow);
    cluster.wait_until("the failure is reported", |cluster| state(cluster).round_error.is_some());
    location::store().apply(puts.take().remove(0)).unwrap();
    write(&mut cluster, "t", 1);
    location::refuse(|_| false);
    assert_eq!((verified(&back_up(&mut cluster)), &state(&cluster).round_error), ((4, 0), &None));
}

#[test]
fn fenced_cluster_changes_nothing_until_it_takes_over() {
    let mut cluster = with_upload();
    // The cluster has tried the same number, so only the nonce tells the manifests apart.
    let puts = record_puts("manifests", true);
    let foreign = foreign_successor();
    step(&mut cluster, Step::BackUpNow);
    cluster.wait_until("an attempt has failed", |_| !puts.borrow().is_empty());
    put(&foreign);
    let puts = record_puts("", false);
    cluster.wait_until("the cluster is fenced", |cluster| state(cluster).state == TierState::Fenced);
    write(&mut cluster, "t", 2);
    cluster.configure_topic(LOCAL_RETENTION_MS, "0");
    cluster.advance(A_WHILE);
    assert_refused(&mut cluster, enable(), "take-over");
    assert!(
        matches!(&puts.take()[..], [archive::Request::Put { path, .. }] if path.starts_with("protected/"))
    );

    let old = cluster.segments(0, "t").remove(0).1.remote;
    for _ in 0..2 {
        assert_eq!(take_over(&mut cluster), Response::TakenOver { pinned: Some(foreign.round) });
        cluster.advance(A_WHILE);
        assert_eq!((latest().round, latest().origin), (foreign.round + 1, Origin::TakeOver));
    }
    step(&mut cluster, Step::FinishTakeOver);
    (0..6).for_each(|_| drop(back_up(&mut cluster)));
    let row = cluster.segments(0, "t").remove(0).1;
    assert!(row.is_evicted() && row.remote != old, "the other owner may still delete the old upload");
    assert_eq!((verified(&foreign), verified(&latest())), ((3, 0), (5, 0)));
    let is_kept = || location::store().objects().contains_key(&manifest::path(foreign.round));
    assert!(is_kept());
    step(&mut cluster, Step::DropManifest { round: foreign.round });
    back_up(&mut cluster);
    assert!(!is_kept());
}

#[test]
fn fenced_cluster_protects_its_last_backup_until_the_owner_drops_it() {
    let mut cluster = with_upload();
    cluster.configure_topic(LOCAL_RETENTION_MS, "0");
    cluster.wait_until("a segment is evicted", |cluster| cluster.segments(0, "t")[0].1.is_evicted());
    let own = latest();
    // A copy of the directories has purged the topic, and keeps no earlier backup.
    let copy = Manifest::new(own.round + 9, 9, own.time, own.cluster, Origin::Round);
    put(&copy);
    cluster.wait_until("the backup is protected", |cluster| state(cluster).protected.contains(&own.round));
    Memory::run(archive::sweep::sweep(&*location::store(), &copy)).unwrap();
    assert_eq!(cluster.read_all(0, "t"), ["v"; 3]);

    take_over(&mut cluster);
    step(&mut cluster, Step::FinishTakeOver);
    finish_round(&mut cluster);
    assert_eq!(state(&cluster).protected, [own.round].into());
    assert_eq!(step(&mut cluster, Step::DropManifest { round: own.round }), Response::Done);
    back_up(&mut cluster);
    assert!(!location::store().objects().contains_key(&manifest::path(own.round)));
}

#[test]
fn new_process_keeps_the_backup_that_it_found_for_the_whole_period() {
    let mut cluster = tiered(1, |config| config.set_period("tier.kept.period.ms", Duration::from_secs(20)));
    let found = back_up(&mut cluster).round;
    cluster.restart(0);
    cluster.advance(A_WHILE);
    for _ in 0..4 {
        assert!(back_up(&mut cluster).kept.contains_key(&found));
    }
    cluster.advance(Duration::from_secs(20));
    assert!(!back_up(&mut cluster).kept.contains_key(&found));
}

#[test]
fn take_over_shares_no_piece_with_the_other_owner() {
    let mut cluster = with_upload();
    let foreign = foreign_successor();
    put(&foreign);
    take_over(&mut cluster);
    step(&mut cluster, Step::FinishTakeOver);
    assert_ne!(pieces(&finish_round(&mut cluster)).pop(), pieces(&foreign).pop());
}

#[test]
fn paused_owner_is_fenced_although_its_number_is_free() {
    for has_skipped in [false, true] {
        location::store().objects().clear();
        let mut cluster = tiered(3, |_| {});
        let mut foreign = foreign_successor();
        if has_skipped {
            assert_eq!(
                [Step::Disable, enable()].map(|it| step(&mut cluster, it)),
                [Response::Done, Response::Done]
            );
        } else {
            foreign.round += 5;
        }
        pause_round(&mut cluster, CUT);
        let round = state(&cluster).round;
        put(&foreign);
        cluster.release();
        cluster.advance(A_WHILE);
        assert_eq!((state(&cluster).state, state(&cluster).round), (TierState::Fenced, round));
    }
}

#[test]
fn enable_needs_every_node_and_an_unowned_location() {
    let mut cluster = tiered(3, |_| {});
    assert_eq!([enable(), Step::Disable].map(|it| step(&mut cluster, it)), [Response::Done, Response::Done]);
    let foreign = foreign_successor();
    for (origin, words) in [(Origin::Round, "another cluster"), (Origin::Create, "backup create")] {
        put(&Manifest { origin, ..foreign.clone() });
        assert_refused(&mut cluster, enable(), words);
    }
    location::store().objects().clear();
    location::refuse(|it| matches!(it, archive::Request::Delete { .. }));
    assert_refused(&mut cluster, enable(), "cannot delete");
    location::refuse(|_| false);
    cluster.isolate(1);
    let Response::Refused(problems) = step(&mut cluster, enable()) else { panic!("n1 was not asked") };
    assert_eq!(Vec::from_iter(problems.iter().map(|it| it.node.as_deref())), [Some("n1")]);
    cluster.reconnect(1);
    cluster.advance(A_WHILE);
    assert_eq!(step(&mut cluster, enable()), Response::Done);
    write(&mut cluster, "t", 1);
    assert_eq!(verified(&back_up(&mut cluster)), (1, 0));
    let user = Permissions { admin: false, produce: true, consume: true };
    assert_eq!(
        cluster.call_as(0, user, wire::Request::Tier(Step::Disable)),
        failed(Reason::PermissionDenied)
    );
}

#[test]
fn cluster_that_has_lost_its_location_accepts_no_other() {
    let mut cluster = with_upload();
    for change in [TierChange::Fence, TierChange::Disable] {
        change_tier(&mut cluster, change);
    }
    location::store().objects().clear();
    assert_refused(&mut cluster, enable(), "tier take-over LOCATION");
}

#[test]
fn vnode_refuses_an_upload_that_began_before_disable() {
    let mut cluster = tiered(1, |_| {});
    let name = ::metadata::vnode::UploadName { random: 1, round: state(&cluster).next_round() };
    assert_eq!(step(&mut cluster, Step::Disable), Response::Done);
    assert!(cluster.nodes[0].node.ctx.meta.vnode_state(FIRST_VNODE).check_upload(name).is_err());
}

#[test]
fn positions_are_read_before_any_end() {
    let mut cluster = tiered(3, |_| {});
    write(&mut cluster, "t", 1);
    pause_round(&mut cluster, CUT);
    skip::consume(&mut cluster, 0, 1);
    cluster.release();
    let groups = |manifest| topics(&manifest).remove(0).export.into_vnode().position_usage().groups;
    assert_eq!([finish_round(&mut cluster), back_up(&mut cluster)].map(groups), [0, 1]);
}

#[test]
fn topics_that_move_during_a_round_are_in_its_manifest() {
    let mut cluster = tiered(3, |_| {});
    add_topics(&mut cluster);
    pause_round(&mut cluster, CUT);
    cluster.reshard(2);
    cluster.release();
    assert_eq!(verified(&finish_round(&mut cluster)), (8, 0));
}

#[test]
fn ring_does_not_grow_during_a_cut() {
    let mut cluster = tiered(3, |config| config.automatic_vnodes_max = 2);
    pause_round(&mut cluster, CUT);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set_balance_delay(Duration::from_secs(1));
    }
    let vnodes = |cluster: &Cluster| cluster.nodes[0].node.ctx.meta.all_vnodes().len();
    cluster.advance(2 * A_WHILE);
    assert_eq!(vnodes(&cluster), 1);
    cluster.release();
    cluster.wait_until("the ring has grown", |cluster| vnodes(cluster) == 2);
}

/// Eight topics on two vnodes, with a backup.
fn with_two_vnodes() -> Cluster {
    let mut cluster = tiered(3, |_| {});
    add_topics(&mut cluster);
    back_up(&mut cluster);
    cluster.reshard(2);
    // Each vnode moves to its preferred leader, and a call within one node cannot be held.
    cluster.advance(3 * A_WHILE);
    cluster
}

/// Runs a round in which the second vnode does not answer.
fn back_up_partly(cluster: &mut Cluster) -> Manifest {
    let added = types::VnodeId(1);
    let other = (cluster.leader(added).unwrap() + 1) % 3;
    make_leader(cluster, CLUSTER, other);
    cluster.hold(
        move |_, _, it| matches!(it, peer::Message::Job { leader_of, .. } if *leader_of == Some(added)),
    );
    step(cluster, Step::BackUpNow);
    time_out_round(cluster);
    latest()
}

fn change_tier(cluster: &mut Cluster, change: TierChange) {
    let command = Command::ChangeTier { epoch: state(cluster).epoch, change };
    let leader = cluster.leader(CLUSTER).unwrap();
    cluster.nodes[leader].node.ctx.propose_bytes(CLUSTER, None, &command.encode());
    cluster.advance(A_WHILE);
}

fn damage_manifest(round: u64) {
    location::store().objects().insert(manifest::path(round), Bytes::from("damaged"));
}

#[test]
fn unavailable_vnode_keeps_its_topics_and_stops_the_sweep() {
    let mut cluster = with_two_vnodes();
    let swept = state(&cluster).last_sweep;
    assert!(matches!(verified(&back_up_partly(&mut cluster)), (8, 1..)), "{:?}", latest());
    assert!(state(&cluster).last_sweep == swept && state(&cluster).round_error.is_some());
}

#[test]
fn unavailable_vnode_keeps_its_topics_after_an_aborted_disable_and_a_damaged_manifest() {
    let mut cluster = with_two_vnodes();
    change_tier(&mut cluster, TierChange::Close);
    change_tier(&mut cluster, TierChange::Resume);
    damage_manifest(back_up(&mut cluster).round);
    let partial = back_up_partly(&mut cluster);
    assert_eq!((verified(&partial).0, partial.omitted), (8, vec![]));
}

#[test]
fn unavailable_vnode_keeps_its_topics_after_manifests_that_were_never_intact() {
    let mut cluster = with_two_vnodes();
    for round in (state(&cluster).next_round()..).take(3) {
        change_tier(&mut cluster, TierChange::Attempt { round, nonce: round.into() });
        damage_manifest(round);
    }
    let partial = back_up_partly(&mut cluster);
    assert_eq!((verified(&partial).0, partial.omitted), (8, vec![]));
}

#[test]
fn round_shares_nothing_with_a_manifest_that_a_sweep_may_be_deleting() {
    let mut cluster = with_two_vnodes();
    location::refuse(|request| matches!(request, archive::Request::Delete { .. }));
    let rounds = [(); 3].map(|()| back_up(&mut cluster).round);
    for round in rounds {
        damage_manifest(round);
    }
    assert_eq!(back_up_partly(&mut cluster).omitted.len(), 1);
}

/// Fails the held requests until the round is over.
fn time_out_round(cluster: &mut Cluster) {
    for _ in 0..100 {
        if state(cluster).is_round_wanted() {
            for (from, action) in std::mem::take(&mut cluster.held) {
                let Action::SendRequest { to, rpc, .. } = action else { continue };
                cluster.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
            }
            cluster.advance(Duration::from_millis(300));
        }
    }
    assert!(!state(cluster).is_round_wanted());
}

/// Makes `node` the vnode's preferred leader. After a mere transfer, the leadership could return during the round.
fn keep_vnode_leader(cluster: &mut Cluster, node: usize) {
    let coordinator = cluster.leader(CLUSTER).unwrap();
    let ctx = &mut cluster.nodes[coordinator].node.ctx;
    let nodes = (0..3).map(|step| id((node + step) % 3)).collect();
    let change = ChangeRing {
        expected: ctx.meta.cluster().topology().unwrap().version,
        fence: ctx.meta.cluster().lease().fence,
        action: RingAction::SetPlacement { vnode: FIRST_VNODE, nodes },
    };
    ctx.propose_bytes(CLUSTER, None, &Command::ChangeRing(change).encode());
    cluster.advance(A_WHILE);
    assert_eq!(cluster.nodes[coordinator].node.ctx.meta.placement(FIRST_VNODE)[0], id(node));
    cluster.wait_until("the preferred node leads", |cluster| cluster.leader(FIRST_VNODE) == Some(node));
}

fn with_remote_primary() -> Cluster {
    let mut cluster = tiered(3, |_| {});
    write(&mut cluster, "t", 1);
    let primary = repair::node_index(cluster.segments(0, "t")[0].1.replicas[0]);
    keep_vnode_leader(&mut cluster, (primary + 1) % 3);
    cluster
}

#[test]
fn unavailable_range_keeps_its_pieces_and_is_behind() {
    let mut cluster = with_remote_primary();
    assert_eq!(verified(&back_up(&mut cluster)), (1, 0));
    write(&mut cluster, "t", 1);
    pause_round(&mut cluster, ENDS);
    time_out_round(&mut cluster);
    assert_eq!(verified(&latest()), (1, 1));
}

#[test]
fn transaction_that_begins_after_the_export_has_a_ledger() {
    let mut cluster = with_remote_primary();
    let client = transactions::Client::new(&mut cluster, "x");
    pause_round(&mut cluster, ENDS);
    client.write(&mut cluster, "t", 0, "open");
    cluster.release();
    assert_eq!(verified(&finish_round(&mut cluster)), (2, 0));
    assert_eq!(topics(&latest())[0].export.topic().1.ledgers.len(), 1);
}

/// An open transaction, whose two topics have two of the ten records each. A round learns the end of the first one at
/// once, and has to ask another node for the second.
fn with_open_transaction() -> (Cluster, transactions::Client) {
    let mut cluster = tiered(3, |_| {});
    add_topics(&mut cluster);
    let primary = |topic: &'static str| repair::node_index(cluster.segments(0, topic)[0].1.replicas[0]);
    let leader = primary("a");
    let remote = ["b", "c", "d", "e", "f", "g", "h"].into_iter().find(|topic| primary(topic) != leader);
    keep_vnode_leader(&mut cluster, leader);
    let client = transactions::Client::new(&mut cluster, "x");
    for topic in ["a", remote.expect("the primaries are spread")] {
        client.write(&mut cluster, topic, 0, "v");
    }
    (cluster, client)
}

#[test]
fn commit_waits_for_the_cut_or_else_the_round_cuts_again() {
    for (delay, markers) in [(Duration::from_millis(100), 0), (A_WHILE, 2)] {
        location::store().objects().clear();
        let (mut cluster, client) = with_open_transaction();
        let coordinator = cluster.leader(FIRST_VNODE).unwrap();
        pause_round(&mut cluster, ENDS);
        cluster.nodes[coordinator].send(client.commit_request());
        cluster.advance(delay);
        cluster.release();
        assert_eq!(verified(&finish_round(&mut cluster)), (10 + markers, 0), "after {delay:?}");
        assert_eq!(verified(&back_up(&mut cluster)), (12, 0), "the commit follows the cut");
    }
}

#[test]
fn topics_with_transactions_keep_their_common_cut_while_one_is_behind() {
    let (mut cluster, client) = with_open_transaction();
    let common = back_up(&mut cluster);
    client.end(&mut cluster, true).unwrap();
    pause_round(&mut cluster, ENDS);
    time_out_round(&mut cluster);
    let held = latest();
    assert_eq!(verified(&held).0, 10, "no marker is restored");
    let topic = cluster.segments(0, "a")[0].0.range.topic;
    assert_eq!(state(&cluster).times.as_ref().unwrap().of(topic), Some(common.time));
    cluster.hold = None;
    assert_eq!(verified(&back_up(&mut cluster)), (12, 0));
}

/// Runs a round while the store takes `bytes_per_second`.
fn back_up_slowly(cluster: &mut Cluster, bytes_per_second: usize) -> Manifest {
    cluster.nodes[0].holds_objects = true;
    step(cluster, Step::BackUpNow);
    let mut received = types::collections::SortedMap::<u64, usize>::new();
    for _ in 0..300 {
        if !state(cluster).is_round_wanted() {
            cluster.nodes[0].holds_objects = false;
            return latest();
        }
        let node = &mut cluster.nodes[0];
        let requests = std::mem::take(&mut node.objects);
        let share = bytes_per_second / 5 / requests.len().max(1);
        for (id, request) in requests {
            let bytes = received.entry(id).or_default();
            *bytes += share;
            let size: usize = match &request {
                archive::Request::Put { data, .. } => data.iter().map(Bytes::len).sum(),
                _ => 0,
            };
            if size > *bytes {
                node.objects.push_back((id, request));
            } else {
                node.step(Event::Object { id, result: location::perform(request) });
            }
        }
        cluster.advance(Duration::from_millis(200));
    }
    panic!("no backup within a minute: {:?}", state(cluster).round_error);
}

#[test]
fn slow_store_delays_only_the_busy_topic_and_the_group_positions() {
    let mut cluster = tiered(1, |config| {
        config.segment_bytes = 8 << 20;
        config.set_period("tier.backup.interval.ms", Duration::from_secs(15));
    });
    let large = "x".repeat(100_000);
    assert_eq!(cluster.call(0, create("busy")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("busy", &[&large])), produced(1));
    write(&mut cluster, "t", 1);
    skip::consume(&mut cluster, 0, 1);
    let complete = back_up(&mut cluster);
    for _ in 0..15 {
        assert_eq!(cluster.call(0, produce("busy", &[&large])), produced(1));
    }
    write(&mut cluster, "t", 1);
    skip::consume(&mut cluster, 0, 1);

    let lagging = back_up_slowly(&mut cluster, 20_000);
    assert_eq!(verified(&lagging), (3, 1));
    let [quiet, busy] = ["t", "busy"].map(|topic| cluster.segments(0, topic)[0].0.range.topic);
    let ctx = &cluster.nodes[0].node.ctx;
    for (topic, time) in [(quiet, lagging.time), (busy, complete.time)] {
        let age_ms = crate::tier::status::backup_age_ms(ctx, ctx.meta.state_for(topic), topic);
        assert_eq!(age_ms, Some(ctx.rt.wall.0 - time.0));
    }
    let position = |manifest: &Manifest| {
        let topic = topics(manifest).into_iter().find(|topic| topic.export.topic().0 == quiet).unwrap();
        let state = topic.export.into_vnode();
        state.committed_offset(quiet, state.groups_of(quiet).next().unwrap(), 0).unwrap().offset
    };
    assert_eq!(position(&lagging), 1, "the group's output may be in the busy topic");
    let caught_up = back_up(&mut cluster);
    assert_eq!((verified(&caught_up), position(&caught_up)), ((18, 0), 2));
}

#[test]
fn busy_topic_advances_in_every_round_while_no_upload_finishes() {
    let mut cluster = tiered(1, |config| {
        config.segment_bytes = 3 << 20;
        config.set_period("tier.backup.interval.ms", Duration::from_secs(15));
    });
    cluster.nodes[0].holds_objects = true;
    let large = "x".repeat(100_000);
    for _ in 0..45 {
        assert_eq!(cluster.call(0, produce("t", &[&large])), produced(1));
    }
    cluster.advance(Duration::from_secs(20));
    let records = [(); 3].map(|()| verified(&back_up_slowly(&mut cluster, 120_000)).0);
    assert!(!cluster.segments(0, "t")[0].1.is_uploaded());
    assert!(records[0] < records[1] && records[1] < records[2], "{records:?}");
}

#[test]
fn slow_store_gets_one_upload_at_a_time_and_the_oldest_first() {
    let mut cluster = tiered(1, |config| config.segment_bytes = 180);
    cluster.advance(A_WHILE);
    cluster.nodes[0].holds_objects = true;
    write(&mut cluster, "t", 25);
    // An upload is written and read back.
    for _ in 0..6 {
        cluster.advance(Duration::from_secs(9));
        let node = &mut cluster.nodes[0];
        // The look for another owner is no upload.
        node.objects.retain(|(_, request)| !matches!(request, archive::Request::List { .. }));
        assert_eq!(node.objects.len(), 1, "{:?}", node.objects);
        let (id, request) = node.objects.pop_front().unwrap();
        node.step(Event::Object { id, result: location::perform(request) });
        node.run_to_idle();
    }
    cluster.advance(A_WHILE);
    let uploaded = Vec::from_iter(cluster.segments(0, "t").iter().map(|(_, row)| row.is_uploaded()));
    assert!(uploaded.starts_with(&[true, true, true, false]), "{uploaded:?}");
}

#[test]
fn topic_has_no_backup_age_until_a_round_follows_turning_its_tiering_on() {
    let mut cluster = tiered(1, |_| {});
    cluster.configure_topic(REMOTE_STORAGE, "false");
    write(&mut cluster, "t", 1);
    assert_eq!(verified(&back_up(&mut cluster)), (0, 0));
    cluster.configure_topic(REMOTE_STORAGE, "true");
    let topic = cluster.segments(0, "t")[0].0.range.topic;
    let age_ms = |cluster: &Cluster| {
        let ctx = &cluster.nodes[0].node.ctx;
        crate::tier::status::backup_age_ms(ctx, ctx.meta.state_for(topic), topic)
    };
    assert_eq!(age_ms(&cluster), None);
    assert_eq!(verified(&back_up(&mut cluster)), (1, 0));
    assert!(age_ms(&cluster).is_some());
}

#[test]
fn time_between_two_markers_restores_the_whole_transaction() {
    let (mut cluster, client) = with_open_transaction();
    let open = cluster.nodes[0].wall;
    cluster.advance(Duration::from_millis(100));
    client.commit_in(&mut cluster, "a");
    let between = cluster.nodes[0].wall;
    cluster.advance(Duration::from_millis(100));
    client.end(&mut cluster, true).unwrap();
    let topics = topics(&back_up(&mut cluster));
    let topics = Vec::from_iter(&topics);
    let progress = async |_: &[storage::format::batch::Batch]| {};
    for (time, commits) in [(open, 0), (between, 1)] {
        let store = location::store();
        let cut =
            Memory::run(archive::restore::transactions::cut_at(&*store, &topics, time, &progress)).unwrap();
        assert_eq!((cut.until, cut.commits.len(), cut.omits_commits), (time, commits, commits == 0));
    }
}

#[test]
fn round_that_compaction_overtakes_starts_again() {
    let mut cluster = tiered(3, |config| {
        (config.segment_bytes, config.tier.small_bytes) = (180, 1 << 20);
        config.compaction.interval = Duration::from_millis(200);
    });
    (0..3).for_each(|_| assert_eq!(cluster.call(0, produce_keyed("t", &[("k", "v")])), produced(1)));
    cluster.nodes[2].holds_objects = true;
    step(&mut cluster, Step::BackUpNow);
    cluster.wait_until("the topic is exported", |cluster| !cluster.nodes[2].objects.is_empty());
    cluster.configure_topic(types::settings::CLEANUP_POLICY, "compact");
    cluster.wait_until("a segment is replaced", |cluster| cluster.segments(0, "t")[0].0.seq.revision() > 0);
    cluster.nodes[2].holds_objects = false;
    assert_eq!(verified(&finish_round(&mut cluster)), (3, 0));
}

#[test]
fn no_manifest_expires_while_the_clock_is_in_doubt() {
    let mut cluster = tiered(1, |_| {});
    let first = latest().round;
    cluster.nodes[0].step(Event::Clock(Default::default()));
    (0..4).for_each(|_| assert!(back_up(&mut cluster).kept.contains_key(&first)));
    assert!(crate::tier::status::of_cluster(&cluster.nodes[0].node.ctx).is_clock_in_doubt);
}

#[test]
fn pack_is_rewritten_by_its_age_or_else_the_status_says_so() {
    let mut cluster = tiered(1, |config| config.set_period("erasure.rewrite.ms", A_WHILE));
    let overdue =
        |cluster: &Cluster| crate::tier::status::of_cluster(&cluster.nodes[0].node.ctx).overdue_packs;
    write(&mut cluster, "t", 1);
    let first = pieces(&back_up(&mut cluster));
    cluster.advance(A_WHILE);
    let second = pieces(&back_up(&mut cluster));
    cluster.advance(A_WHILE);
    assert_ne!(first, second);
    assert_eq!(overdue(&cluster), 0);

    let delete = storage::store::Request::Delete { segment: cluster.segments(0, "t")[0].0 };
    cluster.nodes[0].node.ctx.submit_to_store(crate::runtime::tags::JobTag(u64::MAX), delete);
    assert_eq!(pieces(&back_up(&mut cluster)), second, "the pack has the only copy");
    cluster.wait_until("the status shows the exception", |cluster| overdue(cluster) == 1);
}

#[test]
fn location_that_denied_deletions_is_swept_once_it_allows_them() {
    let mut cluster = tiered(1, |_| {});
    let enable = Step::Enable { location: "s3://bucket/prefix".into(), without_delete: true };
    assert_eq!(step(&mut cluster, enable), Response::Done);
    location::refuse_as(archive::ErrorKind::Denied, |it| matches!(it, archive::Request::Delete { .. }));
    let oldest = manifest::path(latest().round);
    (0..5).for_each(|_| drop(back_up(&mut cluster)));
    cluster.advance(A_WHILE);
    assert!(state(&cluster).sweep_error.is_none() && location::store().objects().contains_key(&oldest));
    location::refuse(|_| false);
    back_up(&mut cluster);
    cluster.wait_until("the manifest is deleted", |_| !location::store().objects().contains_key(&oldest));
}
