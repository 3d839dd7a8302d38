//! Automatic assignments: layouts, changes, and what becomes of them beside the other commands.

use proptest::prelude::*;

use super::range_removal::apply;
use super::steps::{HistoryContext, any_history, entry_of};
use super::*;

fn nodes(ids: &[u128]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn range(seq: u64) -> RangeId {
    RangeId { topic: TOPIC, seq: RangeSeq(seq) }
}

fn layout(sets: &[&[u128]]) -> Layout {
    Layout::new(sets.iter().map(|set| nodes(set)).collect()).unwrap()
}

fn run_with(vnode: &mut Vnode, sets: &[&[u128]], command: &Command) -> Reply {
    vnode.apply(vnode.applied().next(), &layout(sets).prefix(&command.encode()))
}

fn fixed(ranges: u32, assignments: &[&[u128]]) -> Command {
    let assignments = assignments.iter().map(|set| nodes(set)).collect();
    Command::CreateTopic(CreateTopic { ranges, import: None, assignments, ..import(&[]) })
}

/// An elastic topic whose one range is on the nodes 1 and 2.
fn elastic() -> Vnode {
    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    run_with(&mut vnode, &[&[1, 2]], &create("orders", TOPIC, 4));
    vnode
}

fn change(vnode: &Vnode, id: RangeId, replicas: &[u128], is_urgent: bool) -> (RangeSeq, AutoChange) {
    let expected = vnode.auto_assignment(id).cloned();
    (id.seq, AutoChange { expected, replicas: nodes(replicas), leader: NodeId(replicas[0]), is_urgent })
}

fn assign(changes: impl IntoIterator<Item = (RangeSeq, AutoChange)>) -> Command {
    Command::AssignAutomatically { topic: TOPIC, changes: changes.into_iter().collect() }
}

fn release(widest: u8, sets_factor: bool) -> Command {
    Command::ReleaseAssignments(ReleaseAssignments { topic: TOPIC, widest, sets_factor })
}

/// The topic's rows by range number, after a check of the table.
fn lists(vnode: &Vnode) -> Vec<(u64, Vec<u128>)> {
    check_table(vnode);
    let rows = vnode.auto_assignments_of(TOPIC);
    rows.map(|(id, row)| (id.seq.0, row.replicas.iter().map(|node| node.0).collect())).collect()
}

/// Compares the indexes with a scan that shares no code with them.
fn check_table(vnode: &Vnode) {
    let mut counts = SortedMap::<NodeId, AssignedCounts>::new();
    let mut displaced = Vec::new();
    for (id, row) in vnode.auto_assignments_after(None) {
        assert!(vnode.range(id).is_some_and(|range| range.is_leaf() && range.assignment.is_none()));
        assert!(row.moves_below <= vnode.range(id).unwrap().next_segment_seq);
        counts.entry(row.replicas[0]).or_default().leaders += 1;
        for node in &row.replicas {
            counts.entry(*node).or_default().replicas += 1;
        }
        if row.leader != row.replicas[0] {
            displaced.push(id);
        }
    }
    assert_eq!(Vec::from_iter(vnode.assigned_counts()), Vec::from_iter(counts));
    assert_eq!(Vec::from_iter(vnode.displaced_after(None).map(|(id, _)| id)), displaced);
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
    checks::check_sizes(vnode);
}

#[test]
fn layout_assigns_only_the_new_ranges_that_have_no_manual_assignment() {
    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    run_with(&mut vnode, &[&[1, 2], &[2, 3]], &fixed(3, &[]));
    assert_eq!(lists(&vnode), [(0, vec![1, 2]), (1, vec![2, 3]), (2, vec![1, 2])]);

    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    run(&mut vnode, &fixed(1, &[]));
    let manual = Command::GrowTopic { topic: TOPIC, total: 2, by: by_ann(), assignments: vec![nodes(&[9])] };
    run_with(&mut vnode, &[&[4]], &manual);
    run_with(&mut vnode, &[&[5]], &added_partitions::grow(3));
    assert_eq!(lists(&vnode), [(2, vec![5])]);
    assert_eq!(vnode.assignment(range(1)).unwrap().replicas, nodes(&[9]));
}

#[test]
fn layout_assigns_the_leaves_of_an_elastic_topic() {
    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    let create = CreateTopic { ranges: 3, ..CreateTopic::new("orders".into(), TOPIC, 4) };
    run_with(&mut vnode, &[&[1], &[2], &[3]], &Command::CreateTopic(create));
    assert_eq!(lists(&vnode), [(2, vec![3]), (3, vec![1]), (4, vec![2])]);
}

#[test]
fn layout_of_a_refused_or_repeated_command_changes_nothing() {
    let mut vnode = elastic();
    let again = run_with(&mut vnode, &[&[7]], &create("orders", TOPIC, 4));
    assert_eq!(again, Reply::Refused(Refusal::AlreadyExists));
    let too_many = create("other", OTHER, 4).encode_within(Footprint { topics: 1, ranges: 9 });
    let reply = vnode.apply(vnode.applied().next(), &layout(&[&[7]]).prefix(&too_many));
    assert_eq!(reply, Reply::Refused(Refusal::TopicLimit));
    assert_eq!(lists(&vnode), [(0, vec![1, 2])]);
    assert_eq!(vnode.assigned_counts().count(), 2);
}

#[test]
fn invalid_layout_refuses_its_entry() {
    assert_eq!(Layout::new(Vec::new()), None);
    assert_eq!(Layout::new(vec![nodes(&[1, 1])]), None);
    assert_eq!(Layout::new(vec![nodes(&[1]); Layout::SETS_MAX + 1]), None);
    let good = layout(&[&[1, 2]]).prefix(&create("orders", TOPIC, 4).encode());
    let last_node = layout(&[&[1, 2]]).prefix(&[]).len() - 1;
    let mut duplicate = good.to_vec();
    duplicate[last_node] = 1;
    let nested = layout(&[&[3]]).prefix(&good);
    for entry in [duplicate.into(), good.slice(..last_node), nested] {
        let mut vnode = Vnode::new(Version::RELEASE_0_6);
        assert_eq!(vnode.apply(RaftIndex(1), &entry), Reply::Refused(Refusal::UnknownCommand));
    }
}

#[test]
fn version_5_refuses_layouts_commands_and_rows() {
    let version = Version(Version::RELEASE_0_6.0 - 1);
    let mut vnode = Vnode::new(version);
    let unknown = Reply::Refused(Refusal::UnknownCommand);
    assert_eq!(run_with(&mut vnode, &[&[1]], &create("orders", TOPIC, 4)), unknown);
    assert_eq!(run(&mut vnode, &create("orders", TOPIC, 4)), Reply::TopicCreated { root: ROOT });
    let first = assign([change(&vnode, ROOT, &[1], false)]);
    assert_refused(&mut vnode, &first, Refusal::UnknownCommand);
    assert_refused(&mut vnode, &release(0, false), Refusal::UnknownCommand);
    let insert =
        Command::InsertTopic { export: Box::new(elastic().export(TOPIC).unwrap()), lease: FenceToken(1) };
    assert_refused(&mut vnode, &insert, Refusal::UnknownCommand);
    assert!(Vnode::decode_snapshot(Vnode { version, ..elastic() }.encode_snapshot()).is_err());
}

#[test]
fn change_skips_stale_ranges_and_is_refused_if_all_are() {
    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    run_with(&mut vnode, &[&[1, 2]], &fixed(3, &[]));
    let [first, second, third] = [0, 1, 2].map(|seq| change(&vnode, range(seq), &[3, 2], false));
    let earlier = assign([change(&vnode, range(0), &[4], false)]);
    apply(&mut vnode, earlier);
    let manual = AssignmentChange { expected: None, new: Assignment::new(nodes(&[9])).unwrap() };
    apply(&mut vnode, Command::Assign { topic: TOPIC, changes: [(RangeSeq(1), manual)].into() });
    let over_manual = change(&vnode, range(1), &[3], false);
    let unknown = change(&vnode, range(7), &[3], false);
    assert_refused(&mut vnode, &assign([first.clone(), over_manual, unknown]), Refusal::StaleReplicaSet);
    let invalid = change(&vnode, range(0), &[3, 3], false);
    assert_refused(&mut vnode, &assign([invalid, third.clone()]), Refusal::InvalidReplicaSet);
    apply(&mut vnode, assign([first, second, third]));
    assert_eq!(lists(&vnode), [(0, vec![4]), (2, vec![3, 2])]);
}

#[test]
fn urgent_change_covers_the_open_and_the_prepared_segment_until_a_split() {
    let mut vnode = elastic();
    apply(&mut vnode, register(0, 0));
    apply(&mut vnode, prepare(1, &[1, 2]));
    let digest = vnode.topics_digest();
    for (replicas, is_urgent, moves_below) in [([1, 3], false, 0), ([3, 1], true, 2), ([3, 2], false, 2)] {
        let command = assign([change(&vnode, ROOT, &replicas, is_urgent)]);
        apply(&mut vnode, command);
        assert_eq!(vnode.auto_assignment(ROOT).unwrap().moves_below, SegmentSeq(moves_below));
        assert_ne!(vnode.topics_digest(), digest);
    }
    apply(&mut vnode, Command::SplitRange { range: ROOT });
    assert_eq!(lists(&vnode), [(1, vec![3, 2]), (2, vec![3, 2])]);
}

#[test]
fn merged_range_takes_the_assignment_of_its_lower_parent() {
    let mut vnode = elastic();
    apply(&mut vnode, Command::SplitRange { range: ROOT });
    let command = assign([change(&vnode, range(2), &[5], true)]);
    apply(&mut vnode, command);
    apply(&mut vnode, Command::MergeRanges { a: range(2), b: range(1) });
    assert_eq!(lists(&vnode), [(3, vec![1, 2])]);
}

#[test]
fn assignment_outlasts_changes_of_kind_and_the_trash_but_not_a_purge() {
    let mut vnode = elastic();
    apply(&mut vnode, Command::MakeFixed { topic: TOPIC, by: by_ann() });
    apply(&mut vnode, Command::MakeElastic { topic: TOPIC });
    run_with(&mut vnode, &[&[3]], &added_partitions::grow(2));
    assert_eq!(lists(&vnode), [(0, vec![1, 2]), (1, vec![3])]);

    let mut purged = vnode.clone();
    delete_topic(&mut purged, TOPIC);
    assert_eq!(purged.tables.automatic, Vnode::default().tables.automatic);

    let mut export = vnode.export(TOPIC).unwrap();
    export.set_trashed_at(Some(WallTime(1)));
    vnode.tables = export.tables;
    let drain = assign([change(&vnode, range(1), &[4], true)]);
    apply(&mut vnode, drain);
    assert_eq!(lists(&vnode), [(0, vec![1, 2]), (1, vec![4])]);
}

#[test]
fn migration_and_partial_states_keep_the_table() {
    let mut source = elastic();
    let mut partial = source.restricted_to([TOPIC]);
    let entry = layout(&[&[3]]).prefix(&added_partitions::grow(2).encode());
    assert!(matches!(source.audience_of(&entry), Some(Audience::Topic(TOPIC, _))));
    for state in [&mut source, &mut partial] {
        state.apply(state.applied().next(), &entry);
    }
    assert!(partial.auto_assignments_of(TOPIC).eq(source.auto_assignments_of(TOPIC)));

    let lease = FenceToken(1);
    apply(&mut source, Command::BeginMigration(Migration { topic: TOPIC, id: MigrationId(7), lease }));
    let fenced = assign([change(&source, ROOT, &[4], true)]);
    assert_refused(&mut source, &fenced, Refusal::Migrating);
    let mut target = Vnode::new(Version::RELEASE_0_6);
    let insert = Command::InsertTopic { export: Box::new(source.export(TOPIC).unwrap()), lease };
    assert_eq!(run(&mut target, &insert), Reply::TopicInserted);
    assert_eq!(lists(&target), [(0, vec![1, 2]), (1, vec![3])]);
}

#[test]
fn backup_omits_the_table_and_a_restore_ignores_it() {
    let source = elastic();
    assert_eq!(source.portable_export(TOPIC).unwrap().version(), Version::FIRST);
    let smuggled = Command::RestoreTopic(Box::new(source.export(TOPIC).unwrap()));
    let mut target = Vnode::new(Version::RELEASE_0_6);
    assert_eq!(run(&mut target, &smuggled), Reply::TopicCreated { root: ROOT });
    assert_eq!(lists(&target), []);
    let mut target = Vnode::new(Version::RELEASE_0_6);
    run_with(&mut target, &[&[7]], &smuggled);
    assert_eq!(lists(&target), [(0, vec![7])]);
}

#[test]
fn recovery_leaves_a_valid_table() {
    let stale = elastic();
    let mut newer = stale.clone();
    run(&mut newer, &Command::SplitRange { range: ROOT });
    let mut recovered = stale.clone();
    recovered.update_from_view(&newer.restricted_to([TOPIC]));
    assert_eq!(lists(&recovered), [(1, vec![1, 2]), (2, vec![1, 2])]);

    let found = SegmentId { range: range(2), seq: SegmentSeq(0) };
    let replica = LocalReplica {
        base: Offset(0),
        end: Offset(3),
        bytes: 30,
        is_sealed: false,
        sample_key: None,
        has_kafka_batch: false,
        range_kind: None,
    };
    let inventory = Inventory {
        best: [(found, replica)].into(),
        holders: [(found, nodes(&[1]))].into(),
        gone: nodes(&[2]),
        replication_factor: 2,
        now: WallTime(1),
    };
    let mut recovered = stale.clone();
    assert!(recovered.adopt_replicas(&inventory, None).is_empty());
    assert_eq!(lists(&recovered), [(1, vec![1, 2]), (2, vec![1, 2])], "the lost split is redone");

    let survivor = Survivor { node: NodeId(1), former_peers: [None; 2], now: WallTime(1) };
    let mut alone = Vnode::default();
    assert!(alone.recover_topic(&stale, TOPIC, &SortedMap::new(), survivor));
    assert_eq!(lists(&alone), []);
}

#[test]
fn release_keeps_the_nodes_and_the_widest_factor() {
    let mut vnode = Vnode::new(Version::RELEASE_0_6);
    run(&mut vnode, &fixed(2, &[&[1], &[4, 3, 2, 1]]));
    let current = vnode.assignment(range(0)).cloned().unwrap();
    let moving = AssignmentChange { new: current.reassigned(nodes(&[2]), 1), expected: Some(current) };
    let mut reassigning = vnode.clone();
    apply(&mut reassigning, Command::Assign { topic: TOPIC, changes: [(RangeSeq(0), moving)].into() });
    assert_refused(&mut reassigning, &release(4, true), Refusal::Reassigning);
    assert_refused(&mut vnode, &release(3, false), Refusal::StaleReplicaSet);

    for command in [release(4, true), release(2, true)] {
        assert_eq!(run(&mut vnode, &command), Reply::TopicAltered);
        assert_eq!(lists(&vnode), [(0, vec![1]), (1, vec![4, 3, 2, 1])]);
        assert!(!vnode.has_assignments(TOPIC));
        assert_eq!(vnode.stored(TOPIC).unwrap().settings.number(types::settings::REPLICAS), Some(4));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Every entry has a layout, whatever its command, and a change of one row follows it.
    #[test]
    fn every_leaf_keeps_a_row_and_the_indexes_match_a_scan(
        steps in any_history(1..60),
        picks in prop::collection::vec((any::<prop::sample::Index>(), 0..4_u128, any::<bool>()), 63),
    ) {
        let mut vnode = Vnode::new(Version::RELEASE_0_6);
        let mut context = HistoryContext::default();
        for (step, (pick, node, is_urgent)) in steps.iter().zip(picks) {
            let Some(entry) = entry_of(step, &vnode, &mut context) else { continue };
            vnode.apply(vnode.applied().next(), &layout(&[&[node, 9]]).prefix(&entry));
            let rows = Vec::from_iter(vnode.auto_assignments_after(None).map(|(id, _)| id));
            let leaves = vnode.ranges_after(None).filter(|(_, range)| range.is_leaf());
            prop_assert_eq!(&rows, &Vec::from_iter(leaves.map(|(id, _)| id)));
            if !rows.is_empty() {
                let id = *pick.get(&rows);
                let (seq, mut change) = change(&vnode, id, &[node, node + 1], is_urgent);
                change.leader = NodeId(node + node % 2);
                run(&mut vnode, &Command::AssignAutomatically { topic: id.topic, changes: [(seq, change)].into() });
            }
            check_table(&vnode);
        }
    }
}
