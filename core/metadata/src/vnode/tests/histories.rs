//! Property tests that compare random histories with the reference model after every step: P-1, P-2, P-3,
//! P-28 and P-29.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::checks::{check, check_step};
use super::model_reply;
use super::steps::{HistoryContext, Step, any_history, entry_of};
use super::view::{Model, ModelReply, observe_export};
use super::*;
use crate::machine::Envelope;

/// Decodes an entry as a vnode at the first version would.
fn decode_command(entry: &Bytes) -> Result<Command, Refusal> {
    let envelope = Envelope::decode(entry).map_err(|_| Refusal::UnknownCommand)?;
    if envelope.version > Version::FIRST { Err(Refusal::UnknownCommand) } else { Command::decode(envelope) }
}

/// Applies an entry to the model. Returns the expected reply and the two flags for `check_step`.
fn apply_to_model(model: &mut Model, entry: &Bytes) -> (ModelReply, bool, bool) {
    match decode_command(entry) {
        Err(refusal) => (ModelReply::Reply(Reply::Refused(refusal)), false, false),
        Ok(command) => {
            let mut exported = None;
            if let Command::InsertTopic { export, .. } = &command {
                exported = Some(observe_export(export));
            }
            let migrates = matches!(command, Command::InsertTopic { .. } | Command::ExtractTopic(_));
            let expires_group = matches!(command, Command::ExpireGroup(_));
            (model.apply(&command, exported.as_ref()), migrates, expires_group)
        }
    }
}

fn run_history(steps: &[Step]) -> (Vnode, Vec<Bytes>) {
    let mut vnode = Vnode::default();
    let mut model = Model::default();
    let mut context = HistoryContext::default();
    let mut entries = Vec::new();
    for step in steps {
        let Some(entry) = entry_of(step, &vnode, &mut context) else { continue };
        let mut before = vnode.clone();
        let expected_before = model.clone();
        let reply = vnode.apply(vnode.applied().next(), &entry);
        let (expected, migrates, expires_group) = apply_to_model(&mut model, &entry);
        assert_eq!(model_reply(&reply), expected, "reply to {:?}", decode_command(&entry));
        if matches!(reply, Reply::Refused(_)) {
            before.applied = vnode.applied;
            assert_eq!(vnode, before, "a refusal leaves the state identical");
        }
        check(&vnode, &model);
        check_step(&expected_before, &model, migrates, expires_group);
        entries.push(entry);
    }
    checks::check_sizes(&vnode);
    (vnode, entries)
}

/// One label per outcome in a reply.
fn outcomes(reply: &Reply) -> Vec<String> {
    let label =
        |result: &Result<(), Refusal>| result.map_or_else(|refusal| refusal.to_string(), |()| "ok".into());
    if let Reply::PositionsCommitted(results) = reply {
        return results.iter().map(label).collect();
    }
    if let Reply::Refused(refusal) = reply {
        return vec![refusal.to_string()];
    }
    vec![format!("{reply:?}").split(|c: char| !c.is_alphanumeric()).next().unwrap().into()]
}

/// Guards against a generator that never reaches the rare outcomes.
#[test]
fn histories_cover_every_outcome() {
    let mut runner = TestRunner::deterministic();
    let strategy = any_history(90..100);
    let mut seen = SortedMap::new();
    let mut max_ancestors = 0;
    for _ in 0..300 {
        let steps = strategy.new_tree(&mut runner).unwrap().current();
        let mut vnode = Vnode::default();
        let mut context = HistoryContext::default();
        for step in &steps {
            let Some(entry) = entry_of(step, &vnode, &mut context) else { continue };
            for outcome in outcomes(&vnode.apply(vnode.applied().next(), &entry)) {
                *seen.entry(outcome).or_insert(0) += 1;
            }
        }
        let ancestors = vnode
            .tables
            .ranges
            .iter()
            .map(|(id, _)| vnode.tables.ranges.ancestors(id, |_| true).count())
            .max();
        max_ancestors = max_ancestors.max(ancestors.unwrap_or(0));
    }
    let expected = "TopicCreated TopicSealed TopicDeleted RangeSplit RangesMerged SegmentRegistered SegmentPrepared \
         SegmentSealed SegmentDeleted ReplicasSet PolicyBound ok GroupExpired MigrationBegun \
         MigrationEnded TopicExtracted TopicInserted OwnershipSet Upgraded unknown_command not_owner \
         migrating invalid_topic_name already_exists invalid_keyspace_bits no_such_topic invalid_policy \
         sealed cannot_split different_topic not_buddies invalid_segment_id invalid_replica_set \
         stale_replica_set range_has_active_segment offset_mismatch already_sealed segment_active \
         segment_not_oldest no_such_group group_not_idle invalid_position not_fenced stale_export \
         stale_ring stale_fence deleting deletion_changed";
    for outcome in expected.split_whitespace() {
        let times = seen.get(outcome).copied().unwrap_or(0);
        assert!(times >= 10, "{outcome} came up {times} times: {seen:#?}");
    }
    assert!(max_ancestors >= 12, "ranges had {max_ancestors} ancestors at most");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, max_shrink_iters: 2000, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_match_the_model(
        steps in any_history(1..100),
        snapshot_at in any::<prop::sample::Index>(),
    ) {
        let (vnode, entries) = run_history(&steps);
        // The same log gives the same bytes, also across a snapshot taken anywhere.
        let snapshot_at = snapshot_at.index(entries.len() + 1);
        let mut other = Vnode::default();
        for (at, entry) in entries.iter().enumerate() {
            if at == snapshot_at {
                other = Vnode::decode_snapshot(other.encode_snapshot()).unwrap();
            }
            other.apply(RaftIndex(at as u64 + 1), entry);
        }
        prop_assert_eq!(other.encode_snapshot(), vnode.encode_snapshot());
        prop_assert_eq!(other.state_hash(), vnode.state_hash());
    }

    // M-12: after any history, a topic survives export, encoding and insertion unchanged.
    #[test]
    fn export_and_insert_preserve_a_topic(steps in any_history(30..100)) {
        let (mut vnode, _) = run_history(&steps);
        let topics: Vec<TopicId> = vnode.topics().map(|(id, _)| id).collect();
        let lease = FenceToken(9);
        for topic in topics {
            let id = vnode.migration_of(topic).unwrap_or(MigrationId(7));
            run(&mut vnode, &Command::BeginMigration(Migration { topic, id, lease }));
            let export = vnode.export(topic).unwrap();
            prop_assert_eq!(Export::decode(export.encode()), Ok(export.clone()));
            let insert = Command::InsertTopic { export: Box::new(export.clone()), lease };
            let mut other = Vnode::default();
            for _ in 0..2 {
                prop_assert_eq!(run(&mut other, &insert), Reply::TopicInserted);
                prop_assert_eq!(other.export(topic), Some(export.clone()));
            }
            let extracted = run(&mut vnode, &Command::ExtractTopic(Migration { topic, id, lease }));
            prop_assert_eq!(extracted, Reply::TopicExtracted(Some(Box::new(export))));
            prop_assert_eq!(vnode.export(topic), None);
        }
        prop_assert_eq!(vnode.tables, Vnode::default().tables);
    }
}

proptest! {
    #[test]
    fn commands_round_trip(steps in any_history(1..40)) {
        let mut vnode = Vnode::default();
        let mut context = HistoryContext::default();
        for step in &steps {
            let Some(entry) = entry_of(step, &vnode, &mut context) else { continue };
            if let Ok(command) = decode_command(&entry) {
                prop_assert_eq!(command.encode(), entry.clone());
            }
            vnode.apply(vnode.applied().next(), &entry);
        }
    }
}
