//! The trash: what it hides, what comes back, and which late commands it refuses.

use super::kafka_offsets::{change, g, sent, upgraded};
use super::*;

const PURGE: Command = step(TrashStep::Purge { undone: 0 });
const ENTER: Command = step(TrashStep::Enter { undone: 0, at: WallTime(50) });
const UNDELETE: Command = step(TrashStep::Undelete { undone: 0, at: WallTime(90) });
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
        let mut vnode = upgraded();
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
fn trashed_topic_is_restored_and_migrated_beside_its_successor() {
    let mut vnode = upgraded();
    run_all(&mut vnode, &[BEGIN, ENTER, create("orders", OTHER, 4)]);
    assert_refused(&mut vnode, &UNDELETE, Refusal::AlreadyExists);
    let copy = vnode.export(TOPIC).unwrap().encode_restored(TopicId(0xcc), None, &BTreeMap::new());
    let migration = Migration { topic: TOPIC, id: MigrationId(1), lease: types::FenceToken::ZERO };
    run_all(
        &mut vnode,
        &[Command::RestoreTopic(Export::decode(copy).unwrap().into()), Command::BeginMigration(migration)],
    );
    let insert = Command::InsertTopic { lease: migration.lease, export: vnode.export(TOPIC).unwrap().into() };
    run_all(&mut vnode, &[Command::ExtractTopic(migration), insert]);
    let view = vnode.restricted_to(vnode.topic_ids());
    assert_eq!((view.topic_count(), view.trash_counts()), (1, (2, 2)));
    run_all(&mut vnode, &[PURGE]);
    assert!(vnode.has_deleted(TOPIC) && vnode.topics().map(|(id, _)| id).eq([OTHER]));
}

#[test]
fn undelete_needs_sealed_segments_and_voids_earlier_steps() {
    let mut vnode = upgraded();
    run_all(&mut vnode, &[register(0, 0), BEGIN, ENTER]);
    assert_refused(&mut vnode, &UNDELETE, Refusal::SegmentActive);
    run_all(&mut vnode, &[seal(0, 3), UNDELETE]);
    for next in [register(1, 3), BEGIN] {
        run_all(&mut vnode, &[next]);
        for late in [ENTER, PURGE, UNDELETE] {
            assert_refused(&mut vnode, &late, Refusal::DeletionChanged);
        }
    }
}
