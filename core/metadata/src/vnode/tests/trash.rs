//! The trash: what it hides, what comes back, and which late commands it refuses.

use super::kafka_offsets::{change, g, sent};
use super::*;

const PURGE: Command = step(TrashStep::Purge { undone: 0 });
const ENTER: Command = step(TrashStep::Enter { undone: 0, at: WallTime(50) });
const UNDELETE: Command = step(TrashStep::Undelete { undone: 0, at: WallTime(90), forces: false });
const FORCE: Command = step(TrashStep::Undelete { undone: 0, at: WallTime(90), forces: true });
const HIDE: Command = step(TrashStep::HideOffsets { undone: 0 });
const BEGIN: Command = Command::BeginDeletion { topic: TOPIC, purges: false };

const fn step(step: TrashStep) -> Command {
    Command::Trash { topic: TOPIC, step }
}

fn run_all(vnode: &mut Vnode, commands: &[Command]) {
    for command in commands {
        assert!(!matches!(run(vnode, command), Reply::Refused(_)), "{command:?}");
        assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(&*vnode));
    }
}

#[test]
fn undelete_restores_the_state_and_restarts_the_expiry_of_offsets() {
    for close in [vec![], vec![Command::SealTopic { topic: TOPIC }]] {
        let mut vnode = vnode();
        change(&mut vnode, 0, sent(7));
        run_all(&mut vnode, &close);
        let visible =
            |it: &Vnode| (it.overview(), it.leaf_count(), it.topics_digest(), it.groups_after(None).count());
        let before = visible(&vnode);
        run_all(&mut vnode, &[BEGIN, BEGIN, ENTER]);
        assert_eq!((visible(&vnode), vnode.expirable_since(TOPIC, &g())), (visible(&Vnode::default()), None));
        assert_refused(
            &mut vnode,
            &Command::TrimRanges { topic: TOPIC, starts: Vec::new() },
            Refusal::NoSuchTopic,
        );
        run(&mut vnode, &commit("late", vec![span_position(0, 16, 0)]));
        run_all(&mut vnode, &[UNDELETE]);
        assert_eq!((visible(&vnode), vnode.expirable_since(TOPIC, &g())), (before, Some(WallTime(90))));
        assert_eq!(vnode.committed_offset(TOPIC, &g(), 0), sent(7));
    }
}

#[test]
fn undelete_and_restore_return_to_the_stage_before_the_deletion() {
    for life in [Life::Following, Life::Open, Life::Sealed] {
        let mut vnode = vnode();
        vnode.tables.set_life(TOPIC, life);
        let mut progress = vnode.stored(TOPIC).unwrap().life_progress();
        for (command, is_live) in [(BEGIN, true), (ENTER, false), (UNDELETE, true)] {
            run_all(&mut vnode, &[command]);
            assert_eq!(vnode.resolve(TOPIC).is_ok(), is_live);
            let row = vnode.stored(TOPIC).unwrap();
            assert_eq!(row.is_importing(), life == Life::Following);
            assert!(row.life_progress() > progress);
            progress = row.life_progress();

            let restored = vnode.export(TOPIC).unwrap().encode_restored(OTHER, None, &SortedMap::new());
            let expected = if is_live { life } else { row.life };
            assert_eq!(Export::decode(restored).unwrap().topic().1.life, expected);
        }
        assert_eq!(vnode.resolve(TOPIC).unwrap().life, life);
    }
}

#[test]
fn trashed_topic_is_restored_and_migrated_beside_its_successor() {
    let mut vnode = vnode();
    run_all(&mut vnode, &[BEGIN, ENTER, create("orders", OTHER, 4)]);
    assert_refused(&mut vnode, &UNDELETE, Refusal::AlreadyExists);
    let copy = vnode.export(TOPIC).unwrap().encode_restored(TopicId(0xcc), None, &SortedMap::new());
    let migration = Migration { topic: TOPIC, id: MigrationId(1), lease: types::FenceToken::ZERO };
    run_all(
        &mut vnode,
        &[Command::RestoreTopic(Export::decode(copy).unwrap().into()), Command::BeginMigration(migration)],
    );
    let insert = Command::InsertTopic { lease: migration.lease, export: vnode.export(TOPIC).unwrap().into() };
    // The export would not show that the name was reused.
    assert_refused(&mut vnode, &Command::BeginDeletion { topic: OTHER, purges: false }, Refusal::Migrating);
    run_all(&mut vnode, &[Command::ExtractTopic(migration), insert]);
    let view = vnode.restricted_to(vnode.topic_ids());
    assert_eq!((view.topic_count(), view.trash_counts()), (1, (2, 2)));
    run_all(&mut vnode, &[PURGE]);
    assert!(vnode.has_deleted(TOPIC) && vnode.topics().map(|(id, _)| id).eq([OTHER]));
}

#[test]
fn undelete_needs_force_once_kafka_consumers_may_have_lost_their_place() {
    let reuse = [
        create("orders", OTHER, 4),
        Command::BeginDeletion { topic: OTHER, purges: true },
        Command::Trash { topic: OTHER, step: TrashStep::Purge { undone: 0 } },
    ];
    let to_hide = |vnode: &Vnode| vnode.offsets_to_hide(&vnode.stored(TOPIC).unwrap().name, &g()).count();
    for cause in [&[HIDE][..], &reuse] {
        let mut vnode = vnode();
        change(&mut vnode, 0, sent(7));
        run_all(&mut vnode, &[BEGIN, ENTER]);
        assert_eq!(to_hide(&vnode), 1);
        run_all(&mut vnode, cause);
        assert_eq!(to_hide(&vnode), 0);
        assert_refused(&mut vnode, &UNDELETE, Refusal::ConsumersMaySkip);
        let undone = 1;
        let at = WallTime(99);
        run_all(&mut vnode, &[FORCE, BEGIN, step(TrashStep::Enter { undone, at })]);
        run_all(&mut vnode, &[step(TrashStep::Undelete { undone, at, forces: false })]);
    }
    // A native cursor names its topic by id.
    let mut vnode = vnode();
    run_all(&mut vnode, &[commit("g", vec![span_position(0, 16, 0)]), BEGIN, ENTER]);
    run_all(&mut vnode, &reuse);
    assert_eq!(to_hide(&vnode), 1);
    run_all(&mut vnode, &[UNDELETE]);
}

#[test]
fn undelete_needs_sealed_segments_and_voids_earlier_steps() {
    let mut vnode = vnode();
    run_all(&mut vnode, &[register(0, 0), BEGIN, ENTER]);
    assert_refused(&mut vnode, &UNDELETE, Refusal::SegmentActive);
    run_all(&mut vnode, &[seal(0, 3), UNDELETE]);
    for next in [register(1, 3), BEGIN] {
        run_all(&mut vnode, &[next]);
        for late in [ENTER, PURGE, UNDELETE, HIDE] {
            assert_refused(&mut vnode, &late, Refusal::DeletionChanged);
        }
    }
}

#[test]
fn topic_that_replaces_another_during_a_backup_has_no_positions() {
    let mut replaced = Vnode::default();
    let mut vnode = vnode();
    run(&mut replaced, &create("orders", OTHER, 4));
    let [earlier, mut later] = [3, 7].map(|next| {
        run(&mut vnode, &commit("g", vec![span_position(0, 16, next)]));
        vnode.export(TOPIC).unwrap()
    });
    later.use_positions_of(earlier);
    assert_eq!(later.clone().into_vnode().positions(TOPIC, &g()), [span_position(0, 16, 3)]);
    later.use_positions_of(replaced.export(OTHER).unwrap());
    assert_eq!(later.into_vnode().groups_of(TOPIC).count(), 0);
}

#[test]
fn every_command_that_passes_a_name_on_raises_its_epoch() {
    let epoch = |vnode: &Vnode, topic: TopicId| vnode.stored(topic).unwrap().name_epoch;
    let mut vnode = vnode();
    let restored = TopicId(0x1cc);
    let backup = vnode.export(TOPIC).unwrap().encode_restored(restored, None, &SortedMap::new());
    run_all(&mut vnode, &[BEGIN, ENTER]);
    let mut unshared = vnode.clone();
    run_all(&mut unshared, &[UNDELETE]);
    assert_eq!(epoch(&unshared, TOPIC), 0, "no other topic has had the name");

    run_all(&mut vnode, &[create("orders", OTHER, 4)]);
    assert_eq!(epoch(&vnode, OTHER), 1);
    delete_topic(&mut vnode, OTHER);
    run_all(&mut vnode, &[Command::RestoreTopic(Export::decode(backup).unwrap().into())]);
    assert_eq!(epoch(&vnode, restored), 2);
    delete_topic(&mut vnode, restored);
    run_all(&mut vnode, &[UNDELETE, create("unrelated", TopicId(0x1dd), 4)]);
    assert_eq!([epoch(&vnode, TOPIC), epoch(&vnode, TopicId(0x1dd))], [3, 0]);
}

#[test]
fn name_keeps_its_epoch_when_its_tombstone_is_gone() {
    let epoch = |vnode: &Vnode, topic: TopicId| vnode.stored(topic).unwrap().name_epoch;
    for (purged, undeleted_epoch, recreated_epoch) in [("orders", 2, 2), ("other", 0, 1)] {
        for is_folded in [false, true] {
            let mut vnode = vnode();
            run_all(&mut vnode, &[BEGIN, ENTER, create(purged, OTHER, 4)]);
            delete_topic(&mut vnode, OTHER);
            vnode.drop_oldest_tombstone();
            if is_folded {
                vnode.fold_used_names();
            }
            let mut undeleted = vnode.clone();
            run_all(&mut undeleted, &[FORCE]);
            assert_eq!(epoch(&undeleted, TOPIC), undeleted_epoch);
            run_all(&mut vnode, &[create(purged, TopicId(0x1dd), 4)]);
            assert_eq!(epoch(&vnode, TopicId(0x1dd)), recreated_epoch);
        }
    }
}
